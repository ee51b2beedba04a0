//! Commits the changes of many commands as one batch and publishes them to readers. Until that
//! commit, the changes are *staged*: later commands see them, but readers do not.

use std::sync::Arc;

use super::pending::Pending;
use super::quotas::{self, QuotaError, Quotas};
use super::staged::Staged;
use super::sweep;
use crate::proto::space::Quota;
use crate::state::log_id::LogId;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::compaction::Compaction;
use crate::state::mvcc::indexes::counts::CountIndex;
use crate::state::mvcc::indexes::history_sizes::{HistoryIndex, WriteRows};
use crate::state::mvcc::indexes::key_cache::KeyCache;
use crate::state::mvcc::reading::event::RevisionEvents;
use crate::state::mvcc::rows::meta;
use crate::state::mvcc::rows::record::current_row;
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::storage::{
    Batch, Column, Engine, Generation, MetaRows, NextState, StorageError, keys,
};

/// The only writer of a store, owned by the apply thread. Its staged changes become visible
/// atomically, and also become durable atomically.
///
/// The applied entry, the revision and the compacted revision never go back, and the compacted
/// revision is never above the revision.
pub struct Writer {
    shared: Arc<Shared>,
    /// A copy of the state that was last published.
    committed: Committed,
    applied: LogId,
    counts: CountIndex,
    history: HistoryIndex,
    /// The quotas and their usage, including the effects of staged commands.
    quotas: Quotas,
    compaction: Compaction,
    /// The compacted revision, including a compaction that is staged but not yet committed.
    compacted_revision: i64,
    pending: Pending,
}

impl Writer {
    /// Loads the key space, and uses `write` to erase the uncommitted rows of a very large deletion
    /// (see `sweep`) and to update the history index. If `write` is `None`, both repairs are
    /// skipped, and the store must not be written to.
    pub(in crate::state::mvcc) fn open(
        generation: Arc<Generation>,
        engine: Arc<Engine>,
        write: Option<WriteRows<'_>>,
    ) -> Result<Writer, StorageError> {
        // Read this first, so that a snapshot that still has this number has no later revision.
        let sequence = generation.latest_sequence();
        let revision = current_row::read_revision(generation.columns())?;
        let compaction = Compaction::open(&generation)?;
        let compacted_revision = compaction.scheduled_revision;
        let counts = CountIndex::open(&generation, revision, compacted_revision)?;
        let mut history = HistoryIndex::load(generation.columns())?;
        if let Some(write) = write {
            sweep::erase_after(&generation, revision, write)?;
            history.replay(generation.columns(), revision, compacted_revision, write)?;
        }
        let quotas = Quotas::open(&generation, counts.counts())?;
        let applied = meta::applied_in(&*generation)?;
        let committed = Committed {
            generation,
            revision,
            sequence,
            compacted_revision,
            counts: counts.counts().clone(),
            history: history.sizes(),
            quotas: quotas.clone(),
            key_cache: Arc::new(KeyCache::new(engine.key_cache_bytes())),
        };
        let shared = Arc::new(Shared::new(engine, committed.clone()));
        shared.set_finished_revision(compaction.finished_revision);
        Ok(Writer {
            shared,
            committed,
            applied,
            counts,
            history,
            quotas,
            compaction,
            compacted_revision,
            pending: Pending::default(),
        })
    }

