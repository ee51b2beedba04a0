//! Validates requests without looking at the store.
//!
//! These checks run before authentication and before anything is proposed (GEN-24, GEN-26). They
//! return etcd's errors (server/etcdserver/api/v3rpc/key.go). Checks that need the store, such as
//! whether a lease or revision exists, are in `machine` and `mvcc`.
//!
//! Most of this file detects duplicate keys in a transaction; see [`Footprint`].

pub(super) mod compares;

use std::collections::BTreeSet;

use bytes::Bytes;
use rangemap::RangeSet;

use super::status::{self, Refusal, refuse_if};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// The maximum nesting depth of transactions, counting the outermost one.
///
/// prost decodes at most 100 nested messages, and each level takes two: the transaction and its
/// operation. This limit is just below that. etcd limits nesting only through `--max-txn-ops`, which
/// allows 128 levels by default (TXN-28).
const MAX_TXN_DEPTH: usize = 48;

/// etcd's answer to an operation without a request (TXN-25). No other check of a [`txn`] gives it.
pub(super) const EMPTY_OPERATION: Refusal = status::KEY_NOT_FOUND;

/// For the log, because etcd's text names another cause.
pub(super) const EMPTY_OPERATION_MISTAKE: &str = "an operation of a transaction is empty, so the \
    answer is 'key not found'; check the spelling of its field, such as request_put, which Node's \
    proto-loader drops without keepCase";

pub(crate) fn range(request: &RangeRequest) -> Result<(), Refusal> {
    refuse_if(request.key.is_empty(), status::EMPTY_KEY)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    refuse_if(!is_known, status::INVALID_SORT_OPTION)
}

/// A stream is sent in key order, so sorting and filtering are refused (RST-3). As in etcd, the
/// sort order NONE is accepted with any sort target (RST-4).
pub(crate) fn range_stream(request: &RangeRequest) -> Result<(), Refusal> {
    range(request)?;
    match (request.sort_order(), request.sort_target()) {
        (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key) => {}
        _ => return Err(status::STREAM_SORT),
    }
    refuse_if(request.has_filters(), status::STREAM_FILTERS)
}

pub(crate) fn put(put: &PutRequest) -> Result<(), Refusal> {
    refuse_if(put.key.is_empty(), status::EMPTY_KEY)?;
    let has_value = !put.value.is_empty();
    refuse_if(put.ignore_value && has_value, status::VALUE_PROVIDED)?;
    refuse_if(put.ignore_lease && put.lease != 0, status::LEASE_PROVIDED)
}

pub(crate) fn delete_range(request: &DeleteRangeRequest) -> Result<(), Refusal> {
    refuse_if(request.key.is_empty(), status::EMPTY_KEY)
}

/// Checks sizes, compares and operations at every depth, then looks for
/// duplicate keys in each branch (TXN-27).
pub(crate) fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    txn_shape(request, max_ops, 1)?;
    for branch in [&request.success, &request.failure] {
        // A single plain operation, the usual case, has no duplicates.
        if !matches!(&branch[..], [op] if !matches!(op.request, Some(Op::RequestTxn(_)))) {
            Footprint::of_branch(branch)?;
        }
    }
    Ok(())
}

/// The smallest `max_ops` that allows this transaction. The decoder limits the depth.
pub(super) fn txn_ops(request: &TxnRequest) -> usize {
    let ops = request.success.iter().chain(&request.failure);
    let nested = ops.map(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => txn_ops(nested),
        _ => 0,
    });
    own_ops(request) + nested.max().unwrap_or(0)
}

fn own_ops(request: &TxnRequest) -> usize {
    let longer_branch = request.success.len().max(request.failure.len());
    longer_branch.max(request.compare.len())
}

/// Validates a transaction's size and operations. For a nested transaction, `max_ops` is reduced by
/// the number of its parent's operations (TXN-20, TXN-21).
fn txn_shape(request: &TxnRequest, max_ops: usize, depth: usize) -> Result<(), Refusal> {
    let ops = own_ops(request);
    refuse_if(ops > max_ops || depth > MAX_TXN_DEPTH, status::TOO_MANY_OPS)?;
    let lacks_key = request.compare.iter().any(|compare| compare.key.is_empty());
    refuse_if(lacks_key, status::EMPTY_KEY)?;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(request)) => range(request)?,
            Some(Op::RequestPut(request)) => put(request)?,
            Some(Op::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Op::RequestTxn(request)) => txn_shape(request, max_ops - ops, depth + 1)?,
            None => return Err(EMPTY_OPERATION),
        }
    }
    Ok(())
}

/// The keys that one branch of a transaction may put, and the ranges it may
/// delete, nested transactions included.
///
/// A branch is refused if two of its operations could put the same key, or if one puts a key that
/// another deletes (TXN-22). There are two exceptions:
///
/// - The two branches of a nested transaction never collide, since only one runs.
/// - A nested transaction's puts are not compared with the deletes of later nested transactions.
///   This is an oversight in etcd that clients may rely on (TXN-23).
///
/// Merges and comparisons iterate over the smaller set. That keeps the work near n log n in the
/// number of operations, even for a hostile request.
#[derive(Default)]
struct Footprint<'a> {
    puts: BTreeSet<&'a Bytes>,
    /// The range end `\0` is treated as an ordinary key here, not as "no upper bound". This copies
    /// a bug in etcd's check, where an open-ended delete never collides (TXN-24).
    deletes: RangeSet<Bytes>,
}

impl<'a> Footprint<'a> {
    fn of_branch(ops: &'a [RequestOp]) -> Result<Footprint<'a>, Refusal> {
        let mut whole = Footprint::default();
        for op in ops {
            if let Some(Op::RequestDeleteRange(delete)) = &op.request {
                let end = match delete.range_end.is_empty() {
                    true => [&delete.key[..], &[0]].concat().into(),
                    false => delete.range_end.clone(),
                };
                if delete.key < end {
                    whole.deletes.insert(delete.key.clone()..end);
                }
            }
        }
        for op in ops {
            if let Some(Op::RequestTxn(nested)) = &op.request {
                let mut either = Footprint::of_branch(&nested.success)?;
                either.merge(Footprint::of_branch(&nested.failure)?);
                refuse_if(whole.collides(&either.puts), status::DUPLICATE_KEY)?;
                whole.merge(either);
            }
        }
        for op in ops {
            if let Some(Op::RequestPut(put)) = &op.request {
                let collides = whole.deletes.contains(&put.key) || !whole.puts.insert(&put.key);
                refuse_if(collides, status::DUPLICATE_KEY)?;
            }
        }
        Ok(whole)
    }

    fn collides(&self, puts: &BTreeSet<&Bytes>) -> bool {
        let has_put = |range| puts.range::<Bytes, _>(range).next().is_some();
        let is_deleted = match puts.len() <= self.deletes.len() {
            true => puts.iter().any(|key| self.deletes.contains(key)),
            false => self.deletes.iter().cloned().any(has_put),
        };
        is_deleted || !self.puts.is_disjoint(puts)
    }

    fn merge(&mut self, mut other: Footprint<'a>) {
        if self.puts.len() + self.deletes.len() < other.puts.len() + other.deletes.len() {
            std::mem::swap(self, &mut other);
        }
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}

#[cfg(test)]
mod tests;
