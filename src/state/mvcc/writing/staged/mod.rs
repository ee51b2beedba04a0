//! One running command: its reads and its changes.
//!
//! Each change becomes a log row and an event ([`encode`]), and is added to [`Pending`]. Deletions
//! are in [`delete`], reads of ranges in [`source`], and reads for a reply in [`budget`]. A *stub* is a record whose large value is
//! stored separately. A *sweep* is the part of a very large deletion that is written to RocksDB
//! before the commit.

mod budget;
mod delete;
mod encode;
mod source;

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use rangemap::RangeSet;

use super::key_state::{KeyState, Latest};
use super::pending::{Mark, Pending, StagedRow};
use super::quotas::{QuotaError, QuotaGrowth, Quotas};
use super::sweep::{self, MAX_COMMAND_BYTES, SWEEP_AFTER};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::reading::event::Event;
use crate::state::mvcc::reading::select;
use crate::state::mvcc::reading::values::Values;
use crate::state::mvcc::reading::view::{self, Reads, View};
use crate::state::mvcc::revision::{CommandPosition, Revision};
use crate::state::mvcc::rows::record;
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::mvcc::{RangeResult, ReadError};
use crate::state::storage::{Batch, Column, StorageError};
pub(crate) use budget::ReadBudget;
use delete::RangeBound;
use source::StagedSource;

/// A command between [`Writer::begin`](crate::state::mvcc::Writer::begin) and [`Staged::finish`].
/// It sees its own changes and those of earlier commands. All its changes make one revision
/// (REV-2). Dropping it without `finish` undoes its changes.
pub struct Staged<'a> {
    shared: &'a Arc<Shared>,
    committed: &'a Committed,
    pending: &'a mut Pending,
    quotas: &'a mut Quotas,
    quota_growth: QuotaGrowth,
    mark: Mark,
    /// The revision of the next change.
    next: Revision,
    compacted_revision: i64,
    /// The command's events. `None` once it has written rows to RocksDB: watchers then read the
    /// events from the log.
    events: Option<Vec<Event>>,
    /// Ranges that this command has deleted, less the keys that it has put since.
    emptied: RangeSet<RangeBound>,
    /// The committed state that was read last. A transaction usually changes the key that it has
    /// just compared.
    last_loaded: Cell<Option<(Vec<u8>, KeyState)>>,
    is_finished: bool,
}

/// A key-value pair that a command has replaced or deleted.
#[derive(Clone, Debug)]
pub struct Previous {
    pub key: Bytes,
    pub lease: i64,
    /// The record or its stub.
    stored: Bytes,
}

impl<'a> Staged<'a> {
    pub(in crate::state::mvcc) fn new(
        shared: &'a Arc<Shared>,
        committed: &'a Committed,
        pending: &'a mut Pending,
        quotas: &'a mut Quotas,
        compacted_revision: i64,
    ) -> Staged<'a> {
        Staged {
            mark: pending.mark(),
            next: Revision::new(committed.revision + pending.new_revisions() + 1, 0),
            shared,
            committed,
            pending,
            quotas,
            quota_growth: QuotaGrowth::new(),
            compacted_revision,
            events: Some(Vec::new()),
            emptied: RangeSet::new(),
            last_loaded: Cell::default(),
            is_finished: false,
        }
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, StorageError> {
        self.pair(key, true)
    }

    pub fn contains(&self, key: &[u8]) -> Result<bool, StorageError> {
        Ok(self.state(key)?.stored().is_some())
    }

    /// The whole record of a replaced or deleted pair.
    #[cfg(test)]
    pub(crate) fn encoded(&self, previous: &Previous) -> Result<Bytes, StorageError> {
        self.values().resolve(previous.stored.clone())
    }