    /// Loads the key space of `next`, the state that is being installed. If that succeeds, switches
    /// the engine and the readers to the new state. There must be no staged changes.
    ///
    /// Running reads finish on the old state. The two states agree on every revision
    /// that both have.
    pub(crate) fn switch(&mut self, next: NextState) -> Result<(), StorageError> {
        assert!(self.is_clean(), "a switch must follow a commit");
        let (shared, engine) = (self.shared(), &self.shared.engine);
        let write = |batch| engine.write_next(&next, batch);
        let generation = Arc::clone(next.generation());
        let loaded = Writer::open(generation, Arc::clone(engine), Some(&write))?;
        let (theirs, ours) = (loaded.revision(), self.revision());
        if theirs < ours || loaded.applied < self.applied {
            let problem = format!(
                "the snapshot ends at revision {theirs} and {}, before this member's revision \
                 {ours} and {}",
                loaded.applied, self.applied
            );
            return Err(StorageError::corrupt(
                Column::Current,
                keys::REVISION,
                problem,
            ));
        }
        shared.raise_removed_revision(loaded.compacted_revision);
        engine.switch(next)?;
        shared.publish(loaded.committed.clone());
        shared.set_finished_revision(loaded.compaction.finished_revision);
        // Free the old cache now. Otherwise a view of the old state would keep it in memory.
        self.committed.key_cache.close();
        *self = Writer { shared, ..loaded };
        Ok(())
    }

    pub(in crate::state::mvcc) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// The store's revision, including staged commands.
    pub fn revision(&self) -> i64 {
        self.committed.revision + self.pending.new_revisions()
    }

    /// The compacted revision, including a staged compaction.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }

    /// The last raft entry of the last commit; zeros on a new store.
    pub fn last_applied(&self) -> LogId {
        self.applied
    }

