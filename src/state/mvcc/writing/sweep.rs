//! Deletes very many keys in bounded memory.
//!
//! A command is committed as one batch, and several copies of that batch are in memory at once. So
//! a command stages only [`SWEEP_AFTER`] changes or [`MAX_COMMAND_BYTES`]. All its further deletions
//! of ranges form one *sweep*. The sweep's `Log` and `Deleted` rows are written in slices before
//! the commit. The commit then deletes the rows of `Current`, with range deletions if possible.
//! Any other further change writes its `Log` row and its large value before the commit. Watchers
//! read such a command's events from `Log`.
//!
//! Rows above the store's revision are uncommitted and ignored. A key in both `Current` and
//! `Deleted` is live. Uncommitted rows are erased if the command fails, or at the next start after
//! a crash.
//!
//! Invariant: every committed key in a [`Sweep`] counts as deleted. The exception is a key that has
//! a staged state in [`Pending`](super::pending::Pending); that state takes precedence.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use rangemap::RangeSet;

use super::key_state::KeyState;
use crate::state::mvcc::indexes::counts::{BlockGrowth, Counts};
use crate::state::mvcc::indexes::history_sizes::segment::{self, HistorySegment, SegmentBuilder};
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{self, Kv, LogRow};
use crate::state::mvcc::rows::record;
use crate::state::storage::{
    Batch, Bounds, Column, Engine, Generation, StorageError, WriteBehind, keys,
};

/// The number of changes that a command stages in memory before it starts a sweep: about 10 MB.
pub(crate) const SWEEP_AFTER: usize = if cfg!(test) { 3 } else { 16 << 10 };

/// A command reaches this size before [`SWEEP_AFTER`] changes if its keys or values are long.
pub(super) const MAX_COMMAND_BYTES: usize = if cfg!(test) { 200 << 10 } else { 16 << 20 };

/// A sweep writes its rows in slices of this size.
const SLICE_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };

/// Deleted keys become a segment of the history index once they take this much memory.
const SEGMENT_BYTES: usize = if cfg!(test) { 200 } else { 4 << 20 };

/// The rows of `Current` that one command deletes with the next commit.
#[derive(Default)]
pub(crate) struct Sweep {
    swept: Arc<SweptKeys>,
    pub(super) sizes: SweptSizes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SweptKeys {
    /// All committed keys in these ranges.
    ranges: RangeSet<Bytes>,
    /// Individual keys. Used when a range would also cover keys that must not be deleted.
    keys: BTreeSet<Bytes>,
}

/// What a sweep changes in the indexes.
#[derive(Default)]
pub(super) struct SweptSizes {
    pub(super) growth: BlockGrowth,
    pub(super) log_bytes: usize,
    segments: Vec<HistorySegment>,
    /// The deletions that are in no segment yet, each with the history that it adds. A segment for
    /// each small range would make the index grow with the number of ranges.
    unindexed: Vec<(Vec<u8>, Size, Revision)>,
    unindexed_bytes: usize,
}

/// The keys that a command has changed, recorded if its events are not in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKeys {
    parts: Vec<Arc<SweptKeys>>,
}

impl ChangedKeys {
    pub(crate) fn of(keys: BTreeSet<Bytes>) -> ChangedKeys {
        let ranges = RangeSet::new();
        let parts = vec![Arc::new(SweptKeys { ranges, keys })];
        ChangedKeys { parts }
    }

    pub(super) fn add_sweep(&mut self, sweep: &Sweep) {
        self.parts.push(Arc::clone(&sweep.swept));
    }

    /// Whether a key of `range` was changed. The result is also true if `range` overlaps a swept
    /// range but contained none of the deleted keys.
    pub fn overlaps(&self, range: &KeyRange<'_>) -> bool {
        self.parts.iter().any(|part| part.overlaps(range))
    }
}

