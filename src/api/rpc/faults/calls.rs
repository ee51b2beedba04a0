//! The faults that hit one call: it waits out a time without a leader, is delayed, fails without
//! effect, loses a race, or loses its reply.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;

use super::injector::Injector;
use super::rule::{ETCD_PACKAGES, FaultAction};
use super::rules::{DrawnFault, Fault};
use crate::api::rpc::access::{Call, Caller, visit_keys};
use crate::api::rpc::status::{self, Refusal};
use crate::api::rpc::validate;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::state::machine::txn;
use crate::state::mvcc::KeyRange;

/// etcd's request timeout with default options. A call waits this long for a leader.
const LEADER_PATIENCE: Duration = Duration::from_secs(7);

/// A rule without a method applies to these two groups. Logins, streams and maintenance get faults
/// only if a rule names them.
const WRITES: [&str; 11] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compact",
    "LeaseGrant",
    "LeaseRevoke",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Resign",
];
const READS: [&str; 4] = ["Range", "RangeStream", "Leader", "LeaseTimeToLive"];

/// A call of etcd's API, or one request on a watch or keep-alive stream, as the rules see it.
pub(crate) struct Trial<'a> {
    injector: &'a Injector,
    method: &'static str,
    is_write: bool,
    is_read: bool,
    is_serializable: bool,
    /// Each `key` and `range_end` in the request.
    ranges: Vec<(Bytes, Bytes)>,
    txn: Option<TxnRequest>,
}

impl<'a> Trial<'a> {
    pub(super) fn of(
        injector: &'a Injector,
        path: &'static str,
        request: &dyn Any,
    ) -> Option<Trial<'a>> {
        let (package, _) = path[1..].split_once('.')?;
        let (_, method) = path
            .rsplit_once('/')
            .filter(|_| ETCD_PACKAGES.contains(&package))?;
        let txn = request.downcast_ref::<TxnRequest>();
        let is_read_txn = txn.is_some_and(txn::is_read_only);
        let range = request.downcast_ref::<RangeRequest>();
        let mut ranges = Vec::new();
        visit_keys(request, &mut |_, key, end| {
            ranges.push((key.clone(), end.clone()));
        });
        Some(Trial {
            injector,
            method,
            is_write: WRITES.contains(&method) && !is_read_txn,
            is_read: READS.contains(&method) || is_read_txn,
            is_serializable: range.is_some_and(|range| range.serializable)
                || (is_read_txn && txn.is_some_and(txn::is_serializable)),
            ranges,
            txn: txn.cloned(),
        })
    }

    /// Injects the faults that come before the call's effect.
    pub(crate) async fn before(&self, caller: &Caller) -> Result<(), Refusal> {
        if self.needs_leader() {
            let waiting = tokio::time::timeout(LEADER_PATIENCE, self.injector.outage_ended());
            waiting.await.map_err(|_| status::TIMEOUT)?;
        }
        if let Some(drawn) = self.inject(FaultAction::Delay, |_| true) {
            tokio::time::sleep(drawn.fault.rule.duration).await;
        }
        if let Some(drawn) = self.inject(FaultAction::Error, |fault| self.may_fail_with(fault)) {
            return Err(drawn.fault.rule.error.1);
        }
        if let Some(txn) = &self.txn {
            self.race(txn, caller).await;
        }
        Ok(())
    }

    /// Called after the call has succeeded. Returns the error that replaces its response.
    pub(crate) fn lose_reply(&self) -> Option<Refusal> {
        let applies =
            |fault: &Fault| self.is_write || fault.rule.method.is_some() && self.txn.is_none();
        self.inject(FaultAction::LoseReply, applies)
            .map(|_| status::TIMEOUT)
    }

    fn needs_leader(&self) -> bool {
        (self.is_write || self.is_read) && !self.is_serializable
    }

    /// Chaos returns an error only where etcd can: "too many requests" for a write, "leader
    /// changed" for a read, and neither of them for a serializable read.
    fn may_fail_with(&self, fault: &Fault) -> bool {
        !fault.is_chaos
            || match fault.rule.error.1 {
                status::TOO_MANY_REQUESTS => self.is_write,
                status::LEADER_CHANGED => self.is_read && self.needs_leader(),
                _ => self.needs_leader(),
            }
    }

    fn inject(&self, action: FaultAction, applies: impl Fn(&Fault) -> bool) -> Option<DrawnFault> {
        let selects = |fault: &Fault| {
            let has_method = match &fault.rule.method {
                Some(method) => method == self.method,
                None => self.is_write || self.is_read,
            };
            let prefix = &fault.rule.prefix;
            has_method && (prefix.is_empty() || self.key_below(prefix).is_some()) && applies(fault)
        };
        let drawn = self.injector.rules.lock().draw(action, selects)?;
        let key = self.key_below(&drawn.fault.rule.prefix);
        drawn.report(self.method, key.unwrap_or_default());
        Some(drawn)
    }

    /// The `key` of the first range that can contain a key with this prefix.
    fn key_below(&self, prefix: &[u8]) -> Option<&[u8]> {
        let mut ranges = self.ranges.iter();
        let range = ranges.find(|(key, end)| {
            key.starts_with(prefix) || KeyRange::new(key, end).contains(prefix)
        })?;
        Some(&range.0)
    }

    /// Lets a rival's transaction come first. It has the caller's permissions and all of its
    /// compares, so it runs only if the caller's would have succeeded.
    async fn race(&self, txn: &TxnRequest, caller: &Caller) {
        let Injector { rules, kv, .. } = self.injector;
        if validate::txn(txn, kv.max_txn_ops).is_err() {
            return;
        }
        let revision = kv.reader.store.revision();
        let rivals = |fault: &Fault| {
            let rival = |compare: &Compare| {
                Some((
                    compare.key.clone(),
                    rival_ops(txn, compare, fault, revision)?,
                ))
            };
            Vec::from_iter(txn.compare.iter().filter_map(rival))
        };
        let applies = |fault: &Fault| !rivals(fault).is_empty();
        let Some(drawn) = rules.lock().draw(FaultAction::Conflict, applies) else {
            return;
        };
        for (key, success) in rivals(&drawn.fault) {
            let (caller, compare) = (caller.clone(), txn.compare.clone());
            let message = TxnRequest {
                compare,
                success,
                failure: Vec::new(),
            };
            // An error needs no report here, because the caller's own transaction runs next.
            let outcome = kv.own_txn(Call { caller, message }).await;
            if outcome.is_ok_and(|response| response.message.succeeded) {
                return drawn.report(self.method, &key);
            }
        }
        rules.lock().give_back(drawn);
    }
}