    /// Starts a command.
    pub fn begin(&mut self) -> Staged<'_> {
        let compacted = self.compacted_revision;
        Staged::new(
            &self.shared,
            &self.committed,
            &mut self.pending,
            &mut self.quotas,
            compacted,
        )
    }

    /// The approximate size of the next commit.
    pub fn staged_bytes(&self) -> usize {
        self.pending.bytes()
    }

    /// True when nothing is staged.
    pub fn is_clean(&self) -> bool {
        self.pending.is_empty()
    }

    /// Raises the compacted revision. After the next commit, reads below it are refused and
    /// [`Writer::compaction_step`] has rows to remove. There must be no staged changes.
    pub fn compact(&mut self, revision: i64) -> Result<(), ReadError> {
        assert!(self.is_clean(), "a compaction must follow a commit");
        if revision <= self.compacted_revision {
            return Err(ReadError::Compacted);
        }
        if revision > self.revision() {
            return Err(ReadError::FutureRevision);
        }
        self.compacted_revision = revision;
        self.put_meta(meta::COMPACT_SCHEDULED, &revision.to_be_bytes());
        Ok(())
    }

    /// Creates or replaces a quota. There must be no staged changes. The outer error is fatal.
    pub fn set_quota(&mut self, quota: &Quota) -> Result<Result<(), QuotaError>, StorageError> {
        assert!(self.is_clean(), "only committed keys can be measured");
        self.counts.update_bytes();
        let used = match self.quotas.used(&quota.prefix) {
            Some(used) => used,
            None => quotas::measure(quota, &self.committed.generation, self.counts.counts())?,
        };
        Ok(self.quotas.set(&mut self.pending, quota, used))
    }

    pub fn remove_quota(&mut self, prefix: &[u8]) -> Result<(), QuotaError> {
        self.quotas.remove(&mut self.pending, prefix)
    }

    /// Removes about `max_rows` compacted rows. Returns whether there is more to do.
    pub fn compaction_step(&mut self, max_rows: usize) -> Result<bool, StorageError> {
        let generation = &self.committed.generation;
        let has_more = self.compaction.step(&self.shared, generation, max_rows)?;
        self.publish_sequence();
        Ok(has_more)
    }

    /// Whether [`Writer::merge_step`] has work.
    pub fn can_merge(&self) -> bool {
        self.history.can_merge(self.committed.compacted_revision)
    }

    /// Merges segments of the history index, about `max_keys` keys in one call. Fewer segments make
    /// size queries faster.
    pub fn merge_step(&mut self, max_keys: usize) -> Result<(), StorageError> {
        let committed = &mut self.committed;
        let revisions = (committed.revision, committed.compacted_revision);
        let write = |batch| self.shared.engine.write(batch);
        let columns = committed.generation.columns();
        self.history
            .merge_step(max_keys, columns, revisions, &write)?;
        let history = self.history.sizes();
        if !Arc::ptr_eq(&history, &committed.history) {
            committed.history = history;
            self.shared.publish(committed.clone());
        }
        Ok(())
    }

    /// Saves the history index. Call this before a flush, so that a restart from the flushed state
    /// can load the index without replaying the log.
    pub fn prepare_flush(&mut self) -> Result<(), StorageError> {
        let write = |batch| self.shared.engine.write(batch);
        self.history
            .save_if_changed(self.committed.revision, &write)?;
        self.publish_sequence();
        Ok(())
    }

    /// Follows a write outside of a commit. Otherwise each view would read the revision from RocksDB
    /// until the next commit.
    fn publish_sequence(&self) {
        if self.shared.load().sequence != self.committed.generation.latest_sequence() {
            self.shared.publish(self.committed.clone());
        }
    }

    /// Like [`Writer::prepare_flush`], but also saves the count index, which can be large.
    pub fn prepare_close(&mut self) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        self.counts.save(&mut batch);
        self.shared.engine.write(batch)?;
        self.prepare_flush()
    }

    /// Writes everything staged, with the index and term of the last applied entry, and
    /// returns the new events. After an error the writer must not be used again.
    pub fn commit(&mut self, index: u64, term: u64) -> Result<Vec<RevisionEvents>, StorageError> {
        assert!(
            index >= self.applied.index,
            "the applied index never goes back"
        );
        if let Some(error) = self.pending.failed_roll_back.take() {
            return Err(error);
        }
        let revision = self.revision();
        debug_assert!(
            (self.committed.compacted_revision..=revision).contains(&self.compacted_revision),
            "the compacted revision never goes back, and never passes the revision"
        );
        let mut pending = std::mem::take(&mut self.pending);
        let mut batch = pending.to_batch();
        meta::put_applied(&mut batch, index, term);
        if self.counts.is_save_due(self.compacted_revision) {
            self.counts.save(&mut batch);
        }
        let lock = || self.shared.sweep_commit.write();
        let _sweep_commit = pending.has_sweeps().then(lock);
        // Update the cache first, because it must never be older than the engine.
        pending.update_cache(&self.committed.key_cache, revision);
        self.shared.engine.write(batch)?;

        self.applied = LogId { index, term };
        self.committed.revision = revision;
        let compacted = self.compacted_revision;
        let has_compacted = self.committed.compacted_revision != compacted;
        self.committed.compacted_revision = compacted;
        self.committed.quotas = self.quotas.clone();
        if pending.changes_counts() {
            // Publish the new revision before updating the counts, which takes a while. Meanwhile,
            // readers use the log to correct the old counts.
            self.shared.publish(self.committed.clone());
        }
        let write = |batch| self.shared.engine.write(batch);
        pending.update_indexes(&mut self.counts, &mut self.history, &write)?;
        self.history.advance(revision, &write)?;
        self.counts.advance(&self.committed.generation, revision)?;
        self.committed.counts = self.counts.counts().clone();
        self.committed.history = self.history.sizes();
        self.shared.publish(self.committed.clone());
        if has_compacted {
            self.history.compact(revision, compacted, &write)?;
            self.compaction.scheduled_revision = compacted;
        }
        let events = pending.into_events();
        debug_assert!(
            events.last().is_none_or(|last| last.revision == revision),
            "the last events have the published revision"
        );
        Ok(events)
    }
}

impl MetaRows for Writer {
    fn put_meta(&mut self, key: &[u8], value: &[u8]) {
        self.pending.put_meta(key, value);
    }

    fn delete_meta(&mut self, key: &[u8]) {
        self.pending.delete_meta(key);
    }

    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]) {
        self.pending.delete_meta_range(from, to);
    }
}
