//! Events for watchers, and how they are read from the log (the store's `Log` column).

use std::ops::Range;

use bytes::Bytes;

use super::values::Values;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::revision::{FIRST_MAIN, Revision};
use crate::state::mvcc::rows::log_row::{self, Kv, LogRow};
use crate::state::mvcc::rows::record::whole_len;
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::mvcc::writing::sweep::ChangedKeys;
use crate::state::storage::{Bounds, Column, StorageError, keys};

/// Limits how many large values are in memory twice while a very large revision is read.
const EVENTS_PER_BATCH: usize = if cfg!(test) { 3 } else { 256 };

/// Keeps the place of an [`UnfinishedEvent`] in its revision.
const PLACEHOLDER: Event = Event {
    key: Bytes::new(),
    kind: EventKind::Put,
    encoded: Bytes::new(),
    without_prev_len: 0,
    lacks_prev: false,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

impl EventKind {
    pub(in crate::state::mvcc) fn of(is_tombstone: bool) -> EventKind {
        if is_tombstone {
            EventKind::Delete
        } else {
            EventKind::Put
        }
    }
}

/// One change, as the encoded `mvccpb.Event`. `prev_kv` is its last field, so truncating the bytes
/// gives the event without `prev_kv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub key: Bytes,
    pub kind: EventKind,
    pub encoded: Bytes,
    pub without_prev_len: usize,
    /// True if the event's `prev_kv` was left out because no watcher wanted it.
    /// [`Store::events`](crate::state::mvcc::Store::events) can read the complete event.
    pub lacks_prev: bool,
}

impl Event {
    /// The event including its `prev_kv`, if it has one (WAT-19).
    pub fn with_prev(&self) -> Bytes {
        self.encoded.clone()
    }

    pub fn without_prev(&self) -> Bytes {
        self.encoded.slice(..self.without_prev_len)
    }
}

/// The changes of one revision, in the order they were made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    pub revision: i64,
    pub events: Vec<Event>,
    /// Set if there are too many events to keep in memory. `events` is then empty, and watchers of
    /// these keys read the events with [`Store::events`](crate::state::mvcc::Store::events).
    pub in_log: Option<ChangedKeys>,
}

impl RevisionEvents {
    /// Whether any event's `prev_kv` was left out.
    pub fn lacks_prev(&self) -> bool {
        self.events.iter().any(|event| event.lacks_prev)
    }
}

/// Selects the events to read from the log.
#[derive(Clone, Copy)]
pub struct EventsRequest<'a> {
    pub from_revision: i64,
    /// The page ends once it has reached `max_revisions` or `max_bytes`, but never in the middle of
    /// a revision. Events that are filtered out also count towards these limits.
    pub max_revisions: usize,
    pub max_bytes: usize,
    /// Whether the events include previous values.
    pub with_prev: bool,
    /// An event is included only if this function returns true for its key.
    pub wants: &'a dyn Fn(&[u8]) -> bool,
}

