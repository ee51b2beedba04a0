//! Reads pages of events from the log (the store's `Log` column).

use std::ops::Range;

use bytes::Bytes;

use super::event::{Event, EventKind, RevisionEvents};
use super::event_runs::{EventRows, StubbedEvent};
use crate::state::mvcc::ReadError;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::revision::{FIRST_MAIN, Revision};
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::storage::{Bounds, Column, StorageError, keys};

/// Limits how many large values are in memory twice while a very large revision is read.
const EVENTS_PER_BATCH: usize = if cfg!(test) { 3 } else { 256 };

/// Keeps the place of a [`StubbedEvent`] in its revision.
const PLACEHOLDER: Event = Event {
    key: Bytes::new(),
    kind: EventKind::Put,
    encoded: Bytes::new(),
    without_prev_len: 0,
    lacks_prev: false,
};

/// Selects the events to read from the log.
#[derive(Clone, Copy)]
pub(crate) struct EventsRequest<'a> {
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
pub(crate) struct EventsPage {
    /// Consecutive revisions.
    pub revisions: Vec<RevisionEvents>,
    /// Where the next page begins.
    pub next_revision: i64,
    /// The store's revision. There are no more pages if `next_revision > store_revision`.
    pub store_revision: i64,
}

/// The most that a page holds of one revision.
#[derive(Clone, Copy)]
pub(crate) struct RevisionLimit {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

#[cfg(test)]
impl crate::state::mvcc::Store {
    /// Reads a page of the current history, however large its revisions are.
    pub(crate) fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        let view = self.view_with_history()?;
        let mut rows = view.event_rows();
        rows.compacted_revision = rows.compacted_revision.max(self.compacted_revision());
        let unlimited = RevisionLimit {
            events: usize::MAX,
            bytes: usize::MAX,
        };
        read(rows, request, unlimited)
    }
}

/// Reads a page of the log. The page ends before a revision whose wanted events exceed `limit`, so
/// it may be empty.
pub(crate) fn read(
    log: EventRows<'_>,
    request: &EventsRequest<'_>,
    limit: RevisionLimit,
) -> Result<EventsPage, ReadError> {
    if request.from_revision < log.compacted_revision {
        return Err(ReadError::Compacted);
    }
    let mut page = PageBuilder::new(log, request);
    let end = keys::log(log.revision.max(0) + 1, 0);
    let mut rows = log.columns.rows(Column::Log, Bounds::until(end));
    rows.seek(&keys::log(page.first_revision, 0));
    while let Some((key, value)) = rows.row()? {
        let at = Revision::from_log_key(key)?;
        if at.sub == 0 && page.is_full() {
            return page.finish();
        }
        page.push(at, value)?;
        if page.last_revision_exceeds(limit) {
            page.drop_last_revision();
            return page.finish();
        }
        rows.step();
    }
    if page.next_revision() == log.revision {
        page.push_lost();
    }
    if page.next_revision() <= log.revision {
        return Err(missing(Revision::new(page.next_revision(), 0)));
    }
    page.finish()
}

fn missing(at: Revision) -> ReadError {
    StorageError::corrupt(Column::Log, &at.to_bytes(), "rows before it are missing").into()
}

/// Builds an [`EventsPage`] row by row.
struct PageBuilder<'a> {
    log: EventRows<'a>,
    request: &'a EventsRequest<'a>,
    first_revision: i64,
    revisions: Vec<RevisionEvents>,
    /// The number of rows read for the last revision.
    rows: usize,
    /// The size of the last revision's wanted events.
    last_revision_bytes: usize,
    byte_len: usize,
    buffer: Buffer,
    stubbed: Vec<StubbedEvent>,
    /// For each of `stubbed`: the positions of its revision in the page, and of the event in that.
    positions: Vec<(usize, usize)>,
}