    /// Puts a key. Returns the previous key-value pair, if the key existed.
    pub fn put(
        &mut self,
        key: Bytes,
        value: Bytes,
        lease: i64,
    ) -> Result<Option<Previous>, StorageError> {
        let state = self.state(&key)?;
        self.mark_live(&key);
        let mut kv = KeyValue {
            key,
            create_revision: self.next.main,
            mod_revision: self.next.main,
            version: 1,
            value,
            lease,
        };
        let Some(stored) = state.stored() else {
            self.change(&state, Size::ZERO, &kv)?;
            return Ok(None);
        };
        let old = record::parse_in(Column::Current, &kv.key, stored)?;
        (kv.create_revision, kv.version) = (old.create_revision, old.version + 1);
        self.change(&state, Size::of(&old), &kv)?;
        Ok(Some(Previous {
            key: kv.key,
            lease: old.lease,
            stored: stored.clone(),
        }))
    }

    /// Lets [`View::range_at`] read later what this command sees now.
    pub(crate) fn position(&self) -> CommandPosition {
        CommandPosition { next: self.next }
    }

    /// Whether the command makes a new revision.
    pub fn has_changed(&self) -> bool {
        self.next.sub > 0
    }

    /// Fails if the command as a whole makes a prefix grow beyond its quota.
    pub fn check_quotas(&self) -> Result<(), QuotaError> {
        self.quotas.check(&self.quota_growth)
    }

    /// Keeps the command's changes for the next commit.
    pub fn finish(mut self) {
        self.is_finished = true;
        self.quotas.grow(&self.quota_growth);
        if self.has_changed() {
            let events = self.events.take();
            self.pending
                .end_revision(&self.mark, self.next.main, events);
        }
    }

    /// The state of a key as this command sees it.
    fn state(&self, key: &[u8]) -> Result<KeyState, StorageError> {
        let committed = self.committed;
        if let Some(state) = self.pending.state_of(key) {
            return state.with_before(&committed.generation);
        }
        if self.pending.swept_until(key).is_some() {
            return KeyState::swept(&committed.generation, key);
        }
        let (key, state) = match self.last_loaded.take() {
            Some(last) if last.0 == key => last,
            _ => (key.to_vec(), self.committed_state(key)?),
        };
        self.last_loaded.set(Some((key, state.clone())));
        Ok(state)
    }

    fn committed_state(&self, key: &[u8]) -> Result<KeyState, StorageError> {
        let committed = self.committed;
        match committed.key_cache.get(key, committed.revision) {
            Some((at, stored)) => Ok(KeyState::stored_at(at, stored)),
            None => KeyState::load(&committed.generation, key),
        }
    }

    /// Reads a live pair. A large value is left out unless `needs_value` is true.
    pub(crate) fn pair(
        &self,
        key: &[u8],
        needs_value: bool,
    ) -> Result<Option<KeyValue>, StorageError> {
        let Some(mut stored) = self.state(key)?.stored().cloned() else {
            return Ok(None);
        };
        if needs_value {
            stored = self.values().resolve(stored)?;
        }
        record::decode(key, &stored).map(Some)
    }

    /// Answers a request for one key. The result may contain a stub.
    fn select_one(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        let stored = self.state(&request.key)?.stored().cloned();
        select::select_one(stored, request, self.revision())
    }

