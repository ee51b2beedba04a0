//! One command's changes while it runs.

use super::buffer::Buffer;
use super::events::{Event, RevisionEvents};
use super::log_row::{self, Kind, LogRow, WholeEvent};
use super::overlay::{KeyState, Latest};
use super::range::KeyRange;
use super::record::{self, Fields};
use super::revision::Revision;
use super::select;
use super::staged_source::StagedSource;
use super::sweep::{self, ChangedKeys, SWEEP_AFTER, Sweeping, Swept};
use super::unread::Unread;
use super::view::{self, Reads};
use super::writer::{Lengths, Writer};
use super::{RangeResult, ReadError};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::storage::{Column, StorageError, keys};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Keys that a deletion reads before it changes them: some 100 KB.
const KEYS_AT_ONCE: usize = if cfg!(test) { 3 } else { 1024 };

/// A command between [`Writer::begin`] and [`Staged::finish`]. It sees its own
/// changes and those of the commands before it. Dropped without `finish` it
/// leaves no trace; with changes it is one new revision (REV-2).
pub struct Staged<'a> {
    writer: &'a mut Writer,
    /// The store's revision before the command.
    base_revision: i64,
    /// What the writer had staged before the command.
    before: Lengths,
    /// How much it has changed.
    changes: usize,
    /// Empty once it has swept.
    events: Vec<Event>,
    has_swept: bool,
    is_finished: bool,
}

/// A pair that a command has replaced or deleted.
#[derive(Clone, Debug)]
pub struct Previous {
    pub key: Bytes,
    pub lease: i64,
    /// The record or its stub.
    stored: Bytes,
}

/// A live key that is about to be deleted.
struct Found {
    key: Bytes,
    state: KeyState,
    /// The overlay knows it.
    is_staged: bool,
}

impl Previous {
    fn new(key: &Bytes, stored: &Bytes, fields: &Fields<'_>) -> Previous {
        Previous {
            key: key.clone(),
            lease: fields.lease,
            stored: stored.clone(),
        }
    }
}

impl<'a> Staged<'a> {
    pub(super) fn new(writer: &'a mut Writer) -> Staged<'a> {
        debug_assert!(writer.undo.is_empty());
        Staged {
            base_revision: writer.revision,
            before: writer.lengths(),
            changes: 0,
            events: Vec::new(),
            has_swept: false,
            is_finished: false,
            writer,
        }
    }

    /// The pair as the command sees it.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, StorageError> {
        self.pair(key, true)
    }

    /// The pair, unless the caller `needs_value` perhaps without a large one.
    fn pair(&self, key: &[u8], needs_value: bool) -> Result<Option<KeyValue>, StorageError> {
        let state = self.writer.read_state(key)?;
        let Some(stored) = state.stored() else {
            return Ok(None);
        };
        let record = if needs_value {
            self.writer.large_values().whole(stored)?
        } else {
            stored.slice_ref(record::parse_in(Column::Current, key, stored)?.record)
        };
        record::to_key_value(Column::Current, key, record).map(Some)
    }

    /// Does the command see the key?
    pub fn contains(&self, key: &[u8]) -> Result<bool, StorageError> {
        Ok(self.writer.read_state(key)?.stored().is_some())
    }

    /// The encoded pair that was replaced or deleted.
    pub fn encoded(&self, previous: &Previous) -> Result<Bytes, StorageError> {
        self.writer.large_values().whole(&previous.stored)
    }

    /// The encoded pairs that a deletion has taken away.
    pub fn all_encoded(&self, previous: Vec<Previous>) -> Result<Vec<Bytes>, StorageError> {
        let stored = previous.into_iter().map(|previous| previous.stored);
        self.writer.large_values().whole_of_all(stored.collect())
    }

    /// The same, but large values can be read later, also when the command and others
    /// after it are committed.
    pub fn unread(&self, previous: Vec<Previous>) -> Result<Unread, StorageError> {
        let values = self.writer.large_values();
        let stored = previous.into_iter();
        let stored = stored.map(|previous| values.with_staged(previous.stored));
        let snapshot = self.writer.generation().snapshot();
        Ok(Unread::new(snapshot, stored.collect::<Result<_, _>>()?))
    }

