//! The audit log records the user, the request and the outcome of calls (`--stele-audit-log`).
//!
//! This file picks the fields of each request that are safe to log, so a line never contains a
//! value or a password. [`crate::logging`] decides which methods and keys are logged, and what
//! happens when the disk falls behind.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use tonic::{Code, Status};

use super::authorizer::Authorizer;
use super::caller::Caller;
use super::keys::{match_type, visit_keys};
use crate::api::rpc::status::code_name;
use crate::logging::{AuditClass, AuditLog, timestamp};
use crate::proto::authpb::Permission;
use crate::proto::authpb::permission::Type as PermissionType;
use crate::proto::{
    console, contention, etcdserverpb as pb, space, v3electionpb as election, v3lockpb as lock,
    with_methods,
};
use crate::state::auth::Access;
use crate::state::mvcc::prefix_range;

macro_rules! classes {
    (@class Never) => { None };
    (@class $class:ident) => { Some(AuditClass::$class) };
    ($({
        $service:literal, $name:literal, $cardinality:ident, $field:ident, $function:ident,
        $right:ident, $audit:ident, $($rest:tt)*
    })*) => {
        /// The audit class of a method, or `None` if it is never audited.
        fn class(path: &str) -> Option<AuditClass> {
            match path {
                $(concat!("/", $service, "/", $name) => classes!(@class $audit),)*
                _ => unreachable!("{path} has no row, so it cannot be called"),
            }
        }
    };
}

with_methods!(classes);

#[derive(Clone)]
pub(crate) struct Auditor {
    pub(crate) log: Arc<AuditLog>,
    pub(crate) authorizer: Arc<Authorizer>,
}

impl Auditor {
    /// Starts a call's audit entry, or returns `None` if the call is not audited. The entry is
    /// boxed to keep the futures of unaudited calls small.
    pub(crate) fn begin(
        &self,
        path: &'static str,
        caller: &Caller,
        message: &dyn Any,
    ) -> Option<Box<AuditEntry>> {
        if !self.log.has_class(class(path)?) {
            return None;
        }
        let mut line = Line::default();
        describe(message, &mut line);
        let is_chosen = |keys: &AuditedKeys| self.log.has_keys_in(&keys.key, &keys.range_end);
        if self.log.asks_for_keys() && !line.keys.is_empty() && !line.keys.iter().any(is_chosen) {
            return None;
        }
        line.user = self.authorizer.name(caller);
        line.remote = caller.remote();
        line.method = &path[1..];
        line.code = code_name(Code::Cancelled);
        Some(Box::new(AuditEntry {
            auditor: self.clone(),
            line,
            caller: caller.clone(),
        }))
    }
}

/// The audit entry of a running call. If dropped unfinished, it logs the call as cancelled.
pub(crate) struct AuditEntry {
    auditor: Auditor,
    line: Line,
    caller: Caller,
}

impl AuditEntry {
    pub(crate) fn finish(mut self, outcome: Result<&dyn Any, &Status>) {
        self.line.revision = outcome.ok().and_then(response_revision);
        let txn = outcome
            .ok()
            .and_then(<dyn Any>::downcast_ref::<pb::TxnResponse>);
        self.line.succeeded = txn.map(|txn| txn.succeeded);
        self.line.code = code_name(outcome.err().map_or(Code::Ok, Status::code));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let line = &mut self.line;
        if line.user.is_none() {
            // Look up the user again. When the call arrived, this member may not yet have applied
            // the login that issued the token.
            line.user = self.auditor.authorizer.name(&self.caller);
        }
        line.ts = timestamp();
        match serde_json::to_string(line) {
            Ok(line) => self.auditor.log.write(line),
            Err(error) => tracing::error!(%error, "failed to encode a line of the audit log"),
        }
    }
}

/// One audit log line. Fields are written in declaration order.
#[derive(Default, Serialize)]
struct Line {
    ts: String,
    /// The user named by the token or the certificate. `None` for an anonymous call.
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<SocketAddr>,
    method: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<AuditedKeys>,
    /// The user that the request reads or changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    /// The ID of a lease or a member, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The revision in the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    /// Whether a transaction ran its success branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    succeeded: Option<bool>,
    code: String,
}

