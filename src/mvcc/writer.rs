//! The one that changes the key space: owned by the apply thread.

use super::CompactError;
use super::compaction::Compaction;
use super::counts::{CountIndex, Counts};
use super::events::RevisionEvents;
use super::known_keys::KnownKeys;
use super::meta;
use super::overlay::{KeyState, Overlay};
use super::revision::Revision;
use super::shared::{Published, Shared};
use super::staged::Staged;
use super::store::{Loaded, Store};
use super::sweep::{self, Sweep};
use super::values::WriterValues;
use crate::proto::mvccpb::KeyValue;
use crate::storage::{Batch, Column, Engine, Generation, MetaRows, NextState, StorageError, keys};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Collects the changes of many commands and commits them as one batch.
///
/// Invariants: there is one writer per store; `revision` is the committed
/// revision plus one per finished command that changed something; everything
/// staged becomes visible to readers, durable and undone together.
pub struct Writer {
    pub(super) shared: Arc<Shared>,
    /// The engine's present one: written to by nobody else.
    generation: Arc<Generation>,
    /// As of the last commit.
    committed_revision: i64,
    applied: (u64, u64),
    counts: CountIndex,
    known_keys: KnownKeys,
    pub(super) compaction: Compaction,

    // Staged since the last commit:
    pub(super) revision: i64,
    compacted_revision: i64,
    pub(super) overlay: Overlay,
    /// New rows of the log, in order.
    pub(super) log: Vec<(Revision, Bytes)>,
    /// New records with large values, in order.
    pub(super) values: Vec<(Revision, Bytes)>,
    /// Changes, in order, and the large value that each has superseded.
    pub(super) superseded: Vec<(Revision, Revision)>,
    pub(super) sweeps: Vec<Sweep>,
    pub(super) events: Vec<RevisionEvents>,
    /// From and to: deleted before the rows in `meta` are written.
    deleted_meta: Vec<(Vec<u8>, Vec<u8>)>,
    meta: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub(super) staged_bytes: usize,

    // Of the command that runs now:
    /// What the overlay held before, in the order of the changes.
    pub(super) undo: Vec<(Bytes, Option<KeyState>)>,
    /// Where a record is encoded before it is copied into its log row.
    pub(super) scratch: Vec<u8>,
    /// The key that it has read last: mostly the one that it changes next.
    last_read: RefCell<Option<(Vec<u8>, KeyState)>>,
}

/// How much a writer has staged.
pub(super) struct Lengths {
    log: usize,
    values: usize,
    superseded: usize,
    pub(super) sweeps: usize,
    staged_bytes: usize,
}

/// The tables of leases and of users write their rows into the batch of the command.
impl MetaRows for Writer {
    fn put_meta(&mut self, key: &[u8], value: &[u8]) {
        self.staged_bytes += key.len() + value.len();
        self.meta.insert(key.to_vec(), Some(value.to_vec()));
    }