    /// Writes a pair; returns the pair it replaces, if any.
    pub fn put(
        &mut self,
        key: Bytes,
        value: Bytes,
        lease: i64,
    ) -> Result<Option<Previous>, StorageError> {
        let state = self.writer.state(&key)?;
        let main = self.base_revision + 1;
        let mut previous = None;
        let (create_revision, version) = match state.stored() {
            None => (main, 1),
            Some(stored) => {
                let fields = record::parse_in(Column::Current, &key, stored)?;
                previous = Some(Previous::new(&key, stored, &fields));
                (fields.create_revision, fields.version + 1)
            }
        };
        let kv = KeyValue {
            key,
            create_revision,
            mod_revision: main,
            version,
            value,
            lease,
        };
        self.change(&state, kv)?;
        Ok(previous)
    }

    /// Deletes the live keys of a range and shows each pair to `visit`, in key
    /// order; returns how many. One revision whatever their number (DEL-3, DEL-7).
    pub fn delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        mut visit: impl FnMut(Previous),
    ) -> Result<i64, StorageError> {
        let range = KeyRange::new(key, range_end);
        if range.is_empty() {
            return Ok(0);
        }
        if range.is_single() {
            let key = Bytes::copy_from_slice(key);
            let state = self.writer.state(&key)?;
            return self.delete(key, &state, &mut visit);
        }
        let changes = self.changes;
        let mut from = key.to_vec();
        while self.changes < SWEEP_AFTER {
            let found = self.live(&range, &from)?;
            let Some(last) = found.last() else {
                return Ok((self.changes - changes) as i64);
            };
            from = keys::successor(&last.key);
            for Found { key, state, .. } in found {
                self.delete(key, &state, &mut visit)?;
            }
        }
        self.sweep_range(&range, from, &mut visit)?;
        Ok((self.changes - changes) as i64)
    }

    /// Deletes those of the keys that are live, in their order and in the same
    /// revision.
    pub fn delete_keys(&mut self, mut doomed: BTreeSet<Bytes>) -> Result<(), StorageError> {
        while self.changes < SWEEP_AFTER
            && let Some(key) = doomed.pop_first()
        {
            let state = self.writer.state(&key)?;
            self.delete(key, &state, &mut |_| ())?;
        }
        self.sweep_keys(doomed)
    }

    /// Keys that hang on one lease mostly lie side by side. So they are met one after
    /// the other instead of being looked for, until more keys that stay were met than
    /// keys that go.
    fn sweep_keys(&mut self, doomed: BTreeSet<Bytes>) -> Result<(), StorageError> {
        let mut sweeping = Sweeping::new(self.writer.engine());
        let (Some(first), Some(last)) = (doomed.first().cloned(), doomed.last().cloned()) else {
            return Ok(());
        };
        let end = keys::successor(&last);
        let range = KeyRange::new(&first, &end);
        let mut from = first.to_vec();
        let (mut going, mut staying) = (0, 0);
        while staying <= going {
            let found = self.live(&range, &from)?;
            let Some(met) = found.last() else {
                let swept = match staying {
                    0 => Swept::Stretch { first, last },
                    _ => Swept::Keys(doomed),
                };
                return self.end_sweep(sweeping, swept);
            };
            from = keys::successor(&met.key);
            for found in found {
                if doomed.contains(&found.key) {
                    going += 1;
                    self.sweep(&mut sweeping, found, &mut |_| ())?;
                } else {
                    staying += 1;
                }
            }
        }
        for key in doomed.range(Bytes::from(from)..) {
            let found = Found {
                is_staged: self.writer.overlay.contains_key(key),
                key: key.clone(),
                state: self.writer.state(key)?,
            };
            self.sweep(&mut sweeping, found, &mut |_| ())?;
        }
        self.end_sweep(sweeping, Swept::Keys(doomed))
    }

    /// Deletes the live keys of a range from `from` on, however many.
    fn sweep_range(
        &mut self,
        range: &KeyRange<'_>,
        mut from: Vec<u8>,
        visit: &mut impl FnMut(Previous),
    ) -> Result<(), StorageError> {
        let mut sweeping = Sweeping::new(self.writer.engine());
        let mut stretch: Option<(Bytes, Bytes)> = None;
        loop {
            let found = self.live(range, &from)?;
            let (Some(first), Some(last)) = (found.first(), found.last()) else {
                break;
            };
            from = keys::successor(&last.key);
            // Slices of a larger buffer until now.
            let last = Bytes::copy_from_slice(&last.key);
            let first = match stretch.take() {
                Some((first, _)) => first,
                None => Bytes::copy_from_slice(&first.key),
            };
            stretch = Some((first, last));
            for found in found {
                self.sweep(&mut sweeping, found, visit)?;
            }
        }
        match stretch {
            Some((first, last)) => self.end_sweep(sweeping, Swept::Stretch { first, last }),
            None => Ok(()),
        }
    }

    /// Deletes a key if it is live, without keeping it in memory.
    fn sweep(
        &mut self,
        sweeping: &mut Sweeping,
        found: Found,
        visit: &mut impl FnMut(Previous),
    ) -> Result<(), StorageError> {
        let Found {
            key,
            state,
            is_staged,
        } = found;
        if is_staged {
            self.delete(key, &state, visit)?;
            return Ok(());
        }
        let Some(stored) = state.stored() else {
            return Ok(());
        };
        self.has_swept = true;
        let at = self.next_change();
        let writer = &*self.writer;
        sweeping.delete(writer.counts(), &key, &state, at)?;
        self.changes += 1;
        let fields = record::parse_in(Column::Current, &key, stored)?;
        visit(Previous::new(&key, stored, &fields));
        Ok(())
    }

    fn end_sweep(&mut self, sweeping: Sweeping, swept: Swept) -> Result<(), StorageError> {
        if let Some(sweep) = sweeping.finish(swept)? {
            self.events = Vec::new();
            self.writer.sweeps.push(sweep);
        }
        Ok(())
    }

    fn next_change(&self) -> Revision {
        let sub = u32::try_from(self.changes).expect("a command has fewer than 2^32 changes");
        Revision::new(self.base_revision + 1, sub)
    }

    /// Does the command make a new revision?
    pub fn has_changed(&self) -> bool {
        self.changes > 0
    }

    /// Keeps the command's changes for the next commit.
    pub fn finish(mut self) {
        self.is_finished = true;
        let in_log = self.has_swept.then(|| {
            let others = self.writer.undo.drain(..).map(|(key, _)| key);
            ChangedKeys::new(&self.writer.sweeps[self.before.sweeps..], others.collect())
        });
        self.writer.undo.clear();
        if self.has_changed() {
            let revision = self.base_revision + 1;
            self.writer.revision = revision;
            let events = std::mem::take(&mut self.events);
            self.writer.events.push(RevisionEvents {
                revision,
                events,
                in_log,
            });
        }
    }

    /// The next live keys of a range, as the command sees them.
    fn live(&self, range: &KeyRange<'_>, from: &[u8]) -> Result<Vec<Found>, StorageError> {
        let mut buffer = Buffer::default();
        let mut found = Vec::new();
        let mut source = StagedSource::new(self.writer, range)?;
        source.start(from, None);
        while found.len() < KEYS_AT_ONCE
            && let Some(row) = source.next_row()?
        {
            let key = buffer.copy(row.key);
            let (sub, stored) = (row.sub, buffer.copy(row.stored));
            let staged = self.writer.overlay.get(&key);
            found.push(Found {
                is_staged: staged.is_some(),
                state: match staged {
                    Some(state) => state.clone(),
                    None => KeyState::live(&key, sub, stored)?,
                },
                key,
            });
        }
        Ok(found)
    }

    /// Deletes a key if it is live; returns how many were.
    fn delete(
        &mut self,
        key: Bytes,
        state: &KeyState,
        visit: &mut impl FnMut(Previous),
    ) -> Result<i64, StorageError> {
        let Some(stored) = state.stored() else {
            return Ok(0);
        };
        let fields = record::parse_in(Column::Current, &key, stored)?;
        let previous = Previous::new(&key, stored, &fields);
        let tombstone = KeyValue {
            key,
            mod_revision: self.base_revision + 1,
            ..KeyValue::default()
        };
        self.change(state, tombstone)?;
        visit(previous);
        Ok(1)
    }

    /// Logs one change and makes it the key's latest.
    fn change(&mut self, state: &KeyState, kv: KeyValue) -> Result<(), StorageError> {
        let at = self.next_change();
        self.changes += 1;
        // WAT-19: a key created in this revision has no prev_kv, whatever the
        // revision deleted before.
        let prev = if kv.create_revision == at.main {
            None
        } else {
            state.stored_before(at.main)
        };
        let is_tombstone = kv.version == 0;
        let whole = self.event_apart(&kv, prev)?;

        let writer = &mut *self.writer;
        writer.scratch.clear();
        match &whole {
            Some(whole) if writer.is_large(&kv) => {
                let record = whole.encoded.slice(whole.record.clone());
                record::encode_stub(&record, at.sub, &mut writer.scratch);
                writer.staged_bytes += record.len();
                writer.values.push((at, record));
            }
            _ => kv
                .encode(&mut writer.scratch)
                .expect("a vector grows as needed"),
        }
        let row = log_row::encode(
            Kind::of(kv.version),
            &writer.scratch,
            state.predecessor(at.main),
            prev.map(Bytes::as_ref),
        );

        // From here on everything is a slice of the row, but for large values.
        let parsed = LogRow::parse(at, &row).expect("a row just encoded");
        let stored = row.slice_ref(parsed.stored);
        let key = row.slice_ref(parsed.fields.key);
        let event = match whole {
            Some(whole) => Event::apart(key.clone(), whole, &parsed),
            None => Event::in_row(key.clone(), &row, &parsed),
        };
        if !self.has_swept {
            self.events.push(event);
        }
        if let Some(put_at) = state.large_value_at() {
            writer.superseded.push((at, put_at));
        }
        let latest = if is_tombstone {
            Latest::Deleted { at }
        } else {
            Latest::Live { at, stored }
        };
        let state = state.changed(at.main, latest);

        // Roughly what the batch will hold: the row, the record again, and keys.
        writer.staged_bytes += 2 * row.len() + 2 * key.len();
        writer.log.push((at, row));
        let earlier = writer.overlay.insert(key.clone(), state);
        writer.undo.push((key, earlier));
        Ok(())
    }

    /// The event of a change whose row will not do for watchers, because it has a
    /// stub of a record that they are to get.
    fn event_apart(
        &self,
        kv: &KeyValue,
        prev: Option<&Bytes>,
    ) -> Result<Option<WholeEvent>, StorageError> {
        let has_stub_of_prev = prev.is_some_and(|prev| record::is_stub(prev));
        let lacks_prev = has_stub_of_prev && !self.writer.is_previous_wanted();
        if !self.writer.is_large(kv) && (!has_stub_of_prev || lacks_prev) {
            return Ok(None);
        }
        let prev = match prev.filter(|_| !lacks_prev) {
            Some(prev) => Some(self.writer.large_values().whole(prev)?),
            None => None,
        };
        Ok(Some(WholeEvent::of(kv, prev.as_deref())))
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let writer = &mut *self.writer;
        while let Some((key, earlier)) = writer.undo.pop() {
            match earlier {
                Some(state) => writer.overlay.insert(key, state),
                None => writer.overlay.remove(&key),
            };
        }
        writer.cut(&self.before);
        if self.has_swept {
            // A failure closes the engine for writing: the next commit reports it.
            let write = |batch| writer.engine().write(batch);
            let _ = sweep::erase_after(writer.generation(), self.base_revision, write);
        }
    }
}

