//! Estimates what a read will cost, from a sample of its records and the count index.

use std::ops::ControlFlow;

use super::metered::stop_if;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use crate::state::mvcc::{KeyRange, RangeProgress, ReadError, Store};

/// A sample has at most this many keys, and little more than this many bytes.
const SAMPLE_KEYS: usize = 64;
const SAMPLE_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Default)]
pub(super) struct Estimate {
    /// The size of the response.
    pub(super) bytes: usize,
    /// The number of keys that are examined.
    pub(super) keys: usize,
}

impl Estimate {
    /// Extrapolates to the keys that the range currently has. `sample` is what a read has kept after
    /// examining `sampled_keys`.
    pub(super) fn from_sample(
        store: &Store,
        request: &RangeRequest,
        sample: RangeProgress,
        sampled_keys: usize,
    ) -> Result<Estimate, ReadError> {
        let all = RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let count = usize::try_from(store.range(&all)?.count).unwrap_or(0);
        let records = match usize::try_from(request.limit) {
            Ok(limit @ 1..) if sample.records >= limit => limit,
            Ok(limit @ 1..) => limit.min(count * sample.records / sampled_keys.max(1)),
            _ => count * sample.records / sampled_keys.max(1),
        };
        let mean_bytes = sample.bytes / sample.records.max(1);
        Ok(Estimate {
            bytes: mean_bytes.saturating_mul(records),
            keys: if stops_at_limit(request) {
                records
            } else {
                count
            },
        })
    }

    /// Samples the range at the current revision.
    pub(super) fn of_range(store: &Store, request: &RangeRequest) -> Result<Estimate, ReadError> {
        let request = RangeRequest {
            revision: 0,
            ..request.clone()
        };
        let mut keys = 0;
        let mut sample = RangeProgress::NONE;
        let (result, unread) = store.view()?.range_unread(&request, &mut |so_far| {
            sample = so_far;
            stop_if(keys >= SAMPLE_KEYS || so_far.bytes >= SAMPLE_BYTES)?;
            keys += 1;
            ControlFlow::Continue(())
        })?;
        if result.is_cut {
            return Estimate::from_sample(store, &request, sample, keys);
        }
        let bytes = unread.size().bytes;
        Ok(Estimate { bytes, keys })
    }

    /// Assumes that each transaction takes its more expensive branch.
    pub(super) fn of_txn(store: &Store, request: &TxnRequest) -> Result<Estimate, ReadError> {
        let success = Estimate::of_branch(store, &request.success)?;
        let failure = Estimate::of_branch(store, &request.failure)?;
        Ok(Estimate {
            bytes: success.bytes.max(failure.bytes),
            keys: success.keys.max(failure.keys),
        })
    }

    pub(super) fn plus(self, other: Estimate) -> Estimate {
        Estimate {
            bytes: self.bytes.saturating_add(other.bytes),
            keys: self.keys.saturating_add(other.keys),
        }
    }

    fn of_branch(store: &Store, ops: &[RequestOp]) -> Result<Estimate, ReadError> {
        let mut sum = Estimate::default();
        for op in ops {
            sum = sum.plus(match &op.request {
                Some(Op::RequestRange(range)) => Estimate::of_range(store, range)?,
                Some(Op::RequestTxn(nested)) => Estimate::of_txn(store, nested)?,
                _ => Estimate::default(),
            });
        }
        Ok(sum)
    }
}

/// About how many keys a read would examine at the current revision. Reads no row.
pub(super) fn examined_keys(store: &Store, request: &RangeRequest) -> usize {
    if request.range_end.is_empty() || request.count_only {
        return 1;
    }

    let count = store.approximate_count(&KeyRange::new(&request.key, &request.range_end));
    match usize::try_from(request.limit) {
        Ok(limit @ 1..) if stops_at_limit(request) => limit.min(count),
        _ => count,
    }
}

/// Whether a read examines little more keys than it returns.
fn stops_at_limit(request: &RangeRequest) -> bool {
    // Without an order, the limit applies before the sort (RNG-15).
    let is_by_key = request.sort_target() == SortTarget::Key;
    (is_by_key || request.sort_order() == SortOrder::None) && !request.has_filters()
}