    fn delete_meta(&mut self, key: &[u8]) {
        self.staged_bytes += key.len();
        self.meta.insert(key.to_vec(), None);
    }

    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]) {
        self.meta.retain(|key, _| &key[..] < from || to <= &key[..]);
        self.staged_bytes += from.len() + to.len();
        self.deleted_meta.push((from.to_vec(), to.to_vec()));
    }
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, loaded: Loaded) -> Writer {
        Writer {
            known_keys: KnownKeys::new(shared.engine.known_keys_bytes()),
            shared,
            generation: loaded.generation,
            committed_revision: loaded.revision,
            applied: loaded.applied,
            counts: loaded.counts,
            revision: loaded.revision,
            compacted_revision: loaded.compaction.scheduled_revision(),
            compaction: loaded.compaction,
            overlay: Overlay::new(),
            log: Vec::new(),
            values: Vec::new(),
            superseded: Vec::new(),
            sweeps: Vec::new(),
            events: Vec::new(),
            deleted_meta: Vec::new(),
            meta: BTreeMap::new(),
            staged_bytes: 0,
            undo: Vec::new(),
            scratch: Vec::new(),
            last_read: RefCell::default(),
        }
    }

    /// Loads the key space of `next` and, only if that succeeds, switches the engine and
    /// the readers to it. The writer must be clean.
    ///
    /// Readers that began before see the old state to their end. The two agree
    /// on every revision that both of them have.
    pub(crate) fn switch(&mut self, next: NextState) -> Result<(), StorageError> {
        assert!(self.is_clean(), "a commit comes before a switch");
        let loaded = Loaded::load(Arc::clone(next.generation()))?;
        if loaded.revision < self.committed_revision || loaded.applied < self.applied {
            let problem = format!(
                "the received state ends at {} and entry {:?}, the present one at {} and {:?}",
                loaded.revision, loaded.applied, self.committed_revision, self.applied
            );
            return Err(StorageError::corrupt(
                Column::Current,
                keys::REVISION,
                problem,
            ));
        }
        let write = |batch| self.engine().write_next(&next, batch);
        sweep::erase_after(&loaded.generation, loaded.revision, write)?;
        self.engine().switch(next)?;
        self.shared.publish(loaded.published());
        self.shared
            .set_finished_revision(loaded.compaction.finished_revision());
        *self = Writer::new(Arc::clone(&self.shared), loaded);
        Ok(())
    }

    /// The store's revision with everything staged.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compacted revision, also before it is committed.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }

    /// Index and term of the last commit; zeros on a new store.
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Starts a command.
    pub fn begin(&mut self) -> Staged<'_> {
        self.last_read.take();
        Staged::new(self)
    }

    /// About the size of the batch a commit would write now.
    pub fn staged_bytes(&self) -> usize {
        self.staged_bytes
    }

    /// True when nothing is staged: the engine holds all there is.
    pub fn is_clean(&self) -> bool {
        self.overlay.is_empty()
            && self.sweeps.is_empty()
            && self.meta.is_empty()
            && self.deleted_meta.is_empty()
            && self.log.is_empty()
    }

    /// Raises the compacted revision: with the next commit, reads below it are
    /// refused, and [`Writer::compaction_step`] has work. Needs a clean writer.
    pub fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        assert!(self.is_clean(), "a compaction needs a commit before");
        if revision <= self.compacted_revision {
            return Err(CompactError::Compacted);
        }
        if revision > self.revision {
            return Err(CompactError::FutureRevision);
        }
        self.compacted_revision = revision;
        self.put_meta(meta::COMPACT_SCHEDULED, &revision.to_be_bytes());
        Ok(())
    }

    /// Writes everything staged as one batch and shows it to readers; returns
    /// the events of the new revisions. After an error the writer must not be
    /// used any more.
    pub fn commit(
        &mut self,
        applied_index: u64,
        applied_term: u64,
    ) -> Result<Vec<RevisionEvents>, StorageError> {
        assert!(
            applied_index >= self.applied.0,
            "the applied index never goes back"
        );
        let log_bytes = self.log.iter().map(|(_, row)| row.len()).sum();
        let batch = self.batch(applied_index, applied_term);
        self.shared.engine.write(batch)?;
        self.applied = (applied_index, applied_term);
        self.meta.clear();
        self.superseded.clear();
        self.staged_bytes = 0;
        self.committed_revision = self.revision;
        // At once, although the counts are not: readers see the new state
        // already, and correct older counts by the log.
        self.publish();
        self.settle_keys(log_bytes)?;
        self.publish();
        self.compaction.schedule(self.compacted_revision);
        Ok(std::mem::take(&mut self.events))
    }

    fn publish(&self) {
        self.shared.publish(Published {
            generation: Arc::clone(&self.generation),
            revision: self.committed_revision,
            compacted_revision: self.compacted_revision,
            counts: self.counts.counts().clone(),
        });
    }

    /// Takes the staged rows that are long, and copies the others.
    fn batch(&mut self, applied_index: u64, applied_term: u64) -> Batch {
        let mut batch = Batch::new();
        for (revision, row) in self.log.drain(..) {
            batch.put_shared(Column::Log, &revision.to_bytes(), row);
        }
        for (revision, record) in self.values.drain(..) {
            batch.put_shared(Column::Values, &revision.to_bytes(), record);
        }
        for (by, value) in &self.superseded {
            let row_key = keys::superseded_value(by.main, by.sub);
            batch.put(Column::Deleted, &row_key, &value.to_bytes());
        }
        for sweep in &self.sweeps {
            sweep.write(&mut batch);
        }
        for (key, state) in &self.overlay {
            state.write(key, &mut batch);
        }
        if self.revision > self.committed_revision {
            batch.put(
                Column::Current,
                keys::REVISION,
                &self.revision.to_be_bytes(),
            );
        }
        for (from, to) in self.deleted_meta.drain(..) {
            batch.delete_range(Column::Meta, &from, &to);
        }
        for (key, value) in &self.meta {
            match value {
                Some(value) => batch.put(Column::Meta, key, value),
                None => batch.delete(Column::Meta, key),
            }
        }
        batch.put(
            Column::Meta,
            meta::APPLIED,
            &meta::encode_applied(applied_index, applied_term),
        );
        if self.counts.is_save_due(self.compacted_revision) {
            self.counts.save(&mut batch);
        }
        batch
    }

    /// Puts what was staged by key to the counts and to the known keys; the log has grown
    /// by `log_bytes`.
    fn settle_keys(&mut self, mut log_bytes: usize) -> Result<(), StorageError> {
        if !self.sweeps.is_empty() {
            self.known_keys.clear();
        }
        for (key, state) in std::mem::take(&mut self.overlay) {
            self.known_keys.note(&key, &state.latest);
            match state.growth() {
                0 => {}
                growth => self.counts.adjust(&key, growth),
            }
        }
        for sweep in self.sweeps.drain(..) {
            let (growth, swept_bytes) = sweep.into_growth();
            self.counts.grow(&growth);
            log_bytes += swept_bytes;
        }
        self.counts.note_log_bytes(log_bytes);
        self.counts.advance(&self.generation, self.revision)
    }

    pub(super) fn lengths(&self) -> Lengths {
        Lengths {
            log: self.log.len(),
            values: self.values.len(),
            superseded: self.superseded.len(),
            sweeps: self.sweeps.len(),
            staged_bytes: self.staged_bytes,
        }
    }

    /// Forgets what was staged since.
    pub(super) fn cut(&mut self, to: &Lengths) {
        self.log.truncate(to.log);
        self.values.truncate(to.values);
        self.superseded.truncate(to.superseded);
        self.sweeps.truncate(to.sweeps);
        self.staged_bytes = to.staged_bytes;
    }

    /// Is the value stored apart from the rows of its key?
    pub(super) fn is_large(&self, kv: &KeyValue) -> bool {
        kv.version > 0 && kv.value.len() >= self.shared.engine.large_value_bytes()
    }

    /// Where the writer finds large values.
    pub(super) fn large_values(&self) -> WriterValues<'_> {
        WriterValues {
            staged: &self.values,
            generation: &self.generation,
        }
    }

    /// Is there a watcher that wants previous values?
    pub(super) fn is_previous_wanted(&self) -> bool {
        self.shared.is_previous_wanted()
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.shared.engine
    }

    pub(super) fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    pub(super) fn store(&self) -> Store {
        Store::new(Arc::clone(&self.shared))
    }

    pub(super) fn committed_revision(&self) -> i64 {
        self.committed_revision
    }

    pub(super) fn counts(&self) -> &Counts {
        self.counts.counts()
    }

    /// A key with everything staged.
    pub(super) fn state(&self, key: &[u8]) -> Result<KeyState, StorageError> {
        if let Some(state) = self.overlay.get(key) {
            Ok(state.clone())
        } else if self.sweep_of(key).is_some() {
            KeyState::swept(&self.generation, key)
        } else if let Some((read, state)) = self.last_read.take()
            && read == key
        {
            Ok(state)
        } else if let Some(state) = self.known_keys.get(key) {
            Ok(state)
        } else {
            KeyState::load(&self.generation, key)
        }
    }

    /// A key with everything staged, for a command that may change it afterwards.
    pub(super) fn read_state(&self, key: &[u8]) -> Result<KeyState, StorageError> {
        let state = self.state(key)?;
        self.last_read.replace(Some((key.to_vec(), state.clone())));
        Ok(state)
    }
}