#[derive(Serialize)]
struct AuditedKeys {
    access: &'static str,
    #[serde(serialize_with = "as_text")]
    key: Bytes,
    #[serde(serialize_with = "as_text", skip_serializing_if = "Bytes::is_empty")]
    range_end: Bytes,
}

/// Formats a key. Invalid UTF-8 bytes are escaped like `\xff`, and backslashes are doubled.
fn as_text<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        text += &chunk.valid().replace('\\', r"\\");
        for byte in chunk.invalid() {
            text += &format!(r"\x{byte:02x}");
        }
    }
    text.serialize(serializer)
}

impl Line {
    fn uses(&mut self, access: &'static str, key: &Bytes, range_end: &Bytes) {
        self.keys.push(AuditedKeys {
            access,
            key: key.clone(),
            range_end: range_end.clone(),
        });
    }

    fn uses_prefix(&mut self, access: &'static str, prefix: &[u8]) {
        let (key, range_end) = prefix_range(prefix);
        self.uses(access, &key.into(), &range_end.into());
    }

    fn grants(&mut self, permission: &Permission) {
        let access = match PermissionType::try_from(permission.perm_type) {
            Ok(PermissionType::Read) => "read",
            Ok(PermissionType::Write) => "write",
            Ok(PermissionType::Readwrite) => "readwrite",
            Err(_) => "unknown",
        };
        self.uses(access, &permission.key, &permission.range_end);
    }
}

/// A request without keys is logged without fields, unless it is listed here.
fn describe(message: &dyn Any, line: &mut Line) {
    visit_keys(message, &mut |access, key, range_end| match access {
        Access::Read => line.uses("read", key, range_end),
        Access::Write => line.uses("write", key, range_end),
    });
    match_type! { message;
        space::UsageRequest(usage) => line.uses_prefix("read", &usage.prefix);
        space::ChildrenRequest(children) => line.uses_prefix("read", &children.prefix);
        space::QuotaSetRequest(set) => if let Some(quota) = &set.quota {
            line.uses_prefix("quota", &quota.prefix);
        };
        space::QuotaRemoveRequest(quota) => line.uses_prefix("quota", &quota.prefix);
        space::WriteRateSetRequest(set) => if let Some(rate) = &set.rate {
            line.uses_prefix("quota", &rate.prefix);
        };
        space::WriteRateRemoveRequest(rate) => line.uses_prefix("quota", &rate.prefix);
        contention::HotKeysRequest(hot) => line.uses_prefix("read", &hot.prefix);
        contention::ConflictsRequest(conflicts) => line.uses_prefix("read", &conflicts.prefix);
        console::SearchRequest(search) => line.uses("read", &search.key, &search.range_end);
        console::VersionsRequest(versions) => line.uses("read", &versions.key, &Bytes::new());
        console::ChangesRequest(range) => line.uses("read", &range.key, &range.range_end);
        console::DifferencesRequest(range) => line.uses("read", &range.key, &range.range_end);
        console::RestoreRequest(restore) => if let Some(range) = &restore.differences {
            line.uses("write", &range.key, &range.range_end);
        };
        pb::LeaseGrantRequest(lease) => line.id = Some(format!("{:x}", lease.id));
        pb::LeaseRevokeRequest(lease) => line.id = Some(format!("{:x}", lease.id));
        pb::LeaseTimeToLiveRequest(lease) => line.id = Some(format!("{:x}", lease.id));
        pb::MemberRemoveRequest(member) => line.id = Some(format!("{:x}", member.id));
        pb::MemberUpdateRequest(member) => line.id = Some(format!("{:x}", member.id));
        pb::MemberPromoteRequest(member) => line.id = Some(format!("{:x}", member.id));
        pb::MoveLeaderRequest(member) => line.id = Some(format!("{:x}", member.target_id));
        pb::AuthenticateRequest(login) => line.account = Some(login.name.clone());
        pb::AuthUserAddRequest(user) => line.account = Some(user.name.clone());
        pb::AuthUserGetRequest(user) => line.account = Some(user.name.clone());
        pb::AuthUserDeleteRequest(user) => line.account = Some(user.name.clone());
        pb::AuthUserChangePasswordRequest(user) => line.account = Some(user.name.clone());
        pb::AuthUserGrantRoleRequest(grant) => line.account = Some(grant.user.clone());
        pb::AuthUserGrantRoleRequest(grant) => line.role = Some(grant.role.clone());
        pb::AuthUserRevokeRoleRequest(revoke) => line.account = Some(revoke.name.clone());
        pb::AuthUserRevokeRoleRequest(revoke) => line.role = Some(revoke.role.clone());
        pb::AuthRoleAddRequest(role) => line.role = Some(role.name.clone());
        pb::AuthRoleGetRequest(role) => line.role = Some(role.role.clone());
        pb::AuthRoleDeleteRequest(role) => line.role = Some(role.role.clone());
        pb::AuthRoleGrantPermissionRequest(grant) => line.role = Some(grant.name.clone());
        pb::AuthRoleGrantPermissionRequest(grant) => grant.perm.iter().for_each(|p| line.grants(p));
        pb::AuthRoleRevokePermissionRequest(revoke) => line.role = Some(revoke.role.clone());
        pb::AuthRoleRevokePermissionRequest(keys) => line.uses("none", &keys.key, &keys.range_end);
    }
}