impl SweptKeys {
    fn overlaps(&self, range: &KeyRange<'_>) -> bool {
        let from_start = (Bound::Included(range.start), Bound::Unbounded);
        let next_key = self.keys.range::<[u8], _>(from_start).next();
        if next_key.is_some_and(|key| range.contains(key)) {
            return true;
        }
        let Some(last) = self.ranges.last() else {
            return false;
        };
        let start = Bytes::copy_from_slice(range.start);
        let end = match range.upper_bound() {
            Some(end) => Bytes::copy_from_slice(&end),
            None => last.end.clone(),
        };
        start < end && self.ranges.overlaps(&(start..end))
    }
}

impl Sweep {
    pub(super) fn add_range(&mut self, range: Range<Bytes>) {
        Arc::make_mut(&mut self.swept).ranges.insert(range);
    }

    pub(super) fn add_keys(&mut self, mut keys: BTreeSet<Bytes>) {
        Arc::make_mut(&mut self.swept).keys.append(&mut keys);
    }

    /// If this sweep deletes `key`, returns the key at which a scan should resume.
    pub(super) fn end_after(&self, key: &[u8]) -> Option<Bytes> {
        if self.swept.keys.contains(key) {
            return Some(keys::successor(key).into());
        }
        let range = self.swept.ranges.get(&Bytes::copy_from_slice(key))?;
        Some(range.end.clone())
    }

    pub(crate) fn write(&self, batch: &mut Batch) {
        for range in self.swept.ranges.iter() {
            batch.delete_range(Column::Current, &range.start, &range.end);
        }
        for key in &self.swept.keys {
            batch.delete(Column::Current, key);
        }
    }
}

impl SweptSizes {
    /// Returns the sweep's segments of the history index. Their last rows are added to `rows`.
    pub(super) fn take_segments(&mut self, rows: &mut Batch) -> Vec<HistorySegment> {
        self.end_segment(rows);
        std::mem::take(&mut self.segments)
    }

    fn add_history(&mut self, key: &[u8], size: Size, at: Revision, rows: &mut Batch) {
        self.unindexed.push((key.to_vec(), size, at));
        self.unindexed_bytes += key.len() + size_of::<(Vec<u8>, Size, Revision)>();
        if self.unindexed_bytes >= SEGMENT_BYTES {
            self.end_segment(rows);
        }
    }

    fn end_segment(&mut self, rows: &mut Batch) {
        let Some(&(_, _, id)) = self.unindexed.first() else {
            return;
        };
        self.unindexed.sort_by(|one, other| one.0.cmp(&other.0));
        let mut segment = SegmentBuilder::new(id);
        for (key, size, _) in self.unindexed.drain(..) {
            segment.add(&key, size, rows);
        }
        self.unindexed_bytes = 0;
        self.segments.push(segment.finish(rows));
    }
}

/// Writes the rows of one deletion in a sweep.
///
/// Each kind of row has its own batch, because the memtable inserts ascending keys fastest.
pub(super) struct SweepBuilder {
    /// The rows of `Log`, and the `Deleted` rows that are indexed by revision. They are written
    /// first, because [`erase_after`] uses them to find the other rows.
    by_revision: Batch,
    by_key: Batch,
    superseded: Batch,
    scratch: Vec<u8>,
    sizes: SweptSizes,
    engine: Arc<Engine>,
    written: WriteBehind,
}

impl SweepBuilder {
    /// `sizes` are those of the sweep's earlier deletions.
    pub(super) fn new(engine: &Arc<Engine>, sizes: SweptSizes) -> SweepBuilder {
        SweepBuilder {
            engine: Arc::clone(engine),
            written: WriteBehind::new(engine),
            by_revision: Batch::new(),
            by_key: Batch::new(),
            superseded: Batch::new(),
            scratch: Vec::new(),
            sizes,
        }
    }

