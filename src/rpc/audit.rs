//! The audit log records the user, the request and the outcome of calls (`--stele-audit-log`).
//!
//! This file picks the fields of each request that are safe to log, so a line never contains a
//! value or a password. [`crate::logging`] decides which methods and keys are logged, and what
//! happens when the disk falls behind.

use std::any::Any;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use tonic::{Code, Status};

use super::authorizer::Authorizer;
use super::caller::Caller;
use super::contenders;
use super::status::code_name;
use crate::logging::{AuditClass, AuditLog, timestamp};
use crate::mvcc::prefix_range;
use crate::proto::authpb::Permission;
use crate::proto::authpb::permission::Type as PermissionType;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    AuthenticateRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest,
};
use crate::proto::space::{ChildrenRequest, QuotaRemoveRequest, QuotaSetRequest, UsageRequest};
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

/// Methods that change nothing. `Snapshot` copies the whole database out, so it is logged as
/// admin instead.
const READS: [&str; 14] = [
    "Range",
    "RangeStream",
    "Watch",
    "LeaseTimeToLive",
    "LeaseLeases",
    "Leader",
    "Observe",
    "MemberList",
    "Status",
    "Hash",
    "HashKV",
    "Usage",
    "Children",
    "QuotaList",
];

fn class(path: &str) -> AuditClass {
    let (service, method) = path[1..].split_once('/').unwrap_or_default();
    match service {
        "etcdserverpb.Auth" => AuditClass::Auth,
        _ if READS.contains(&method) => AuditClass::Read,
        "etcdserverpb.Cluster" | "etcdserverpb.Maintenance" | "stele.space.Space" => {
            AuditClass::Admin
        }
        _ => AuditClass::Write,
    }
}

/// The state that all logged methods share.
#[derive(Clone)]
pub(super) struct Auditor {
    pub(super) log: Arc<AuditLog>,
    /// Resolves a caller to a user name.
    pub(super) authorizer: Arc<Authorizer>,
}

impl Auditor {
    /// Starts the record of a call, or returns `None` if the call is not logged. The box keeps
    /// such calls small.
    pub(super) fn begin(
        &self,
        path: &'static str,
        caller: &Caller,
        message: &dyn Any,
    ) -> Option<Box<AuditEntry>> {
        // Health and reflection show no data.
        if path.starts_with("/grpc.") || !self.log.has_class(class(path)) {
            return None;
        }
        let mut subject = AuditedFields::default();
        describe(message, &mut subject);
        let log = &self.log;
        let is_chosen = |(_, key, range_end): &KeyUse<'_>| log.has_keys_in(key, range_end);
        if log.asks_for_keys() && !subject.keys.is_empty() && !subject.keys.iter().any(is_chosen) {
            return None;
        }
        let keys = subject.keys.into_iter();
        Some(Box::new(AuditEntry {
            auditor: self.clone(),
            line: Line {
                ts: String::new(),
                user: self.authorizer.name(caller),
                remote: caller.remote(),
                method: &path[1..],
                keys: keys.map(AuditedKeys::from).collect(),
                account: subject.account.map(str::to_owned),
                role: subject.role.map(str::to_owned),
                id: subject.id.map(|id| format!("{id:x}")),
                revision: None,
                code: code_name(Code::Cancelled),
            },
            caller: caller.clone(),
        }))
    }
}

/// The record of a running call. If it is dropped unfinished, the client has cancelled.
pub(super) struct AuditEntry {
    auditor: Auditor,
    line: Line,
    caller: Caller,
}

impl AuditEntry {
    pub(super) fn finish(mut self, outcome: Result<&dyn Any, &Status>) {
        self.line.revision = outcome.ok().and_then(revision);
        self.line.code = code_name(outcome.err().map_or(Code::Ok, Status::code));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let line = &mut self.line;
        if line.user.is_none() {
            // This member may not have applied the login when the call arrived.
            line.user = self.auditor.authorizer.name(&self.caller);
        }
        line.ts = timestamp();
        match serde_json::to_string(line) {
            Ok(line) => self.auditor.log.write(line),
            Err(error) => tracing::error!(%error, "a line of the audit log cannot be made"),
        }
    }
}