pub(crate) fn response_revision(reply: &dyn Any) -> Option<i64> {
    macro_rules! header_of {
        ($($type:ty),*) => { None$(.or_else(|| reply.downcast_ref::<$type>()?.header))* };
    }
    let header = header_of! {
        pb::RangeResponse, pb::PutResponse, pb::DeleteRangeResponse, pb::TxnResponse,
        pb::CompactionResponse, pb::LeaseRevokeResponse, lock::LockResponse, lock::UnlockResponse,
        election::CampaignResponse, election::ProclaimResponse, election::ResignResponse
    };
    Some(header?.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default classes leave out reads, so a write in that class would not be logged.
    #[test]
    fn only_calls_that_change_nothing_are_reads_or_unaudited() {
        let (mut reads, mut unaudited) = (Vec::new(), Vec::new());
        for service in crate::proto::POOL.services() {
            for method in service.methods() {
                match class(&format!("/{}/{}", service.full_name(), method.name())) {
                    Some(AuditClass::Read) => reads.push(method.name().to_owned()),
                    None => unaudited.push(method.full_name().to_owned()),
                    Some(_) => {}
                }
            }
        }
        reads.sort();
        assert_eq!(
            reads.join(" "),
            "Capacity Changes Children Conflicts Differences Fields Hash HashKV Health \
             HotKeys Leader LeaseLeases LeaseTimeToLive Leases ListRules Locks MemberList Observe \
             QuotaList Range RangeStream Search Session SlowCalls Status Usage Versions Watch WriteRateList"
        );
        unaudited.retain(|name| !name.starts_with("grpc.health."));
        assert_eq!(unaudited, [""; 0]);
    }

    #[test]
    fn different_keys_have_different_texts() {
        let keys: [&[u8]; 4] = [b"a/\xc3\xa9", b"a/\xff", br"a/\xff", b"\0"];
        let texts = keys.map(|key| as_text(key, serde_json::value::Serializer).unwrap());
        assert_eq!(texts, ["a/é", r"a/\xff", r"a/\\xff", "\0"]);
    }

    /// Otherwise a client could hide a write from a log that selects prefixes.
    #[test]
    fn the_keys_of_a_nested_transaction_are_listed() {
        use pb::request_op::Request as Op;
        let on_failure = |request| pb::TxnRequest {
            failure: vec![pb::RequestOp {
                request: Some(request),
            }],
            ..pb::TxnRequest::default()
        };
        let inner = on_failure(Op::RequestPut(pb::PutRequest {
            key: "nested".into(),
            ..pb::PutRequest::default()
        }));

        let mut line = Line::default();
        describe(&on_failure(Op::RequestTxn(inner)), &mut line);
        let keys = serde_json::to_string(&line.keys).unwrap();
        assert_eq!(keys, r#"[{"access":"write","key":"nested"}]"#);
    }
}
