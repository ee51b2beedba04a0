//! Evaluates and executes transactions.
//!
//! Clients can observe the order of the steps, so it matches etcd's (server/etcdserver/txn/txn.go):
//!
//! 1. All compares, including nested ones, use the state before the transaction. They determine the
//!    *path*: the branches that run (TXN-10).
//! 2. Every operation on the path is checked against that same state. The first failure fails the
//!    whole transaction (TXN-12).
//! 3. The operations run in order, and each sees the effects of the earlier ones (TXN-11).
//!
//! `rpc::validate` has already rejected transactions with too many operations or duplicate keys.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::reply::Audience;
use super::{ApplyError, Body, CommandError, Machine, header};
use crate::metrics;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::{QuotaError, ReadError, Reads, Store};

/// The first compare of a transaction that did not hold.
#[derive(Debug)]
pub(crate) struct FailedCompare {
    /// Its position among the transaction's compares.
    pub(crate) index: usize,
    /// The first key for which it did not hold, without the value. `None` if it found no key.
    pub(crate) found: Option<KeyValue>,
    /// The revision of the state that it saw.
    pub(crate) revision: i64,
}

impl Machine {
    pub(super) fn txn(
        &mut self,
        audience: Audience,
        request: &TxnRequest,
    ) -> Result<TxnResponse, ApplyError> {
        if audience == Audience::Nobody && !has_write(request) {
            // Even its compares only shape the reply.
            return Ok(TxnResponse::default());
        }
        let (mut response, failed) = self.change_keys(audience, |command| {
            let path = Path::choose(&command.staged, request)?;
            path.check(&|op| match op {
                Op::RequestRange(range) => check_range(&command.staged, range),
                Op::RequestPut(put) => command.check_put(put),
                _ => Ok(()),
            })?;
            let response = path.execute(&mut |op| {
                Ok(match op {
                    Op::RequestRange(range) => Some(Response::ResponseRange(command.range(range)?)),
                    Op::RequestPut(put) => Some(Response::ResponsePut(command.put(put)?)),
                    Op::RequestDeleteRange(range) => {
                        Some(Response::ResponseDeleteRange(command.delete_range(range)?))
                    }
                    Op::RequestTxn(_) => None,
                })
            })?;
            Ok((response, path.failed))
        })?;
        self.report.failed_compare = failed;
        response.header = header(self.writer.revision());
        metrics::MVCC_TXN_TOTAL.inc();
        Ok(response)
    }
}

/// A command's changes of keys as a transaction, so that one function can judge every write.
pub(crate) fn of(command: impl Into<Body>) -> TxnRequest {
    let request = match command.into() {
        Body::Txn(txn) => return txn,
        Body::Put(put) => Some(Op::RequestPut(put)),
        Body::DeleteRange(delete) => Some(Op::RequestDeleteRange(delete)),
        _ => None,
    };
    TxnRequest {
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    }
}

