//! Refuses transactions that are unsafe in a cluster of both etcd and stele members: they would
//! crash etcd, or the two programs would apply them differently. The check runs before a
//! transaction is proposed, and only while some member may be running etcd.

use crate::auth::{Check, no_leases};
use crate::machine::command::Header;
use crate::machine::{CommandError, Published};
use crate::mvcc::KeyRange;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{RequestOp, TxnRequest};

/// Fails if the transaction must not reach a member that runs etcd.
pub fn check_beside_etcd(
    txn: &TxnRequest,
    header: &Header,
    published: &Published,
) -> Result<(), CommandError> {
    // etcd panics if a put with `ignore_value` or `ignore_lease` finds its key deleted by the same
    // transaction. Return the same error that stele returns when it applies such a put.
    if keeps_deleted_key(txn, &mut Vec::new()) {
        return Err(CommandError::KeyNotFound);
    }
    match published.decided_version() {
        Some(version) if version.release() >= (3, 7) => Ok(()),
        _ => check_ranges(txn, header, published),
    }
}

/// Refuses a transaction if one of its range requests could fail. Before 3.7, etcd skips the range
/// requests in a transaction that another member has proposed (etcd issue 18667). A failing range
/// would therefore make the transaction fail on stele but succeed on etcd.
fn check_ranges(
    txn: &TxnRequest,
    header: &Header,
    published: &Published,
) -> Result<(), CommandError> {
    let ops = txn.success.iter().chain(&txn.failure);
    let mut ranges = ops.filter_map(RequestOp::as_range);
    // A compaction may remove the revision before the entry is applied.
    if ranges.clone().any(|range| range.revision != 0) {
        return Err(CommandError::RevisionBesideEtcd);
    }
    if header.is_member || ranges.next().is_none() {
        return Ok(());
    }
    // If permissions change after this check, the user's auth revision is out of date, and every
    // member refuses the transaction for that reason.
    let check = Check {
        permissions: &published.permissions(),
        user: (header.auth_revision != 0).then_some(&header.username),
        auth_revision: header.auth_revision,
        leases: no_leases(),
    };
    Ok(check.txn(txn)?)
}

/// Whether a put with `ignore_value` or `ignore_lease` may find its key already deleted. `deleted`
/// holds the ranges that earlier operations may have deleted. This call adds the ranges that either
/// branch of `txn` deletes.
fn keeps_deleted_key<'a>(txn: &'a TxnRequest, deleted: &mut Vec<KeyRange<'a>>) -> bool {
    let before = deleted.len();
    if branch_keeps_deleted_key(&txn.success, deleted) {
        return true;
    }
    let by_success = deleted.split_off(before);
    let is_found = branch_keeps_deleted_key(&txn.failure, deleted);
    deleted.extend(by_success);
    is_found
}

fn branch_keeps_deleted_key<'a>(ops: &'a [RequestOp], deleted: &mut Vec<KeyRange<'a>>) -> bool {
    ops.iter().any(|op| match &op.request {
        Some(Op::RequestDeleteRange(range)) => {
            deleted.push(KeyRange::new(&range.key, &range.range_end));
            false
        }
        Some(Op::RequestPut(put)) if put.ignore_value || put.ignore_lease => {
            deleted.iter().any(|range| range.contains(&put.key))
        }
        Some(Op::RequestTxn(nested)) => keeps_deleted_key(nested, deleted),
        _ => false,
    })
}
