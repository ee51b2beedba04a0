//! What watchers are sent: made once by the writer, or read from the log.

use super::ReadError;
use super::buffer::Buffer;
use super::log_row::{LogRow, WholeEvent};
use super::record;
use super::revision::{FIRST_MAIN, Revision};
use super::shared::{Published, Shared};
use super::sweep::ChangedKeys;
use super::values::{Values, Whole};
use crate::storage::{Bounds, Column, StorageError, keys};
use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

impl EventKind {
    pub(super) fn of(is_tombstone: bool) -> EventKind {
        if is_tombstone {
            EventKind::Delete
        } else {
            EventKind::Put
        }
    }
}

/// One change, as the encoded `mvccpb.Event`. `prev_kv` is its last field, so
/// the event without it is a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub key: Bytes,
    pub kind: EventKind,
    pub encoded: Bytes,
    pub without_prev_len: usize,
    /// There is a `prev_kv` that was left out because no watcher
    /// wanted it. [`Store::events`](super::Store::events) has it.
    pub lacks_prev: bool,
}

impl Event {
    /// Of a change in whose row it stands, or all but a large `prev_kv`.
    pub(super) fn in_row(key: Bytes, row: &Bytes, parsed: &LogRow<'_>) -> Event {
        let lacks_prev = parsed.prev.is_some_and(record::is_stub);
        let event = row.slice_ref(parsed.event);
        Event {
            key,
            kind: EventKind::of(parsed.is_tombstone),
            encoded: if lacks_prev {
                event.slice(..parsed.without_prev_len)
            } else {
                event
            },
            without_prev_len: parsed.without_prev_len,
            lacks_prev,
        }
    }

    /// Of a change whose row has stubs in the place of `whole` records.
    pub(super) fn apart(key: Bytes, whole: WholeEvent, parsed: &LogRow<'_>) -> Event {
        let has_prev = whole.encoded.len() > whole.without_prev_len;
        Event {
            key,
            kind: EventKind::of(parsed.is_tombstone),
            encoded: whole.encoded,
            without_prev_len: whole.without_prev_len,
            lacks_prev: parsed.prev.is_some() && !has_prev,
        }
    }

    /// The event for a watcher that asked for `prev_kv`, where there is one
    /// (WAT-19).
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
    /// Set if there are too many events to keep. Then `events` is empty, and watchers of
    /// these keys read them with [`Store::events`](super::Store::events).
    pub in_log: Option<ChangedKeys>,
}

impl RevisionEvents {
    /// Is there an event that cannot be given to somebody who wants `prev_kv`?
    pub fn lacks_prev(&self) -> bool {
        self.events.iter().any(|event| event.lacks_prev)
    }
}

/// Which events are read from the log.
#[derive(Clone, Copy)]
pub struct EventsRequest<'a> {
    pub from_revision: i64,
    /// The page ends with the revision that reaches one of the two. Events that
    /// are not wanted count too.
    pub max_revisions: usize,
    pub max_bytes: usize,
    /// Whether the events include previous values.
    pub with_prev: bool,
    /// Whether the events of a key are wanted; others are left out.
    pub wants: &'a dyn Fn(&[u8]) -> bool,
}

#[cfg(test)]
impl EventsRequest<'static> {
    /// For everything there is to know.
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
    /// Without gaps.
    pub revisions: Vec<RevisionEvents>,
    /// Where the next page begins.
    pub next_revision: i64,
    /// The store's revision; the page was the last when `next_revision` is
    /// beyond.
    pub store_revision: i64,
}

/// Reads a page of the log.
pub(super) fn read(shared: &Shared, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
    // One state for all of the page, whatever takes its place meanwhile.
    let published = shared.load();
    let store_revision = published.revision;
    let from_revision = request.from_revision;
    if from_revision < published.compacted_revision {
        return Err(ReadError::Compacted);
    }
    let mut page = Page::new(shared, &published, request);
    // Not beyond what is published, although the engine may show it already:
    // those revisions reach the hub from the writer.
    let end = keys::log(store_revision.max(0) + 1, 0);
    let mut rows = published.generation.rows(Column::Log, Bounds::until(end));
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
    // Rows may have been dropped while they were read, which a compaction
    // announces before.
    let compacted_revision = shared.load().compacted_revision;
    if from_revision < compacted_revision {
        return Err(ReadError::Compacted);
    }
    let mut revisions = page.revisions;
    for revision in revisions
        .iter_mut()
        .take_while(|page| page.revision <= compacted_revision)
    {
        drop_prev(revision);
    }
    Ok(EventsPage {
        revisions,
        next_revision,
        store_revision,
    })
}

/// A revision before the compacted one cannot be read any more, and so is not
/// given as `prev_kv` either (WAT-19).
fn drop_prev(revision: &mut RevisionEvents) {
    for event in &mut revision.events {
        event.encoded.truncate(event.without_prev_len);
        event.lacks_prev = false;
    }
}