    fn values(&self) -> Values<'_> {
        self.pending.values(&self.committed.generation)
    }

    fn source(&self, range: &KeyRange<'_>) -> StagedSource<'_> {
        StagedSource::new(self.committed, self.pending, range)
    }

    /// Whether the command has staged as much as it may keep in memory.
    fn is_full(&self) -> bool {
        self.next.sub as usize >= SWEEP_AFTER
            || self.pending.bytes_since(&self.mark) >= MAX_COMMAND_BYTES
    }

    fn take_revision(&mut self) -> Revision {
        let at = self.next;
        self.next.sub = at.sub.checked_add(1).expect("fewer than 2^32 changes");
        at
    }

    /// Stages a put or a tombstone. `state` and `before` are the key's previous state and size.
    fn change(
        &mut self,
        state: &KeyState,
        before: Size,
        kv: &KeyValue,
    ) -> Result<(), StorageError> {
        let is_full = self.is_full();
        let at = self.take_revision();
        debug_assert!(
            state.last_change().is_none_or(|last| last < at),
            "a key's changes have rising revisions"
        );
        let change = self.encode(at, state, kv, is_full);
        let row_bytes = change.row.len();
        let mut key = change.event.key.clone();
        let mut live = change.live;
        let mut row = None;
        if is_full {
            self.write_ahead(at, change.row, change.large_record)?;
            // Both are slices of the row, and would keep it in memory.
            key = Bytes::copy_from_slice(&key);
            live = live.as_deref().map(Bytes::copy_from_slice);
        } else {
            row = Some(change.row);
            if let Some(record) = change.large_record {
                self.pending.add_large_value(at, record);
            }
        }
        if let Some(events) = &mut self.events {
            events.push(change.event);
        }
        if let Some(put_at) = state.large_value_at() {
            self.pending.supersede_large_value(at, put_at);
        }

        let (latest, after) = match live {
            Some(stored) => (
                Latest::Live { at, stored },
                Size::one(kv.key.len() + kv.value.len()),
            ),
            None => (Latest::Deleted { at }, Size::ZERO),
        };
        self.quotas
            .note(&mut self.quota_growth, &key, after - before);
        let mut changed = state.changed(at.main, latest);
        // The row of a put that creates its key has no `prev_kv`.
        if is_full && kv.create_revision != at.main {
            changed.drop_before();
        }
        let row = StagedRow {
            at,
            row,
            row_bytes,
            key,
            before,
            after,
        };
        self.pending.add_change(row, changed);
        Ok(())
    }

    /// Writes a change's log row and large value to RocksDB. Readers ignore them until the commit.
    fn write_ahead(
        &mut self,
        at: Revision,
        row: Bytes,
        large_record: Option<Bytes>,
    ) -> Result<(), StorageError> {
        self.events = None;
        let mut batch = Batch::new();
        batch.put_shared(Column::Log, &at.to_bytes(), row);
        if let Some(record) = large_record {
            batch.put_shared(Column::Values, &at.to_bytes(), record);
        }
        self.shared.engine.write(batch)
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        self.pending.roll_back(&self.mark);
        if self.events.is_none() {
            let write = |batch| self.shared.engine.write(batch);
            let erased = sweep::erase_after(&self.committed.generation, self.next.main - 1, write);
            if let Err(error) = erased {
                self.pending.failed_roll_back = Some(error);
            }
        }
    }
}

impl Reads for Staged<'_> {
    /// A request for a specific revision does not see this command's changes (TXN-15). Such a
    /// request is answered from RocksDB, so the caller must first commit all earlier commands.
    fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        let revision = self.revision();
        if request.revision > 0 {
            let is_committed = self.pending.new_revisions() == 0;
            assert!(is_committed, "reads at a revision need a commit first");
            let result = View::new(self.shared)?.range(request)?;
            return Ok(RangeResult { revision, ..result });
        }
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut result = if range.is_single() {
            self.select_one(request)?
        } else {
            let go_on = &mut |_| ControlFlow::Continue(());
            select::select(&mut self.source(&range), request, revision, go_on)?
        };
        result.kvs = self.values().resolve_all(result.kvs)?;
        Ok(result)
    }

    fn scan(
        &self,
        key: &[u8],
        range_end: &[u8],
        needs_values: bool,
        visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let range = KeyRange::new(key, range_end);
        if !range.is_single() {
            return view::scan(&mut self.source(&range), &range, needs_values, visit);
        }
        if let Some(kv) = self.pair(key, needs_values)? {
            let _ = visit(&kv);
        }
        Ok(())
    }

    fn revision(&self) -> i64 {
        self.next.main - i64::from(!self.has_changed())
    }

    fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }
}