/// Operations that make `compare` fail. If it is on a revision or version, the key is put again
/// with its own value. If it expects no key or a value, they are the transaction's own, as if a
/// second copy of the client had come first. Chaos does only the former, and only to a key that the
/// client itself puts.
fn rival_ops(
    txn: &TxnRequest,
    compare: &Compare,
    fault: &Fault,
    revision: i64,
) -> Option<Vec<RequestOp>> {
    use CompareResult::{Equal, Less};
    use CompareTarget::{Create, Mod, Value, Version};
    if !compare.range_end.is_empty() || !compare.key.starts_with(&fault.rule.prefix) {
        return None;
    }
    let own_put = txn.success.iter().find_map(|op| match &op.request {
        Some(Op::RequestPut(put)) if put.key == compare.key => Some(put),
        _ => None,
    });
    let rewrite = (own_put.is_some() || !fault.is_chaos).then(|| {
        let request = Some(Op::RequestPut(PutRequest {
            key: compare.key.clone(),
            ignore_value: true,
            ignore_lease: true,
            ..PutRequest::default()
        }));
        vec![RequestOp { request }]
    });
    let own_put = own_put.filter(|put| !put.ignore_value && !fault.is_chaos);
    let (number, value) = match compare.target_union.clone() {
        Some(TargetUnion::Value(value)) => (0, value),
        Some(
            TargetUnion::ModRevision(n)
            | TargetUnion::Version(n)
            | TargetUnion::CreateRevision(n)
            | TargetUnion::Lease(n),
        ) => (n, Bytes::new()),
        None => (0, Bytes::new()),
    };
    match (compare.result(), compare.target(), number) {
        (Equal, Mod | Version | Create, 0) => own_put.map(|_| txn.success.clone()),
        (Equal, Mod | Version, _) => rewrite,
        (Less, Mod, _) if number <= revision + 1 => rewrite,
        (Equal, Value, _) => own_put
            .filter(|put| put.value != value)
            .map(|_| txn.success.clone()),
        _ => None,
    }
}