/// A line of the log, in the order of its fields.
#[derive(Serialize)]
struct Line {
    ts: String,
    /// From the token or the certificate. `None` for an anonymous call.
    #[serde(serialize_with = "as_text")]
    user: Option<Arc<str>>,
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
    code: &'static str,
}

fn as_text<S: Serializer>(name: &Option<Arc<str>>, serializer: S) -> Result<S::Ok, S::Error> {
    name.as_deref().serialize(serializer)
}

#[derive(Serialize)]
struct AuditedKeys {
    access: &'static str,
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    range_end: String,
}

impl From<KeyUse<'_>> for AuditedKeys {
    fn from((access, key, range_end): KeyUse<'_>) -> AuditedKeys {
        AuditedKeys {
            access,
            key: text(&key),
            range_end: text(&range_end),
        }
    }
}

/// Formats a key. Bytes that are invalid UTF-8 are escaped like `\xff`, and backslashes are
/// doubled.
fn text(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        text += &chunk.valid().replace('\\', r"\\");
        for byte in chunk.invalid() {
            text += &format!(r"\x{byte:02x}");
        }
    }
    text
}

/// The access as the log names it, the key and the range end.
type KeyUse<'a> = (&'static str, Cow<'a, [u8]>, Cow<'a, [u8]>);

/// The fields of a request that are safe to log.
#[derive(Default)]
struct AuditedFields<'a> {
    keys: Vec<KeyUse<'a>>,
    account: Option<&'a str>,
    role: Option<&'a str>,
    id: Option<u64>,
}

impl<'a> AuditedFields<'a> {
    fn uses(&mut self, access: &'static str, key: &'a [u8], range_end: &'a [u8]) {
        self.keys.push((access, key.into(), range_end.into()));
    }

    /// The keys of a lock or an election begin with `name/`.
    fn uses_keys_below(&mut self, access: &'static str, name: &Bytes) {
        let (key, range_end) = contenders::range(name);
        self.keys
            .push((access, Cow::Owned(key.into()), Cow::Owned(range_end.into())));
    }

    fn uses_prefix(&mut self, access: &'static str, prefix: &[u8]) {
        let (key, range_end) = prefix_range(prefix);
        self.keys.push((access, key.into(), range_end.into()));
    }

    fn reads(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        self.uses("read", key, range_end);
    }

    fn writes(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        self.uses("write", key, range_end);
    }

    fn grants(&mut self, permission: &'a Permission) {
        let access = match PermissionType::try_from(permission.perm_type) {
            Ok(PermissionType::Read) => "read",
            Ok(PermissionType::Write) => "write",
            Ok(PermissionType::Readwrite) => "readwrite",
            Err(_) => "unknown",
        };
        self.uses(access, &permission.key, &permission.range_end);
    }

    fn txn(&mut self, txn: &'a TxnRequest) {
        for compare in &txn.compare {
            self.reads(&compare.key, &compare.range_end);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestRange(range)) => self.reads(&range.key, &range.range_end),
                Some(Op::RequestPut(put)) => self.writes(&put.key, b""),
                Some(Op::RequestDeleteRange(range)) => self.writes(&range.key, &range.range_end),
                Some(Op::RequestTxn(nested)) => self.txn(nested),
                None => {}
            }
        }
    }
}

/// Each line names a request type and records its fields.
macro_rules! subjects {
    ($message:ident; $($request:ident($each:ident) => $telling:expr;)*) => {$(
        if let Some($each) = $message.downcast_ref::<$request>() {
            $telling;
        }
    )*};
}

