//! Deletions of very many keys, in little memory.
//!
//! A command is one batch, and a batch lies in memory several times over. So when
//! a command has deleted [`SWEEP_AFTER`] keys, what it deletes further is *swept*:
//! the rows of `Log` and `Deleted` are written at once, in slices, ahead of the
//! commit; the rows of `Current` go in the commit's own batch, a whole stretch by
//! one deletion; and the watchers of these keys read the revision from the log.
//!
//! Rows above the store's revision are nobody's: every reader stops there, and
//! takes a key that is live and marked as deleted for live. If the command is
//! given up they are erased, and after a crash the next start does that.
//!
//! Invariant: the stored keys that a [`Sweep`] contains are all deleted, but for
//! those that the overlay knows more of.

use super::counts::{BlockGrowth, Counts};
use super::key_state::KeyState;
use super::log_row::{self, Kv};
use super::range::KeyRange;
use super::record;
use super::revision::Revision;
use crate::storage::{Batch, Bounds, Column, Engine, Generation, StorageError, WriteBehind, keys};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// Keys that a command deletes in memory: some 10 MB.
pub(super) const SWEEP_AFTER: usize = if cfg!(test) { 3 } else { 16 << 10 };

/// What is written at a time.
const SLICE_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };

/// Rows of `Current` that go with the next commit.
pub(super) struct Sweep {
    swept: Arc<SweptKeys>,
    pub(super) growth: BlockGrowth,
    pub(super) log_bytes: usize,
}

/// Which keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SweptKeys {
    /// All that are stored from the first to the last.
    Range { first: Bytes, last: Bytes },
    /// These, with others between them.
    Set(BTreeSet<Bytes>),
}

/// The keys that a revision with sweeps has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKeys {
    parts: Vec<Arc<SweptKeys>>,
}

impl ChangedKeys {
    /// `others` are the keys that the command changed outside its sweeps.
    pub(super) fn new(sweeps: &[Sweep], others: BTreeSet<Bytes>) -> ChangedKeys {
        let swept = sweeps.iter().map(|sweep| Arc::clone(&sweep.swept));
        ChangedKeys {
            parts: swept.chain([Arc::new(SweptKeys::Set(others))]).collect(),
        }
    }

    /// True if a key of `range` was changed. Also true for a range without keys inside
    /// a stretch that was deleted as a whole.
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
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match &*self.swept {
            SweptKeys::Range { first, last } => first <= key && key <= &last[..],
            SweptKeys::Set(keys) => keys.contains(key),
        }
    }

    /// Where a search that has met `key` goes on: what lies between is swept.
    pub(super) fn end_after(&self, key: &[u8]) -> Vec<u8> {
        match &*self.swept {
            SweptKeys::Range { last, .. } => keys::successor(last),
            SweptKeys::Set(_) => keys::successor(key),
        }
    }

    /// Before the rows of the overlay, some of which may put keys back.
    pub(super) fn write(&self, batch: &mut Batch) {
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

/// A sweep under way.
///
/// Rows of one kind follow one another in the order of their keys, and are written
/// together: then RocksDB's memtable finds the place of each next to the last.
pub(super) struct SweepBuilder {
    /// Rows of `Log`, and those of `Deleted` by revision, which lead to the others.
    by_revision: Batch,
    by_key: Batch,
    superseded: Batch,
    scratch: Vec<u8>,
    growth: BlockGrowth,
    log_bytes: usize,
    written: WriteBehind,
}

impl SweepBuilder {
    pub(super) fn new(engine: &Arc<Engine>) -> SweepBuilder {
        SweepBuilder {
            written: WriteBehind::new(engine),
            by_revision: Batch::new(),
            by_key: Batch::new(),
            superseded: Batch::new(),
            scratch: Vec::new(),
            growth: BlockGrowth::default(),
            log_bytes: 0,
        }
    }

    /// Deletes a key that the overlay does not know. Keys come in order.
    pub(super) fn delete(
        &mut self,
        counts: &Counts,
        key: &Bytes,
        state: &KeyState,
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
        self.growth.add(counts, key, -1);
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

    /// `swept` are the keys it went through. None when it has deleted none: the
    /// overlay knew them all, or they were gone.
    pub(super) fn finish(mut self, swept: SweptKeys) -> Result<Option<Sweep>, StorageError> {
        self.write()?;
        self.written.finish()?;
        Ok((self.log_bytes > 0).then_some(Sweep {
            swept: Arc::new(swept),
            growth: self.growth,
            log_bytes: self.log_bytes,
        }))
    }
}

/// Removes the rows above `revision`: of a sweep whose command was given up, or which a
/// crash or a copy of the state interrupted. `write` applies a batch to `generation`.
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
        // None, when an earlier attempt to erase them was cut off.
        if generation
            .get_pinned(Column::Deleted, &by_key)?
            .is_some_and(|found| *found == at)
        {
            batch.delete(Column::Deleted, &by_key);
        }
        if batch.byte_size() >= SLICE_BYTES {
            write(std::mem::take(&mut batch))?;
        }
        rows.step();
    }
    // Last, since they lead to the others.
    let end = keys::log(i64::MAX, u32::MAX);
    batch.delete_range(Column::Deleted, &first_deletion, keys::SUPERSEDED_VALUES);
    let (first_value, last_value) = (
        keys::superseded_value(revision + 1, 0),
        keys::superseded_value(i64::MAX, u32::MAX),
    );
    batch.delete_range(Column::Deleted, &first_value, &last_value);
    batch.delete_range(Column::Log, &keys::log(revision + 1, 0), &end);
    write(batch)
}
