//! Read-only transactions that stop when they have read too much.
//!
//! A request does not reveal how large the values are, so bytes are counted as they are read.
//! [`super::reader`] sets the limits and picks the thread on which a stopped transaction is
//! retried.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;

use crate::api::rpc::status::StoreFailure;
use crate::metrics;
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse};
use crate::proto::mvccpb::KeyValue;
use crate::state::machine::txn;
use crate::state::mvcc::{RangeProgress, RangeResult, ReadError, Reads, Store, Unread, View};

/// Finding a record takes about as long as copying this many bytes.
const RECORD_COST_BYTES: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// The records that the response has so far.
    pub(super) returned: RangeProgress,
    /// A measure of the time spent on other things: the values read for compares, plus a fixed cost
    /// for each key that was examined.
    examined_bytes: usize,
}

impl Usage {
    /// A measure of the time spent.
    pub(super) fn work_bytes(self) -> usize {
        self.returned.bytes + self.examined_bytes
    }
}

/// A response whose ranges have no records yet, and the records of each range.
pub(super) type UnreadTxn = (TxnResponse, Vec<Unread>);

/// Answers `request`. If `is_too_much` stops the read, returns the usage at that point instead.
pub(super) fn read_txn(
    store: &Store,
    request: &TxnRequest,
    is_too_much: impl Fn(Usage) -> bool,
) -> Result<Result<UnreadTxn, Usage>, StoreFailure> {
    let view = MeteredView {
        view: store.view()?,
        is_too_much,
        usage: Cell::new(Usage {
            returned: RangeProgress::NONE,
            examined_bytes: 0,
        }),
        stopped_at: Cell::default(),
        lists: RefCell::default(),
    };
    let outcome = txn::read_only(&view, request);
    if let Some(usage) = view.stopped_at.get() {
        // The outcome is wrong, because the view returned no keys once it reached its limit.
        return Ok(Err(usage));
    }
    let (response, lists) = (outcome?, view.lists.take());
    // Counted only now, because an attempt that stops or misses the cache is repeated.
    metrics::MVCC_RANGE_TOTAL.inc_by(lists.len() as u64);
    Ok(Ok((response, lists)))
}

pub(crate) fn stop_if(condition: bool) -> ControlFlow<()> {
    match condition {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}

/// A view that counts what it reads. Once the limit is reached, all reads return no keys.
struct MeteredView<F> {
    view: View,
    is_too_much: F,
    usage: Cell<Usage>,
    stopped_at: Cell<Option<Usage>>,
    /// The records of each range, which `range` leaves out of its result.
    lists: RefCell<Vec<Unread>>,
}

impl<F: Fn(Usage) -> bool> MeteredView<F> {
    fn check(&self, usage: Usage) -> ControlFlow<()> {
        if self.stopped_at.get().is_none() && (self.is_too_much)(usage) {
            self.stopped_at.set(Some(usage));
        }
        stop_if(self.stopped_at.get().is_some())
    }
}

impl<F: Fn(Usage) -> bool> Reads for MeteredView<F> {
    fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        let mut usage = self.usage.get();
        if self.check(usage).is_break() {
            return Ok(RangeResult::default());
        }
        let before = usage.returned;
        let (result, unread) = self.view.range_unread(request, &mut |so_far| {
            usage.returned = before.plus(so_far);
            usage.examined_bytes += RECORD_COST_BYTES;
            self.check(usage)
        })?;
        usage.returned = before.plus(unread.size());
        // Even a count examines some keys.
        usage.examined_bytes += RECORD_COST_BYTES;
        self.usage.set(usage);
        self.lists.borrow_mut().push(unread);
        Ok(result)
    }

    fn scan(
        &self,
        key: &[u8],
        range_end: &[u8],
        needs_values: bool,
        visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        if self.check(self.usage.get()).is_break() {
            return Ok(());
        }
        self.view.scan(key, range_end, needs_values, &mut |kv| {
            let mut usage = self.usage.get();
            self.check(usage)?;
            usage.examined_bytes += RECORD_COST_BYTES + kv.value.len();
            self.usage.set(usage);
            visit(kv)
        })
    }

    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.view.compacted_revision()
    }
}