#[cfg(test)]
impl EventsRequest<'static> {
    /// Requests the events of all keys, with previous values.
    pub(crate) fn all(from_revision: i64, max_revisions: usize, max_bytes: usize) -> Self {
        EventsRequest {
            from_revision,
            max_revisions,
            max_bytes,
            with_prev: true,
            wants: &|_| true,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventsPage {
    /// Consecutive revisions.
    pub revisions: Vec<RevisionEvents>,
    /// Where the next page begins.
    pub next_revision: i64,
    /// The store's revision. There are no more pages if `next_revision > store_revision`.
    pub store_revision: i64,
}

/// Reads a page of the log.
pub(crate) fn read(shared: &Shared, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
    // The whole page comes from one RocksDB instance, even if a raft snapshot replaces it
    // meanwhile.
    let committed = shared.load();
    let store_revision = committed.revision;
    let from_revision = request.from_revision;
    if from_revision < committed.compacted_revision {
        return Err(ReadError::Compacted);
    }
    let mut page = PageBuilder::new(shared, &committed, request);
    // Stop at the published revision. The writer sends any later revisions to the hub itself.
    let end = keys::log(store_revision.max(0) + 1, 0);
    let mut rows = committed.generation.rows(Column::Log, Bounds::until(end));
    rows.seek(&keys::log(page.first_revision, 0));
    let mut is_full = false;
    while let Some((key, value)) = rows.row()? {
        let at = Revision::from_log_key(key)?;
        if at.sub == 0 && page.is_full() {
            is_full = true;
            break;
        }
        if !page.push(at, value)? {
            return Err(missing(shared, from_revision, at));
        }
        rows.step();
    }
    page.read_large_values()?;
    if page.next_revision() == store_revision {
        page.push_lost();
    }
    let next_revision = page.next_revision();
    if !is_full && next_revision <= store_revision {
        return Err(missing(
            shared,
            from_revision,
            Revision::new(next_revision, 0),
        ));
    }
    // A compaction may have dropped rows during the read. This check detects that, because a
    // compaction publishes its revision before it drops anything.
    let compacted_revision = shared.load().compacted_revision;
    if from_revision < compacted_revision {
        return Err(ReadError::Compacted);
    }
    let mut revisions = page.revisions;
    // Events of the compacted revision have no `prev_kv` (WAT-19).
    if let Some(first) = revisions.first_mut()
        && first.revision == compacted_revision
    {
        for event in &mut first.events {
            event.encoded.truncate(event.without_prev_len);
            event.lacks_prev = false;
        }
    }
    Ok(EventsPage {
        revisions,
        next_revision,
        store_revision,
    })
}

fn missing(shared: &Shared, from_revision: i64, at: Revision) -> ReadError {
    if from_revision < shared.load().compacted_revision {
        ReadError::Compacted
    } else {
        StorageError::corrupt(Column::Log, &at.to_bytes(), "rows before it are missing").into()
    }
}

/// Builds an [`EventsPage`] row by row.
struct PageBuilder<'a> {
    shared: &'a Shared,
    committed: &'a Committed,
    request: &'a EventsRequest<'a>,
    first_revision: i64,
    revisions: Vec<RevisionEvents>,
    /// The number of rows read for the last revision.
    rows: usize,
    byte_len: usize,
    buffer: Buffer,
    unfinished: Vec<UnfinishedEvent>,
}

/// An event that waits for its large values. They are read together, which is faster on a cold disk.
struct UnfinishedEvent {
    at: Revision,
    row: Bytes,
    /// The positions of its revision in the page, and of the event in that revision.
    position: (usize, usize),
}

impl<'a> PageBuilder<'a> {
    fn new(shared: &'a Shared, committed: &'a Committed, request: &'a EventsRequest<'a>) -> Self {
        PageBuilder {
            shared,
            committed,
            request,
            // Revision 1 is the empty store.
            first_revision: request.from_revision.max(FIRST_MAIN + 1),
            revisions: Vec::new(),
            rows: 0,
            byte_len: 0,
            buffer: Buffer::default(),
            unfinished: Vec::new(),
        }
    }

    fn next_revision(&self) -> i64 {
        self.revisions
            .last()
            .map_or(self.first_revision, |last| last.revision + 1)
    }

    /// If the page's next revision is the compacted revision, adds it without events. That revision
    /// may have no log rows, because a store restored from a snapshot file has only the changes
    /// that the compaction kept.
    fn push_lost(&mut self) {
        if self.next_revision() == self.committed.compacted_revision {
            self.begin_revision();
        }
    }

    fn begin_revision(&mut self) {
        self.rows = 0;
        self.revisions.push(RevisionEvents {
            revision: self.next_revision(),
            events: Vec::new(),
            in_log: None,
        });
    }

    fn is_full(&self) -> bool {
        !self.revisions.is_empty()
            && (self.revisions.len() >= self.request.max_revisions
                || self.byte_len >= self.request.max_bytes)
    }

    /// Adds a row. Returns false if rows before it are missing.
    fn push(&mut self, at: Revision, value: &[u8]) -> Result<bool, ReadError> {
        if at.main > self.next_revision() {
            self.push_lost();
        }
        if at.main == self.next_revision() {
            self.begin_revision();
        }
        let is_next = at.sub as usize == self.rows || at.main == self.committed.compacted_revision;
        if at.main + 1 != self.next_revision() || !is_next {
            return Ok(false);
        }
        self.rows += 1;
        let row = LogRow::parse(at, value)?;
        if !(self.request.wants)(row.fields.key) {
            self.byte_len += value.len();
            return Ok(true);
        }
        let (prev, last) = (self.prev_of(&row), self.revisions.len() - 1);
        let events = &mut self.revisions[last].events;
        if row.is_whole() {
            self.byte_len += value.len();
            let end = row.without_prev_len;
            let event = prev.map_or(&row.event[..end], |_| row.event);
            let kv = end - row.stored.len()..end;
            events.push(event_of(&row, self.buffer.copy(event), kv, prev.is_some()));
        } else {
            self.byte_len += whole_len(row.stored) + prev.map_or(0, whole_len);
            self.unfinished.push(UnfinishedEvent {
                at,
                row: self.buffer.copy(value),
                position: (last, events.len()),
            });
            events.push(PLACEHOLDER);
        }
        Ok(true)
    }

    fn prev_of<'r>(&self, row: &LogRow<'r>) -> Option<&'r [u8]> {
        row.prev.filter(|_| self.request.with_prev)
    }

    /// Replaces each [`PLACEHOLDER`] with its event.
    fn read_large_values(&mut self) -> Result<(), ReadError> {
        let values = Values::of(self.committed.generation.columns());
        // A compaction can remove large values while the page is read.
        let compacted_revision = || self.shared.load().compacted_revision;
        for batch in self.unfinished.chunks(EVENTS_PER_BATCH) {
            let rows = batch.iter().map(|it| LogRow::parse(it.at, &it.row));
            let rows: Vec<LogRow<'_>> = rows.collect::<Result<_, _>>()?;
            let pairs = rows.iter().map(|row| [Some(row.stored), self.prev_of(row)]);
            let stored = Vec::from_iter(pairs.flatten().flatten());
            let mut records = values.read_batch(&stored)?.into_iter();
            let mut next = || records.next().expect("each has a result");
            for (UnfinishedEvent { at, position, .. }, row) in batch.iter().zip(&rows) {
                let record = match next() {
                    Err(_) if at.main < compacted_revision() => return Err(ReadError::Compacted),
                    record => record?,
                };
                let prev = match self.prev_of(row).map(|_| next()) {
                    Some(Err(_)) if at.main <= compacted_revision() => None,
                    whole => whole.transpose()?,
                };
                let (mut event, kv) = (Vec::new(), Kv::Encoded(&record, row.fields.version));
                let kv = log_row::encode_event(&mut event, kv, prev.as_deref());
                self.revisions[position.0].events[position.1] =
                    event_of(row, event.into(), kv, prev.is_some());
            }
        }
        Ok(())
    }
}

/// `kv` is the position of the row's record in `encoded`.
fn event_of(row: &LogRow<'_>, encoded: Bytes, kv: Range<usize>, has_prev: bool) -> Event {
    let key_end = kv.start + row.fields.after_key;
    Event {
        key: encoded.slice(key_end - row.fields.key.len()..key_end),
        kind: EventKind::of(row.is_tombstone),
        encoded,
        without_prev_len: kv.end,
        lacks_prev: row.prev.is_some() && !has_prev,
    }
}