/// Whether both branches contain only ranges (TXN-29). A nested transaction is no range (TXN-30).
pub(crate) fn is_read_only(request: &TxnRequest) -> bool {
    let ops = || request.success.iter().chain(&request.failure);
    ops().all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// True when a read-only transaction need not wait for a quorum: all its
/// ranges are serializable, or there are none (TXN-29).
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let ops = || request.success.iter().chain(&request.failure);
    ops().all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

/// Whether the transaction contains a put at any depth.
pub(crate) fn has_put(request: &TxnRequest) -> bool {
    any_op(request, &|op| matches!(op, Op::RequestPut(_)))
}

/// Whether the transaction contains a put or a deletion at any depth.
pub(crate) fn has_write(request: &TxnRequest) -> bool {
    any_op(request, &|op| !matches!(op, Op::RequestRange(_)))
}

/// Answers a transaction without writes from one consistent view.
///
/// # Errors
/// `Rejected` when a range asks for a compacted or future revision.
pub(crate) fn read_only(
    view: &impl Reads,
    request: &TxnRequest,
) -> Result<TxnResponse, ApplyError> {
    let path = Path::choose(view, request)?;
    path.check(&|op| match op {
        Op::RequestRange(range) => check_range(view, range),
        _ => Ok(()),
    })?;
    let mut response = path.execute(&mut |op| match op {
        Op::RequestRange(range) => Ok(Some(Response::ResponseRange(execute_range(view, range)?))),
        _ => Ok(None),
    })?;
    response.header = header(view.revision());
    Ok(response)
}

/// Whether [`exceeded_quota`] could find a quota that the transaction exceeds. Reads no keys.
pub(crate) fn may_exceed_quota(store: &Store, request: &TxnRequest) -> bool {
    let mut branches = [&request.success, &request.failure].into_iter();
    store.has_quotas() && branches.any(|ops| store.may_exceed_quota(&plain_puts(ops)))
}

/// Predicts whether a quota would refuse the transaction in the store's current state, and returns
/// that error. Makes no prediction (`None`) if the compares could be slow to evaluate, or if the
/// result depends on more than the sizes of the puts.
pub(crate) fn exceeded_quota(
    store: &Store,
    request: &TxnRequest,
) -> Result<Option<QuotaError>, ReadError> {
    let is_quick = |compare: &Compare| {
        compare.range_end.is_empty() && compare.target != CompareTarget::Value as i32
    };
    if !request.compare.iter().all(is_quick) {
        return Ok(None);
    }
    let view = store.view()?;
    match first_failed(&view, &request.compare)? {
        None => view.exceeded_quota(&plain_puts(&request.success)),
        Some(_) => view.exceeded_quota(&plain_puts(&request.failure)),
    }
}

/// The puts of a branch. Empty if the branch contains a delete, a put with `ignore_value` or a
/// nested transaction.
fn plain_puts(ops: &[RequestOp]) -> Vec<&PutRequest> {
    let writes = ops.iter().filter(|op| op.as_range().is_none());
    let puts = writes.map(|op| match &op.request {
        Some(Op::RequestPut(put)) if !put.ignore_value => Some(put),
        _ => None,
    });
    puts.collect::<Option<_>>().unwrap_or_default()
}

fn any_op(request: &TxnRequest, test: &dyn Fn(&Op) -> bool) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.any(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => any_op(nested, test),
        Some(op) => test(op),
        None => false,
    })
}

/// The branch that a transaction takes.
struct Path<'a> {
    /// `None` for the success branch.
    failed: Option<FailedCompare>,
    ops: &'a [RequestOp],
    /// The path of each nested transaction in `ops`.
    nested: Vec<Path<'a>>,
}

