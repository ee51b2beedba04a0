//! Everything that was staged since the last commit. This includes *sweeps*: the parts of very
//! large deletions whose rows are written to RocksDB ahead of the commit.
//!
//! Other changes reach RocksDB only at the commit. Until then, later commands look up changed keys
//! here. If several commands in one batch change the same key, only its final state is written to
//! `Current`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::key_state::KeyState;
use super::sweep::{ChangedKeys, Sweep, SweptSizes};
use crate::state::mvcc::indexes::counts::CountIndex;
use crate::state::mvcc::indexes::history_sizes::{HistoryIndex, WriteRows};
use crate::state::mvcc::indexes::key_cache::KeyCache;
use crate::state::mvcc::indexes::size::{Size, SizeChange};
use crate::state::mvcc::reading::event::{Event, RevisionEvents};
use crate::state::mvcc::reading::values::Values;
use crate::state::mvcc::revision::Revision;
use crate::state::storage::{Batch, Column, Generation, MetaRows, StorageError, keys};

#[derive(Default)]
pub(crate) struct Pending {
    /// The latest state of each changed key. Keys that a sweep deletes are not included.
    keys: BTreeMap<Bytes, KeyState>,
    /// For each change of the running command, in order: the key and its previous entry in `keys`.
    undo: Vec<(Bytes, Option<KeyState>)>,
    /// New rows of `Log`, in order.
    log: Vec<StagedRow>,
    /// New rows of `Values`, in order.
    values: Vec<(Revision, Bytes)>,
    /// For each replaced large value: the revision that replaced it, and the revision that put it.
    superseded: Vec<(Revision, Revision)>,
    /// At most one for each command.
    sweeps: Vec<Sweep>,
    /// The events of each finished command that changed a key.
    revisions: Vec<RevisionEvents>,
    /// Ranges of `Meta` that are deleted before the rows in `meta` are written.
    deleted_meta: Vec<(Vec<u8>, Vec<u8>)>,
    meta: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
    /// Set if a command was rolled back, but the rows that its sweep had written could not be
    /// erased. The commit must then fail.
    pub(super) failed_roll_back: Option<StorageError>,
}

/// A new row of `Log`, with the size of its key-value pair before and after the change.
pub(super) struct StagedRow {
    pub(crate) at: Revision,
    /// `None` if the row is already in RocksDB.
    pub(crate) row: Option<Bytes>,
    pub(crate) row_bytes: usize,
    pub(crate) key: Bytes,
    pub(crate) before: Size,
    pub(crate) after: Size,
}

/// Marks the start of a command, so that the command can be rolled back.
pub(super) struct Mark {
    log: usize,
    values: usize,
    superseded: usize,
    sweeps: usize,
    bytes: usize,
}

impl Pending {
    pub(crate) fn is_empty(&self) -> bool {
        self.revisions.is_empty() && self.meta.is_empty() && self.deleted_meta.is_empty()
    }

