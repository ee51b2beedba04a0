//! Finds the commands that would crash etcd, or that it would apply differently, before they are
//! proposed.
//!
//! Permissions can be checked that early. If they change after the check, the user's auth revision
//! is out of date, and every member refuses the command for that reason.

use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{RequestOp, TxnRequest};
use crate::state::auth::{EntryCheck, Permissions, TreeOrder, no_leases};
use crate::state::machine::command::{Body, Header};
use crate::state::machine::{CommandError, Published};
use crate::state::mvcc::KeyRange;

/// Fails if the transaction must not reach a member that runs etcd.
pub(crate) fn check_beside_etcd(
    txn: &TxnRequest,
    header: &Header,
    published: &Published,
) -> Result<(), CommandError> {
    let skips_ranges = is_below(published, (3, 7));
    check_shape(txn, skips_ranges)?;
    if header.is_member {
        return Ok(());
    }
    // Members may run etcd 3.7 before the cluster version has risen.
    let etcd_trees: &[TreeOrder] = match skips_ranges {
        true => &[TreeOrder::ByStart, TreeOrder::ByStartAndEnd],
        false => &[TreeOrder::ByStartAndEnd],
    };
    Ok(check_for(header, &published.permissions(), etcd_trees).txn(txn)?)
}

/// The part of [`check_beside_etcd`] that does not depend on permissions.
///
/// Before 3.7, etcd `skips_ranges` in a transaction that another member has proposed (etcd issue
/// 18667). A range that is compacted or not permitted would therefore make the transaction fail on
/// stele but succeed on etcd.
pub(super) fn check_shape(txn: &TxnRequest, skips_ranges: bool) -> Result<(), CommandError> {
    // etcd panics if a put with `ignore_value` or `ignore_lease` finds its key deleted by the same
    // transaction. Return the same error that stele returns when it applies such a put.
    if keeps_deleted_key(txn, &mut Vec::new()) {
        return Err(CommandError::KeyNotFound);
    }
    let ops = txn.success.iter().chain(&txn.failure);
    let mut ranges = ops.filter_map(RequestOp::as_range);
    if skips_ranges && ranges.any(|range| range.revision != 0) {
        return Err(CommandError::RevisionBesideEtcd);
    }
    Ok(())
}

/// Fails if a command other than a transaction must not reach etcd 3.5. That release stops checking
/// permissions when it applies an alarm, and resumes when it is restarted or the alarm is cleared
/// (`Alarm` in its server/etcdserver/apply.go). Puts do not matter, because alarms forbid them.
pub(crate) fn check_beside_etcd_3_5(
    body: &Body,
    header: &Header,
    published: &Published,
) -> Result<(), CommandError> {
    if header.is_member || !is_below(published, (3, 6)) {
        return Ok(());
    }
    let permissions = published.permissions();
    let check = check_for(header, &permissions, &[]);
    Ok(match body {
        Body::DeleteRange(request) => check.delete_range(request),
        Body::AuthChange(_) => check.root(),
        // Only the machine knows the lease's keys, so nobody but root is known to be permitted.
        Body::LeaseRevoke(_) if !published.alarms().is_empty() => check.root(),
        _ => Ok(()),
    }?)
}

/// Whether a member may run a release of etcd before `release`.
fn is_below(published: &Published, release: (u32, u32)) -> bool {
    let version = published.decided_version();
    version.is_none_or(|version| version.release() < release)
}

fn check_for<'a>(
    header: &'a Header,
    permissions: &'a Permissions,
    etcd_trees: &'a [TreeOrder],
) -> EntryCheck<'a> {
    EntryCheck {
        permissions,
        user: (header.auth_revision != 0).then_some(header.username.as_bytes()),
        auth_revision: header.auth_revision,
        leases: no_leases(),
        etcd_trees,
    }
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