impl Reads for Staged<'_> {
    /// An explicit revision shows exactly that revision, never what this
    /// command changed (TXN-15); it needs a writer that was clean before the
    /// command, so that every revision a client can name is in the engine.
    fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        if request.revision <= 0 {
            let range = KeyRange::new(&request.key, &request.range_end);
            let mut source = StagedSource::new(self.writer, &range)?;
            return select::select(&mut source, request, self.revision(), &mut |_| {
                ControlFlow::Continue(())
            });
        }
        if request.revision > self.base_revision {
            return Err(ReadError::FutureRevision);
        }
        assert!(
            request.revision <= self.writer.committed_revision(),
            "reads at a revision need a commit before the command"
        );
        let result = self.writer.store().range(request)?;
        Ok(RangeResult {
            revision: self.revision(),
            ..result
        })
    }

    fn scan(
        &self,
        key: &[u8],
        range_end: &[u8],
        needs_values: bool,
        visit: &mut dyn FnMut(&KeyValue) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let range = KeyRange::new(key, range_end);
        if range.is_single() {
            if let Some(kv) = self.pair(key, needs_values)? {
                // Nothing follows that could be broken off.
                let _ = visit(&kv);
            }
            return Ok(());
        }
        let mut source = StagedSource::new(self.writer, &range)?;
        view::scan(&mut source, &range, needs_values, visit)
    }

    fn revision(&self) -> i64 {
        self.base_revision + i64::from(self.has_changed())
    }

    fn compacted_revision(&self) -> i64 {
        self.writer.compacted_revision()
    }
}
