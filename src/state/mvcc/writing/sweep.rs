//! Deletes very many keys in bounded memory.
//!
//! A command is committed as one batch, and several copies of that batch are in memory at once. To
//! limit memory use, a command's deletions after the first [`SWEEP_AFTER`] changes form a *sweep*.
//! The sweep's `Log` and `Deleted` rows are written in slices before the commit. The commit then
//! deletes the rows of `Current`, with one range deletion if possible. Watchers read the
//! command's events from `Log`.
//!
//! Rows above the store's revision are uncommitted and ignored. A key in both `Current` and
//! `Deleted` is live. Uncommitted rows are erased if the command fails, or at the next start after
//! a crash.
//!
//! Invariant: every committed key in a [`Sweep`] counts as deleted. The exception is a key that has
//! a staged state in [`Pending`](super::pending::Pending); that state takes precedence.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::key_state::KeyState;
use crate::state::mvcc::indexes::counts::{BlockGrowth, Counts};
use crate::state::mvcc::indexes::history_sizes::segment::{self, HistorySegment, SegmentBuilder};
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{self, Kv};
use crate::state::mvcc::rows::record;
use crate::state::storage::{
    Batch, Bounds, Column, Engine, Generation, StorageError, WriteBehind, keys,
};

/// The number of changes that a command stages in memory before it starts a sweep: about 10 MB.
pub(crate) const SWEEP_AFTER: usize = if cfg!(test) { 3 } else { 16 << 10 };

/// A sweep writes its rows in slices of this size.
const SLICE_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };

/// Rows of `Current` that the next commit deletes.
pub(crate) struct Sweep {
    swept: Arc<SweptKeys>,
    pub(crate) growth: BlockGrowth,
    pub(crate) history: HistorySegment,
    pub(crate) log_bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SweptKeys {
    /// All committed keys in `first..=last`.
    Range { first: Bytes, last: Bytes },
    /// Individual keys. Used when a range would also cover keys that must not be deleted.
    Set(BTreeSet<Bytes>),
}

/// The keys that a command has changed, recorded if the command used a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKeys {
    parts: Vec<Arc<SweptKeys>>,
}

impl ChangedKeys {
    /// `others` are the keys that the command changed outside its sweeps.
    pub(in crate::state::mvcc) fn new(sweeps: &[Sweep], others: BTreeSet<Bytes>) -> ChangedKeys {
        let swept = sweeps.iter().map(|sweep| Arc::clone(&sweep.swept));
        ChangedKeys {
            parts: swept.chain([Arc::new(SweptKeys::Set(others))]).collect(),
        }
    }

    /// Whether a key of `range` was changed. The result is also true if `range` overlaps a swept
    /// range but contained none of the deleted keys.
    pub fn overlaps(&self, range: &KeyRange<'_>) -> bool {
        self.parts.iter().any(|part| match &**part {
            SweptKeys::Range { first, last } => {
                range.start <= &last[..] && range.contains(range.start.max(&first[..]))
            }
            SweptKeys::Set(keys) => {
                let from_start = (Bound::Included(range.start), Bound::Unbounded);
                let next = keys.range::<[u8], _>(from_start).next();
                next.is_some_and(|key| range.contains(key))
            }
        })
    }
}

impl Sweep {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &*self.swept {
            SweptKeys::Range { first, last } => first <= key && key <= &last[..],
            SweptKeys::Set(keys) => keys.contains(key),
        }
    }

    /// Given a `key` that this sweep deletes, returns the key at which a scan should resume.
    pub(super) fn end_after(&self, key: &[u8]) -> Vec<u8> {
        match &*self.swept {
            SweptKeys::Range { last, .. } => keys::successor(last),
            SweptKeys::Set(_) => keys::successor(key),
        }
    }

    pub(crate) fn write(&self, batch: &mut Batch) {
        match &*self.swept {
            SweptKeys::Range { first, last } => {
                batch.delete_range(Column::Current, first, &keys::successor(last));
            }
            SweptKeys::Set(keys) => {
                for key in keys {
                    batch.delete(Column::Current, key);
                }
            }
        }
    }
}

/// Writes the rows of a sweep.
///
/// Each kind of row has its own batch, because the memtable inserts ascending keys fastest.
pub(super) struct SweepBuilder {
    /// The rows of `Log`, and the `Deleted` rows that are indexed by revision. They are written
    /// first, because [`erase_after`] uses them to find the other rows.
    by_revision: Batch,
    by_key: Batch,
    superseded: Batch,
    scratch: Vec<u8>,
    /// Builds the sweep's segment of the history index, and adds its pages to the `by_key` batch.
    /// `None` before the first deletion.
    history: Option<SegmentBuilder>,
    growth: BlockGrowth,
    log_bytes: usize,
    written: WriteBehind,
}

impl SweepBuilder {
    pub(crate) fn new(engine: &Arc<Engine>) -> SweepBuilder {
        SweepBuilder {
            written: WriteBehind::new(engine),
            by_revision: Batch::new(),
            by_key: Batch::new(),
            superseded: Batch::new(),
            scratch: Vec::new(),
            history: None,
            growth: BlockGrowth::default(),
            log_bytes: 0,
        }
    }

    /// Deletes a key that has no staged changes. Keys must ascend.
    pub(crate) fn delete(
        &mut self,
        counts: &Counts,
        key: &Bytes,
        state: &KeyState,
        size: Size,
        at: Revision,
    ) -> Result<(), StorageError> {
        let tombstone = record::tombstone(key.clone(), at.main);
        let prev = state.stored().map(Bytes::as_ref);
        let (row, predecessor) = (&mut self.scratch, state.predecessor(at.main));
        row.clear();
        log_row::encode(row, Kv::Message(&tombstone), predecessor, prev);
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
        self.growth.add(counts, key, Size::ZERO - size);
        let history = self.history.get_or_insert_with(|| SegmentBuilder::new(at));
        history.add(key, size + Size::one(key.len()), &mut self.by_key);
        self.log_bytes += row.len();
        if self.by_revision.byte_size() >= SLICE_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), StorageError> {
        for batch in [
            &mut self.by_revision,
            &mut self.by_key,
            &mut self.superseded,
        ] {
            self.written.write(std::mem::take(batch))?;
        }
        Ok(())
    }

    /// Waits until all rows are written. Returns `None` if no key was deleted.
    pub(crate) fn finish(mut self, swept: SweptKeys) -> Result<Option<Sweep>, StorageError> {
        let history = self.history.take().map(|it| it.finish(&mut self.by_key));
        self.write()?;
        self.written.finish()?;
        Ok(history.map(|history| Sweep {
            history,
            swept: Arc::new(swept),
            growth: self.growth,
            log_bytes: self.log_bytes,
        }))
    }
}

/// Removes the rows above `revision`, which belong to a sweep that was not committed. They exist
/// after a failed command, after a crash during a sweep, and in a raft snapshot that was taken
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
    let first_deletion = keys::deleted_by_revision(revision + 1, 0);
    let deletions = Bounds::until(keys::SUPERSEDED_VALUES);
    let mut rows = generation.rows(Column::Deleted, deletions);
    rows.seek(&first_deletion);
    let mut batch = Batch::new();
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