    /// Deletes a key that has no staged changes.
    pub(crate) fn delete(
        &mut self,
        counts: &Counts,
        key: &Bytes,
        state: &KeyState,
        size: Size,
        at: Revision,
    ) -> Result<(), StorageError> {
        let prev = state.stored().map(Bytes::as_ref);
        let (row, predecessor) = (&mut self.scratch, state.predecessor(at.main));
        row.clear();
        log_row::encode(row, Kv::Tombstone(key, at.main), predecessor, prev);
        self.by_revision.put(Column::Log, &at.to_bytes(), row);
        let by_revision = keys::deleted_by_revision(at.main, at.sub);
        self.by_revision.put(Column::Deleted, &by_revision, key);
        let by_key = keys::deleted_by_key(key);
        self.by_key.put(Column::Deleted, &by_key, &at.to_bytes());
        if let Some(put_at) = state.large_value_at() {
            let row_key = keys::superseded_value(at.main, at.sub);
            self.superseded
                .put(Column::Deleted, &row_key, &put_at.to_bytes());
        }
        self.sizes.growth.add(counts, key, Size::ZERO - size);
        self.sizes.log_bytes += row.len();
        let history = size + Size::one(key.len());
        self.sizes.add_history(key, history, at, &mut self.by_key);
        if self.by_revision.byte_size() >= SLICE_BYTES {
            for batch in self.take_batches() {
                self.written.write(batch)?;
                // A crash keeps only flushed rows.
                fail::fail_point!("sweep_after_batch", |_| {
                    self.written.finish()?;
                    self.engine.flush()?;
                    std::process::abort()
                });
            }
        }
        Ok(())
    }

    /// Returns once all rows are written. The last ones are written by the caller's thread, so a
    /// small deletion starts no thread.
    pub(super) fn finish(mut self) -> Result<SweptSizes, StorageError> {
        self.written.finish()?;
        for batch in self.take_batches() {
            self.engine.write(batch)?;
        }
        Ok(self.sizes)
    }

    fn take_batches(&mut self) -> [Batch; 3] {
        let batches = [
            &mut self.by_revision,
            &mut self.by_key,
            &mut self.superseded,
        ];
        batches.map(std::mem::take)
    }
}

/// Removes the rows above `revision`, which a command has written before its commit. They exist
/// after a failed command, after a crash during a command, and in a raft snapshot that was taken
/// during one. `write` applies a batch to `generation`.
pub(super) fn erase_after(
    generation: &Generation,
    revision: i64,
    write: impl Fn(Batch) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut rows = generation.rows(Column::Log, Bounds::default());
    rows.seek(&keys::log(revision + 1, 0));
    if rows.row()?.is_none() {
        return Ok(());
    }
    let mut batch = Batch::new();
    while let Some((row_key, row)) = rows.row()? {
        if record::is_stub(LogRow::parse(Revision::from_log_key(row_key)?, row)?.stored) {
            batch.delete(Column::Values, row_key);
        }
        rows.step();
    }
    let first_deletion = keys::deleted_by_revision(revision + 1, 0);
    let deletions = Bounds::until(keys::SUPERSEDED_VALUES);
    let mut rows = generation.rows(Column::Deleted, deletions);
    rows.seek(&first_deletion);
    while let Some((row_key, user_key)) = rows.row()? {
        let (main, sub) = keys::parse_deleted_by_revision(row_key)?;
        let by_key = keys::deleted_by_key(user_key);
        let at = Revision::new(main, sub).to_bytes();
        // An interrupted earlier attempt may have erased the row.
        let found = generation.columns().get(Column::Deleted, &by_key)?;
        if found.is_some_and(|found| *found == at) {
            batch.delete(Column::Deleted, &by_key);
        }
        if batch.byte_size() >= SLICE_BYTES {
            write(std::mem::take(&mut batch))?;
        }
        rows.step();
    }
    // Erase the rows indexed by revision last, because a retry needs them to find the other rows.
    let end = keys::log(i64::MAX, u32::MAX);
    batch.delete_range(Column::Deleted, &first_deletion, keys::SUPERSEDED_VALUES);
    let (first_value, last_value) = (
        keys::superseded_value(revision + 1, 0),
        keys::superseded_value(i64::MAX, u32::MAX),
    );
    batch.delete_range(Column::Deleted, &first_value, &last_value);
    batch.delete_range(Column::Log, &keys::log(revision + 1, 0), &end);
    segment::delete(&mut batch, revision + 1..i64::MAX);
    write(batch)
}