/// Requests that are not listed here are logged without fields.
fn describe<'a>(message: &'a dyn Any, subject: &mut AuditedFields<'a>) {
    subjects! { message;
        RangeRequest(range) => subject.reads(&range.key, &range.range_end);
        PutRequest(put) => subject.writes(&put.key, b"");
        DeleteRangeRequest(range) => subject.writes(&range.key, &range.range_end);
        TxnRequest(txn) => subject.txn(txn);
        WatchCreateRequest(watch) => subject.reads(&watch.key, &watch.range_end);
        LockRequest(lock) => subject.uses_keys_below("write", &lock.name);
        UnlockRequest(unlock) => subject.writes(&unlock.key, b"");
        CampaignRequest(campaign) => subject.uses_keys_below("write", &campaign.name);
        LeaderRequest(election) => subject.uses_keys_below("read", &election.name);
        ProclaimRequest(proclaim) => if let Some(leader) = &proclaim.leader {
            subject.writes(&leader.key, b"");
        };
        ResignRequest(resign) => if let Some(leader) = &resign.leader {
            subject.writes(&leader.key, b"");
        };
        UsageRequest(usage) => subject.uses_prefix("read", &usage.prefix);
        ChildrenRequest(children) => subject.uses_prefix("read", &children.prefix);
        QuotaSetRequest(set) => if let Some(quota) = &set.quota {
            subject.uses_prefix("quota", &quota.prefix);
        };
        QuotaRemoveRequest(quota) => subject.uses_prefix("quota", &quota.prefix);
        LeaseGrantRequest(lease) => subject.id = Some(lease.id as u64);
        LeaseRevokeRequest(lease) => subject.id = Some(lease.id as u64);
        LeaseTimeToLiveRequest(lease) => subject.id = Some(lease.id as u64);
        MemberRemoveRequest(member) => subject.id = Some(member.id);
        MemberUpdateRequest(member) => subject.id = Some(member.id);
        MemberPromoteRequest(member) => subject.id = Some(member.id);
        MoveLeaderRequest(member) => subject.id = Some(member.target_id);
        AuthenticateRequest(login) => subject.account = Some(&login.name);
        AuthUserAddRequest(user) => subject.account = Some(&user.name);
        AuthUserGetRequest(user) => subject.account = Some(&user.name);
        AuthUserDeleteRequest(user) => subject.account = Some(&user.name);
        AuthUserChangePasswordRequest(user) => subject.account = Some(&user.name);
        AuthUserGrantRoleRequest(grant) => {
            subject.account = Some(&grant.user);
            subject.role = Some(&grant.role);
        };
        AuthUserRevokeRoleRequest(revoke) => {
            subject.account = Some(&revoke.name);
            subject.role = Some(&revoke.role);
        };
        AuthRoleAddRequest(role) => subject.role = Some(&role.name);
        AuthRoleGetRequest(role) => subject.role = Some(&role.role);
        AuthRoleDeleteRequest(role) => subject.role = Some(&role.role);
        AuthRoleGrantPermissionRequest(grant) => {
            subject.role = Some(&grant.name);
            grant.perm.iter().for_each(|permission| subject.grants(permission));
        };
        AuthRoleRevokePermissionRequest(revoke) => {
            subject.role = Some(&revoke.role);
            subject.uses("none", &revoke.key, &revoke.range_end);
        };
    }
}

/// The revision in a response's header.
fn revision(reply: &dyn Any) -> Option<i64> {
    macro_rules! headers {
        ($($reply:ident)*) => {
            None$(.or_else(|| {
                let header = reply.downcast_ref::<$reply>()?.header.as_ref()?;
                Some(header.revision)
            }))*
        };
    }
    headers! {
        RangeResponse PutResponse DeleteRangeResponse TxnResponse CompactionResponse
        LeaseRevokeResponse LockResponse UnlockResponse CampaignResponse ProclaimResponse
        ResignResponse
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_its_class() {
        assert_eq!(class("/etcdserverpb.KV/Range"), AuditClass::Read);
        assert_eq!(class("/etcdserverpb.KV/Txn"), AuditClass::Write);
        assert_eq!(class("/etcdserverpb.Auth/Authenticate"), AuditClass::Auth);
        assert_eq!(class("/etcdserverpb.Maintenance/Status"), AuditClass::Read);
        assert_eq!(
            class("/etcdserverpb.Maintenance/Snapshot"),
            AuditClass::Admin
        );
        assert_eq!(class("/v3lockpb.Lock/Lock"), AuditClass::Write);
        assert_eq!(class("/v3electionpb.Election/Observe"), AuditClass::Read);
    }

    #[test]
    fn keys_are_told_apart() {
        let keys: [&[u8]; 4] = [b"a/\xc3\xa9", b"a/\xff", br"a/\xff", b"\0"];
        let texts = keys.map(text);
        assert_eq!(texts, ["a/é", r"a/\xff", r"a/\\xff", "\0"]);
    }
}
