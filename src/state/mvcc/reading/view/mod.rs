//! Reads from one RocksDB snapshot. A view decides whether a request is served from the current
//! revision or from the history.

mod diff;
mod recent;
mod versions;

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::current::CurrentSource;
use super::event_runs::EventRows;
use super::history::HistorySource;
use super::select::{self, OnProgress};
use super::source::Source;
use super::unread::Unread;
use super::values::Values;
use crate::proto::etcdserverpb::{PutRequest, RangeRequest};
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::{CommandPosition, Revision};
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::mvcc::{QuotaError, RangeResult, ReadError};
use crate::state::storage::{Column, Columns, Snapshot};

/// A list of more keys than this, without their values, does not fill the block cache. The blocks
/// consist mostly of those values, and fresh pages for them would double the list's cost.
const MAX_CACHED_KEYS: i64 = if cfg!(test) { 1000 } else { 32 << 10 };

/// The reads of a transaction, whether it is read-only ([`View`]) or also writes
/// ([`Staged`](crate::state::mvcc::Staged)).
pub trait Reads {
    /// Answers a range request. A revision of 0 or less means this state's own revision.
    fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError>;

    /// Visits the live key-value pairs of a range in key order until `visit` returns `Break`. Large
    /// values may be left out unless `needs_values` is true.
    fn scan(
        &self,
        key: &[u8],
        range_end: &[u8],
        needs_values: bool,
        visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
    ) -> Result<(), ReadError>;

    /// The revision of this state.
    fn revision(&self) -> i64;

    fn compacted_revision(&self) -> i64;
}

/// The state at one moment. A view keeps RocksDB from removing replaced rows, so it should
/// not outlive its request.
///
/// Reads at the view's own revision succeed even after a later compaction (CMP-10). A caller that
/// must stop once that revision is compacted (RST-9) checks
/// [`Store::compacted_revision`](crate::state::mvcc::Store::compacted_revision).
pub struct View {
    shared: Arc<Shared>,
    snapshot: Arc<Snapshot>,
    revision: i64,
    compacted_revision: i64,
    /// This is loaded before the snapshot is taken, so its counts may lag behind the snapshot.
    committed: Arc<Committed>,
}

impl View {
    pub(in crate::state::mvcc) fn new(shared: &Arc<Shared>) -> Result<View, ReadError> {
        shared.engine.check_snapshot_is_quick()?;
        let committed = Arc::clone(&shared.load());
        let snapshot = committed.generation.snapshot();
        // Load the compacted revision after taking the snapshot. A compaction publishes its
        // revision before it removes anything, so the snapshot has all rows from this revision on.
        let compacted_revision = shared.load().compacted_revision;
        View::of(shared, committed, snapshot, compacted_revision)
    }

    /// See [`Store::view_with_history`](crate::state::mvcc::Store::view_with_history).
    pub(in crate::state::mvcc) fn with_history(shared: &Arc<Shared>) -> Result<View, ReadError> {
        let committed = Arc::clone(&shared.load());
        let snapshot = committed.generation.snapshot_with_log();
        // As in `new`, this must be loaded after the snapshot is taken.
        let removed_revision = shared.removed_revision();
        View::of(shared, committed, snapshot, removed_revision)
    }

    fn of(
        shared: &Arc<Shared>,
        committed: Arc<Committed>,
        snapshot: Snapshot,
        compacted_revision: i64,
    ) -> Result<View, ReadError> {
        let revision = if snapshot.sequence() == committed.sequence {
            committed.revision
        } else {
            current_row::read_revision(snapshot.columns())?
        };
        if revision > committed.revision {
            shared.raise_viewed_revision(revision);
        }
        Ok(View {
            shared: Arc::clone(shared),
            snapshot: Arc::new(snapshot),
            revision,
            compacted_revision,
            committed,
        })
    }

