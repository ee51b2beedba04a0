//! Recognises the requests that an early patch of etcd may apply differently from the newest one.
//!
//! Other clients raise alarms and change permissions at any time, so only a request's form and its
//! sender count. The server's warning names these requests, and a run leaves out no others for them.

use stele::proto::client::authpb::Permission;
use stele::proto::client::etcdserverpb::TxnRequest;
use stele::proto::client::etcdserverpb::request_op::Request as Op;

use super::Sender;
use crate::accounts::AccountRequest;
use crate::request::Request;
use crate::support::old_etcd::OldBug;

pub fn may_trigger(bug: OldBug, request: &Request, sender: Sender) -> bool {
    let is_user = matches!(sender, Sender::User | Sender::UserDuringAlarm);
    match (bug, request) {
        (_, Request::Malformed { meaning, .. }) => may_trigger(bug, meaning, sender),
        (OldBug::NestedPutIsFree, Request::Txn(txn)) => {
            has_put_at_any_depth(txn) && !ops(txn).any(|op| matches!(op, Op::RequestPut(_)))
        }
        // Such a lease expires during the run, maybe while users change.
        (OldBug::RevokeChecksAuthRevision, Request::LeaseGrant(grant)) => grant.ttl <= 1,
        _ if sender == Sender::WithoutAuth => false,
        (OldBug::NestedTxnIsUnchecked, Request::Txn(txn)) if is_user => ops(txn).any(is_nested),
        // Root's auth revision may be outdated, which the check of any other part would notice.
        (OldBug::NestedTxnIsUnchecked, Request::Txn(txn)) => {
            txn.compare.is_empty() && ops(txn).all(is_nested)
        }
        (OldBug::PutOptionsAreUnchecked, Request::Txn(txn)) => is_user && has_put_options(txn),
        (OldBug::RevokeChecksAuthRevision, Request::LeaseRevoke(_)) => true,
        (
            OldBug::EmptyRangeIsGranted,
            Request::Account(AccountRequest::RoleGrantPermission(grant)),
        ) => grant.perm.as_ref().is_some_and(is_empty_range),
        _ => false,
    }
}

/// Translates a simple token for a member with or without [`OldBug::TokensDiffer`].
pub fn shift_index(token: String, shift: i64) -> String {
    if shift != 0
        && let Some((letters, index)) = token.split_once('.')
        && let Ok(index) = index.parse::<i64>()
    {
        return format!("{letters}.{}", index + shift);
    }
    token
}

fn ops(txn: &TxnRequest) -> impl Iterator<Item = &Op> {
    let both_branches = txn.success.iter().chain(&txn.failure);
    both_branches.filter_map(|op| op.request.as_ref())
}

fn is_nested(op: &Op) -> bool {
    matches!(op, Op::RequestTxn(_))
}

fn has_put_at_any_depth(txn: &TxnRequest) -> bool {
    ops(txn).any(|op| match op {
        Op::RequestPut(_) => true,
        Op::RequestTxn(nested) => has_put_at_any_depth(nested),
        _ => false,
    })
}

fn has_put_options(txn: &TxnRequest) -> bool {
    ops(txn).any(|op| match op {
        Op::RequestPut(put) => put.prev_kv || put.lease != 0,
        Op::RequestTxn(nested) => has_put_options(nested),
        _ => false,
    })
}

fn is_empty_range(Permission { key, range_end, .. }: &Permission) -> bool {
    let has_end = !range_end.is_empty() && range_end != "\0";
    key.is_empty() || has_end && range_end <= key
}