impl<'a> Path<'a> {
    fn choose(reads: &impl Reads, request: &'a TxnRequest) -> Result<Path<'a>, ReadError> {
        let failed = first_failed(reads, &request.compare)?;
        let ops = match failed {
            None => &request.success,
            Some(_) => &request.failure,
        };
        let nested = ops.iter().filter_map(|op| match &op.request {
            Some(Op::RequestTxn(nested)) => Some(Path::choose(reads, nested)),
            _ => None,
        });
        Ok(Path {
            failed,
            ops,
            nested: nested.collect::<Result<_, _>>()?,
        })
    }

    /// Calls `check` for each operation on the path, except for nested transactions themselves.
    fn check(&self, check: &dyn Fn(&Op) -> Result<(), ApplyError>) -> Result<(), ApplyError> {
        let mut nested = self.nested.iter();
        self.ops.iter().try_for_each(|op| match &op.request {
            Some(Op::RequestTxn(_)) => nested.next().expect("it has a path").check(check),
            Some(op) => check(op),
            None => Ok(()),
        })
    }

    /// Calls `run` for the same operations, and collects their responses.
    fn execute(
        &self,
        run: &mut dyn FnMut(&Op) -> Result<Option<Response>, ApplyError>,
    ) -> Result<TxnResponse, ApplyError> {
        let mut nested = self.nested.iter();
        let mut responses = Vec::with_capacity(self.ops.len());
        for op in self.ops {
            let response = match &op.request {
                Some(Op::RequestTxn(_)) => {
                    let path = nested.next().expect("it has a path");
                    Some(Response::ResponseTxn(path.execute(run)?))
                }
                Some(op) => run(op)?,
                None => None,
            };
            responses.push(ResponseOp { response });
        }
        Ok(TxnResponse {
            // A nested transaction has an empty header (GEN-5). The caller fills in the header of
            // the outermost transaction.
            header: Some(ResponseHeader::default()),
            succeeded: self.failed.is_none(),
            responses,
        })
    }
}

/// Unlike a standalone range, a range in a transaction rejects a negative revision. The exception
/// is -1 in a store that was never compacted, where the compacted revision is also -1 (TXN-14).
fn check_range(reads: &impl Reads, range: &RangeRequest) -> Result<(), ApplyError> {
    match range.revision {
        0 => Ok(()),
        revision if revision > reads.revision() => Err(CommandError::FutureRevision.into()),
        revision if revision < reads.compacted_revision() => Err(CommandError::Compacted.into()),
        _ => Ok(()),
    }
}

fn execute_range(reads: &impl Reads, range: &RangeRequest) -> Result<RangeResponse, ApplyError> {
    let result = reads.range(range)?;
    Ok(RangeResponse {
        header: header(reads.revision()),
        kvs: result.kvs,
        more: result.more,
        count: result.count,
    })
}

/// Returns `None` if all compares hold, as they do in an empty list (TXN-1).
///
/// A compare must hold for every key in its range. If the range is empty, numeric fields count as
/// 0 and a value compare fails (TXN-3, TXN-4).
fn first_failed(
    reads: &impl Reads,
    compares: &[Compare],
) -> Result<Option<FailedCompare>, ReadError> {
    for (index, compare) in compares.iter().enumerate() {
        let (mut is_empty, mut found) = (true, None);
        let needs_values = compare.target == CompareTarget::Value as i32;
        reads.scan(&compare.key, &compare.range_end, needs_values, &mut |kv| {
            is_empty = false;
            if pair_holds(compare, kv) {
                return ControlFlow::Continue(());
            }
            // The key is copied, because a slice could keep the whole record in memory.
            let (key, value) = (Bytes::copy_from_slice(&kv.key), Bytes::new());
            found = Some(KeyValue { key, value, ..*kv });
            ControlFlow::Break(())
        })?;
        let holds = match is_empty {
            true => !needs_values && pair_holds(compare, &KeyValue::default()),
            false => found.is_none(),
        };
        if !holds {
            let revision = reads.revision();
            return Ok(Some(FailedCompare {
                index,
                found,
                revision,
            }));
        }
    }
    Ok(None)
}

/// GREATER means stored > given (TXN-2). An unknown target compares as equal, and a compare with an
/// unknown operator (`result`) always holds (TXN-6).
fn pair_holds(compare: &Compare, kv: &KeyValue) -> bool {
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let ordering = match (compare.target.try_into(), &compare.target_union) {
        (Ok(Version), Some(TargetUnion::Version(given))) => kv.version.cmp(given),
        (Ok(Create), Some(TargetUnion::CreateRevision(given))) => kv.create_revision.cmp(given),
        (Ok(Mod), Some(TargetUnion::ModRevision(given))) => kv.mod_revision.cmp(given),
        (Ok(Value), Some(TargetUnion::Value(given))) => kv.value.cmp(given),
        (Ok(Lease), Some(TargetUnion::Lease(given))) => kv.lease.cmp(given),
        // An operand whose type does not match the target is treated as zero or empty.
        (Ok(Version), _) => kv.version.cmp(&0),
        (Ok(Create), _) => kv.create_revision.cmp(&0),
        (Ok(Mod), _) => kv.mod_revision.cmp(&0),
        (Ok(Value), _) => kv.value.len().cmp(&0),
        (Ok(Lease), _) => kv.lease.cmp(&0),
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Err(_) => true,
    }
}