    /// Like [`Reads::range`], but `on_progress` can stop the read.
    pub fn range_while(
        &self,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<RangeResult, ReadError> {
        let mut result = self.range_stored(request, on_progress)?;
        result.kvs = Values::of(self.snapshot.columns()).resolve_all(result.kvs)?;
        Ok(result)
    }

    /// Like [`View::range_while`], but returns the records separately, with their large
    /// values unread.
    pub fn range_unread(
        &self,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(RangeResult, Unread), ReadError> {
        let result = self.range_stored(request, on_progress)?;
        Ok(self.split(result))
    }

    /// Like [`View::range_unread`], but answers as a command would have at `position`. The command
    /// must be committed in this view.
    pub(crate) fn range_at(
        &self,
        position: CommandPosition,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(RangeResult, Unread), ReadError> {
        let next = position.next;
        let target = if request.revision > 0 {
            Revision::end_of(request.revision)
        } else if next.sub == 0 {
            Revision::end_of(next.main - 1)
        } else if self.snapshot.get(Column::Log, &next.to_bytes())?.is_none() {
            // The command made no further change. A whole revision is cheaper to read and count.
            Revision::end_of(next.main)
        } else {
            Revision::new(next.main, next.sub - 1)
        };
        let result = self.range_after(target, request, on_progress)?;
        Ok(self.split(result))
    }

    /// Wraps records and stubs whose values this view has.
    pub(crate) fn unread(&self, stored: Vec<Bytes>) -> Unread {
        Unread::new(Arc::clone(&self.snapshot), stored)
    }

    /// The events that this view has. They end at a revision that the writer has published, because
    /// the writer hands any later ones to the hub itself.
    pub(crate) fn event_rows(&self) -> EventRows<'_> {
        EventRows {
            columns: self.snapshot.columns(),
            large_events: &self.shared.large_events,
            compacted_revision: self.compacted_revision,
            revision: self.committed.revision,
        }
    }

    fn split(&self, mut result: RangeResult) -> (RangeResult, Unread) {
        let stored = std::mem::take(&mut result.kvs);
        (result, self.unread(stored))
    }

    /// Returns the quota error that these puts would cause, if any. Their keys must be distinct. If
    /// the view was taken during a commit, the quotas' usage is out of date, and the result is
    /// `None`.
    pub fn exceeded_quota(&self, puts: &[&PutRequest]) -> Result<Option<QuotaError>, ReadError> {
        if self.committed.revision != self.revision {
            return Ok(None);
        }
        let size_of = |key: &[u8]| match self.snapshot.get(Column::Current, key)? {
            Some(row) => Size::of_current_row(key, &row),
            None => Ok(Size::ZERO),
        };
        Ok(self.committed.quotas.check_puts(puts, size_of)?)
    }

    /// Answers a range request. A record with a large value may be returned as a stub, which lacks
    /// the value.
    fn range_stored(
        &self,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<RangeResult, ReadError> {
        let revision = match request.revision {
            ..=0 => self.revision,
            revision => revision,
        };
        self.range_after(Revision::end_of(revision), request, on_progress)
    }

    /// Answers a request from the state just after the change `target`.
    fn range_after(
        &self,
        target: Revision,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<RangeResult, ReadError> {
        let range = KeyRange::new(&request.key, &request.range_end);
        if target.main > self.revision {
            return Err(ReadError::FutureRevision);
        }
        if target == Revision::end_of(self.revision) {
            let mut source = self.current(self.columns_for(request, &range), &range);
            return select::select(&mut source, request, self.revision, on_progress);
        }
        if target.main < self.compacted_revision {
            return Err(ReadError::Compacted);
        }
        let mut source = self.history(target, &range);
        select::select(&mut source, request, self.revision, on_progress)
    }

    fn history<'a>(&'a self, target: Revision, range: &KeyRange<'a>) -> HistorySource<'a> {
        HistorySource::new(&self.snapshot, &self.shared, target, range, &self.committed)
    }

    fn current<'a>(&'a self, columns: Columns<'a>, range: &KeyRange<'_>) -> CurrentSource<'a> {
        CurrentSource::new(columns, self.revision, range, &self.committed.counts)
    }

    fn columns_for(&self, request: &RangeRequest, range: &KeyRange<'_>) -> Columns<'_> {
        let columns = self.snapshot.columns();
        if !request.keys_only || request.count_only || request.limit > 0 {
            return columns;
        }

        match self.committed.counts.whole_blocks(range) {
            Some(whole) if whole.size.keys > MAX_CACHED_KEYS => columns.bulk(),
            _ => columns,
        }
    }
}

impl Reads for View {
    fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        self.range_while(request, &mut |_| ControlFlow::Continue(()))
    }

    fn scan(
        &self,
        key: &[u8],
        range_end: &[u8],
        needs_values: bool,
        visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let range = KeyRange::new(key, range_end);
        let mut source = self.current(self.snapshot.columns(), &range);
        scan(&mut source, &range, needs_values, visit)
    }

    fn revision(&self) -> i64 {
        self.revision
    }

    fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }
}

/// Visits the pairs of a range in key order until `visit` returns `Break`.
pub(crate) fn scan<'s>(
    source: &mut impl Source<'s>,
    range: &KeyRange<'_>,
    needs_values: bool,
    visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    if range.is_empty() {
        return Ok(());
    }
    let values = source.values();
    source.seek(range.start, None)?;
    while let Some(row) = source.next()? {
        let mut stored = Bytes::copy_from_slice(row.stored);
        if needs_values {
            stored = values.resolve(stored)?;
        }
        if visit(&record::decode(row.key, &stored)?).is_break() {
            break;
        }
    }
    Ok(())
}