fn missing(shared: &Shared, from_revision: i64, at: Revision) -> ReadError {
    if from_revision < shared.load().compacted_revision {
        ReadError::Compacted
    } else {
        StorageError::corrupt(Column::Log, &at.to_bytes(), "rows before it are missing").into()
    }
}

/// Revisions being read, row by row.
struct Page<'a> {
    shared: &'a Shared,
    published: &'a Published,
    request: &'a EventsRequest<'a>,
    first_revision: i64,
    /// Of this one changes may be missing: a store that came from a file has only
    /// what the compaction had left there.
    compacted_revision: i64,
    revisions: Vec<RevisionEvents>,
    /// Rows read of the last revision.
    rows: usize,
    byte_len: usize,
    buffer: Buffer,
}

impl<'a> Page<'a> {
    fn new(shared: &'a Shared, published: &'a Published, request: &'a EventsRequest<'a>) -> Self {
        Page {
            shared,
            published,
            request,
            // Revision 1 is the empty store.
            first_revision: request.from_revision.max(FIRST_MAIN + 1),
            compacted_revision: published.compacted_revision,
            revisions: Vec::new(),
            rows: 0,
            byte_len: 0,
            buffer: Buffer::default(),
        }
    }

    fn next_revision(&self) -> i64 {
        self.revisions
            .last()
            .map_or(self.first_revision, |last| last.revision + 1)
    }

    /// Adds the next revision without any change if it is one that may be lost.
    fn push_lost(&mut self) {
        let revision = self.next_revision();
        if revision == self.compacted_revision {
            self.revisions.push(RevisionEvents {
                revision,
                events: Vec::new(),
                in_log: None,
            });
        }
    }

    fn is_full(&self) -> bool {
        !self.revisions.is_empty()
            && (self.revisions.len() >= self.request.max_revisions
                || self.byte_len >= self.request.max_bytes)
    }

    /// Adds a row; false when it does not follow the one before.
    fn push(&mut self, at: Revision, value: &[u8]) -> Result<bool, ReadError> {
        if at.main > self.next_revision() {
            self.push_lost();
        }
        if at.main == self.next_revision() {
            self.revisions.push(RevisionEvents {
                revision: at.main,
                events: Vec::new(),
                in_log: None,
            });
            self.rows = 0;
        }
        let is_next = at.sub as usize == self.rows || at.main == self.compacted_revision;
        let has_revision = self
            .revisions
            .last()
            .is_some_and(|last| last.revision == at.main);
        if !has_revision || !is_next {
            return Ok(false);
        }
        self.rows += 1;
        let row = LogRow::parse(at, value)?;
        if (self.request.wants)(row.fields.key) {
            let event = self.event(at, &row)?;
            self.byte_len += event.encoded.len().max(value.len());
            if let Some(revision) = self.revisions.last_mut() {
                revision.events.push(event);
            }
        } else {
            self.byte_len += value.len();
        }
        Ok(true)
    }

    fn event(&mut self, at: Revision, row: &LogRow<'_>) -> Result<Event, ReadError> {
        // The record is the last field before `prev_kv`, the key its own first.
        let key_of = |event: &Bytes, record_start: usize| {
            let end = record_start + row.fields.after_key;
            event.slice(end - row.fields.key.len()..end)
        };
        if row.is_whole() {
            let lacks_prev = row.prev.is_some() && !self.request.with_prev;
            let encoded = if lacks_prev {
                self.buffer.copy(&row.event[..row.without_prev_len])
            } else {
                self.buffer.copy(row.event)
            };
            return Ok(Event {
                key: key_of(&encoded, row.without_prev_len - row.stored.len()),
                kind: EventKind::of(row.is_tombstone),
                encoded,
                without_prev_len: row.without_prev_len,
                lacks_prev,
            });
        }
        let values = Values::Now(&self.published.generation);
        let record = values
            .whole(row.stored)
            .map_err(|error| self.unless_compacted(at, error))?;
        let prev = match row.prev {
            Some(prev) if self.request.with_prev => self.previous(at, values, prev)?,
            _ => None,
        };
        let buffer = &mut self.buffer;
        let whole = WholeEvent::copy(row.is_tombstone, &record, prev.as_deref(), buffer);
        let key = key_of(&whole.encoded, whole.record.start);
        Ok(Event::apart(key, whole, row))
    }

    /// A large previous value. It may have gone with the compaction of the
    /// revision that superseded it, and then is not to be given either.
    fn previous<'v>(
        &self,
        at: Revision,
        values: Values<'v>,
        prev: &'v [u8],
    ) -> Result<Option<Whole<'v>>, ReadError> {
        match values.whole(prev) {
            Ok(record) => Ok(Some(record)),
            Err(ReadError::Compacted) if at.main <= self.shared.load().compacted_revision => {
                Ok(None)
            }
            Err(error) => Err(self.unless_compacted(at, error)),
        }
    }

    fn unless_compacted(&self, at: Revision, error: ReadError) -> ReadError {
        match error {
            ReadError::Compacted => missing(self.shared, self.request.from_revision, at),
            error => error,
        }
    }
}