    /// The approximate size of the batch.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn new_revisions(&self) -> i64 {
        self.revisions.len() as i64
    }

    pub(crate) fn keys(&self) -> &BTreeMap<Bytes, KeyState> {
        &self.keys
    }

    pub(super) fn state_of(&self, key: &[u8]) -> Option<&KeyState> {
        // A range deletion visits keys in ascending order, so `key` is usually above all staged
        // keys. One comparison then saves the look-up.
        let (highest, _) = self.keys.last_key_value()?;
        (key <= &highest[..]).then(|| self.keys.get(key))?
    }

    pub(super) fn has_sweeps(&self) -> bool {
        !self.sweeps.is_empty()
    }

    /// If a sweep deletes this committed key, returns the key at which a scan should resume.
    pub(super) fn swept_until(&self, key: &[u8]) -> Option<Bytes> {
        self.sweeps.iter().find_map(|sweep| sweep.end_after(key))
    }

    /// The approximate size of the changes since `mark`.
    pub(super) fn bytes_since(&self, mark: &Mark) -> usize {
        self.bytes - mark.bytes
    }

    /// Staged and committed large values.
    pub(crate) fn values<'a>(&'a self, generation: &'a Generation) -> Values<'a> {
        Values {
            columns: generation.columns(),
            staged: &self.values,
        }
    }

    /// Adds a log row and the resulting state of its key.
    pub(super) fn add_change(&mut self, staged: StagedRow, state: KeyState) {
        debug_assert!(
            self.log.last().is_none_or(|last| last.at < staged.at),
            "log rows are staged in the order of their revisions"
        );
        let key = staged.key.clone();
        // The batch has the record twice: in `Log` and in `Current`.
        self.bytes += 2 * (staged.row_bytes + key.len());
        self.log.push(staged);
        let replaced = self.keys.insert(key.clone(), state);
        self.undo.push((key, replaced));
    }

    pub(super) fn add_large_value(&mut self, at: Revision, record: Bytes) {
        debug_assert!(
            self.values.last().is_none_or(|(last, _)| *last < at),
            "large values are staged in the order of their revisions"
        );
        self.bytes += record.len();
        self.values.push((at, record));
    }

    pub(super) fn supersede_large_value(&mut self, by: Revision, put_at: Revision) {
        // A compaction to `by` removes the value, so nothing newer may refer to it.
        debug_assert!(put_at < by, "a value is replaced after it was put");
        self.superseded.push((by, put_at));
    }

    /// The sweep of the command that began at `mark`. It is created if necessary.
    pub(super) fn sweep_since(&mut self, mark: &Mark) -> &mut Sweep {
        self.sweeps.resize_with(mark.sweeps + 1, Sweep::default);
        &mut self.sweeps[mark.sweeps]
    }

    /// Takes the sizes out of that sweep, so that another deletion can add to them.
    pub(super) fn take_swept_sizes(&mut self, mark: &Mark) -> SweptSizes {
        match self.sweeps.get_mut(mark.sweeps) {
            Some(sweep) => std::mem::take(&mut sweep.sizes),
            None => SweptSizes::default(),
        }
    }

    pub(super) fn mark(&self) -> Mark {
        debug_assert!(self.undo.is_empty(), "one command runs at a time");
        Mark {
            log: self.log.len(),
            values: self.values.len(),
            superseded: self.superseded.len(),
            sweeps: self.sweeps.len(),
            bytes: self.bytes,
        }
    }

    /// Ends a successful command: the changes since `mark` become one revision. `events` is `None`
    /// if there were too many to keep.
    pub(super) fn end_revision(&mut self, mark: &Mark, revision: i64, events: Option<Vec<Event>>) {
        debug_assert!(
            self.revisions
                .last()
                .is_none_or(|last| last.revision + 1 == revision),
            "revisions have no gaps"
        );
        let keys = self.undo.drain(..).map(|(key, _)| key);
        let mut in_log = None;
        if let Some(events) = &events {
            let changes = self.log.len() - mark.log;
            debug_assert_eq!(events.len(), changes, "each change has one event");
        } else {
            let changed = in_log.insert(ChangedKeys::of(keys.collect()));
            if let Some(sweep) = self.sweeps.get(mark.sweeps) {
                changed.add_sweep(sweep);
            }
        }
        self.revisions.push(RevisionEvents {
            revision,
            events: events.unwrap_or_default(),
            in_log,
        });
    }

    /// Discards the changes since `mark`.
    pub(super) fn roll_back(&mut self, mark: &Mark) {
        while let Some((key, replaced)) = self.undo.pop() {
            match replaced {
                Some(state) => self.keys.insert(key, state),
                None => self.keys.remove(&key),
            };
        }
        self.log.truncate(mark.log);
        self.values.truncate(mark.values);
        self.superseded.truncate(mark.superseded);
        self.sweeps.truncate(mark.sweeps);
        self.bytes = mark.bytes;
    }

    /// Builds a batch of all staged rows. Within each column, rows are added in key order, because
    /// the memtable inserts sorted keys fastest.
    pub(super) fn to_batch(&self) -> Batch {
        assert!(
            self.undo.is_empty(),
            "a command is committed whole or not at all"
        );
        let copied_bytes = self.keys.iter().map(|(key, state)| {
            key.len() + state.stored().map_or(0, Bytes::len) + 2 * keys::REVISION_LEN
        });
        // Reserve a little extra room for the revision and the applied index.
        let operations = self.log.len() + self.keys.len() + 2;
        let mut batch = Batch::with_capacity(operations, copied_bytes.sum::<usize>() + 32);
        for StagedRow { at, row, .. } in &self.log {
            if let Some(row) = row {
                batch.put_shared(Column::Log, &at.to_bytes(), row.clone());
            }
        }
        for (at, record) in &self.values {
            batch.put_shared(Column::Values, &at.to_bytes(), record.clone());
        }
        for (by, put_at) in &self.superseded {
            let row_key = keys::superseded_value(by.main, by.sub);
            batch.put(Column::Deleted, &row_key, &put_at.to_bytes());
        }
        if let Some(RevisionEvents { revision, .. }) = self.revisions.last() {
            batch.put(Column::Current, keys::REVISION, &revision.to_be_bytes());
        }
        // Sweeps come first, because a later command may have put a swept key again.
        for sweep in &self.sweeps {
            sweep.write(&mut batch);
        }
        for (key, state) in &self.keys {
            state.write_by_key(key, &mut batch);
        }
        for (key, state) in &self.keys {
            state.write_by_revision(key, &mut batch);
        }
        for (from, to) in &self.deleted_meta {
            batch.delete_range(Column::Meta, from, to);
        }
        for (key, value) in &self.meta {
            match value {
                Some(value) => batch.put(Column::Meta, key, value),
                None => batch.delete(Column::Meta, key),
            }
        }
        batch
    }

    /// Prepares the cache for the commit of `revision`.
    pub(super) fn update_cache(&self, cache: &KeyCache, revision: i64) {
        if self.has_sweeps() {
            cache.invalidate(revision);
        }
        for (key, state) in &self.keys {
            match state.last_put() {
                Some(put) if state.growth() > 0 => cache.create(key, revision, put),
                Some(put) => cache.update(key, revision, put),
                None => cache.delete(key, revision),
            }
        }
    }

    /// Whether any key is created or deleted.
    pub(super) fn changes_counts(&self) -> bool {
        self.has_sweeps() || self.keys.values().any(|state| state.growth() != 0)
    }

    /// # Panics
    /// If a count becomes negative. The next start then counts all keys again.
    pub(super) fn update_indexes(
        &mut self,
        counts: &mut CountIndex,
        history: &mut HistoryIndex,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        let mut is_sound = true;
        for staged in &self.log {
            let change = SizeChange {
                at: staged.at,
                key: &staged.key,
                before: staged.before,
                after: staged.after,
                row_bytes: staged.row_bytes,
            };
            is_sound &= counts.add(change);
            history.add(change, write)?;
        }
        for Sweep { sizes, .. } in &mut self.sweeps {
            is_sound &= counts.add_sweep(&sizes.growth, sizes.log_bytes);
            let mut rows = Batch::new();
            let segments = sizes.take_segments(&mut rows);
            write(rows)?;
            for segment in segments {
                history.add_segment(segment);
            }
        }
        assert!(is_sound, "every deleted key was counted");
        Ok(())
    }

    pub(super) fn into_events(self) -> Vec<RevisionEvents> {
        self.revisions
    }
}

impl MetaRows for Pending {
    fn put_meta(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += key.len() + value.len();
        self.meta.insert(key.to_vec(), Some(value.to_vec()));
    }

    fn delete_meta(&mut self, key: &[u8]) {
        self.bytes += key.len();
        self.meta.insert(key.to_vec(), None);
    }

    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]) {
        self.meta.retain(|key, _| &key[..] < from || to <= &key[..]);
        self.bytes += from.len() + to.len();
        self.deleted_meta.push((from.to_vec(), to.to_vec()));
    }
}