impl<'a> PageBuilder<'a> {
    fn new(log: EventRows<'a>, request: &'a EventsRequest<'a>) -> Self {
        PageBuilder {
            log,
            request,
            // Revision 1 is the empty store.
            first_revision: request.from_revision.max(FIRST_MAIN + 1),
            revisions: Vec::new(),
            rows: 0,
            last_revision_bytes: 0,
            byte_len: 0,
            buffer: Buffer::default(),
            stubbed: Vec::new(),
            positions: Vec::new(),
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
        if self.next_revision() == self.log.compacted_revision {
            self.begin_revision();
        }
    }

    fn begin_revision(&mut self) {
        self.rows = 0;
        self.last_revision_bytes = 0;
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

    fn last_revision_exceeds(&self, limit: RevisionLimit) -> bool {
        let events = self.revisions.last().map_or(0, |last| last.events.len());
        events > limit.events || self.last_revision_bytes > limit.bytes
    }

    fn drop_last_revision(&mut self) {
        self.revisions.pop();
        let is_kept = |(revision, _): &(usize, usize)| *revision < self.revisions.len();
        let kept = self.positions.partition_point(is_kept);
        self.stubbed.truncate(kept);
        self.positions.truncate(kept);
    }

    /// Adds a row. Fails if rows before it are missing.
    fn push(&mut self, at: Revision, value: &[u8]) -> Result<(), ReadError> {
        if at.main > self.next_revision() {
            self.push_lost();
        }
        if at.main == self.next_revision() {
            self.begin_revision();
        }
        let is_compacted = at.main == self.log.compacted_revision;
        let is_next = at.sub as usize == self.rows || is_compacted;
        if at.main + 1 != self.next_revision() || !is_next {
            return Err(missing(at));
        }
        self.rows += 1;
        let row = LogRow::parse(at, value)?;
        if !(self.request.wants)(row.fields.key) {
            self.byte_len += value.len();
            return Ok(());
        }
        // Events of the compacted revision have no `prev_kv` (WAT-19).
        let with_prev = self.request.with_prev && !is_compacted;
        let event_bytes = row.whole_event_len(with_prev);
        self.last_revision_bytes += event_bytes;
        self.byte_len += event_bytes.max(value.len());
        let last = self.revisions.len() - 1;
        let events = &mut self.revisions[last].events;
        let Some(event) = row.whole_event(with_prev) else {
            let row = self.buffer.copy(value);
            self.stubbed.push(StubbedEvent { at, row, with_prev });
            self.positions.push((last, events.len()));
            events.push(PLACEHOLDER);
            return Ok(());
        };
        let kv = row.without_prev_len - row.stored.len()..row.without_prev_len;
        events.push(event_of(&row, self.buffer.copy(event), kv, is_compacted));
        Ok(())
    }

    /// Replaces each [`PLACEHOLDER`] with its event.
    fn finish(mut self) -> Result<EventsPage, ReadError> {
        let batches = self.stubbed.chunks(EVENTS_PER_BATCH);
        for (batch, positions) in batches.zip(self.positions.chunks(EVENTS_PER_BATCH)) {
            self.log.resolve(batch, |index, row, encoded, kv| {
                let (revision, event) = positions[index];
                let revision = &mut self.revisions[revision];
                let is_compacted = revision.revision == self.log.compacted_revision;
                revision.events[event] = event_of(row, encoded, kv, is_compacted);
            })?;
        }
        Ok(EventsPage {
            next_revision: self.next_revision(),
            revisions: self.revisions,
            store_revision: self.log.revision,
        })
    }
}

/// `kv` is the position of the row's record in `encoded`.
fn event_of(row: &LogRow<'_>, encoded: Bytes, kv: Range<usize>, is_compacted: bool) -> Event {
    let has_prev = encoded.len() > kv.end;
    let key_end = kv.start + row.fields.after_key;
    Event {
        key: encoded.slice(key_end - row.fields.key.len()..key_end),
        kind: EventKind::of(row.is_tombstone),
        encoded,
        without_prev_len: kv.end,
        lacks_prev: row.prev.is_some() && !has_prev && !is_compacted,
    }
}
