//! Reads chosen events from the log (the store's `Log` column), with their large values.
//!
//! A watcher's response may be larger than memory, so the hub queues only the positions of such
//! events, as [`EventRun`]s. The sender first measures them, and then reads them block by block.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::event::EventKind;
use super::values::Values;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::indexes::large_events::LargeEvents;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{self, Kv, LogRow};
use crate::state::storage::{Bounds, Column, Columns, StorageError, keys};

/// Adjacent events of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventRun {
    pub(crate) revision: i64,
    /// The events' positions in their revision.
    pub(crate) subs: Range<u32>,
}

/// What is known of an event without reading its large values.
pub(crate) struct EventHead<'a> {
    pub(crate) sub: u32,
    pub(crate) key: &'a [u8],
    pub(crate) kind: EventKind,
    /// The length of the encoded event, including its large values.
    pub(crate) len: usize,
}

/// The log rows of one view.
#[derive(Clone, Copy)]
pub(crate) struct EventRows<'a> {
    pub(super) columns: Columns<'a>,
    pub(super) large_events: &'a LargeEvents,
    /// The first revision that has events. They have no `prev_kv` (WAT-19).
    pub(crate) compacted_revision: i64,
    pub(crate) revision: i64,
}

/// An event that waits for its large values.
pub(super) struct StubbedEvent {
    pub(super) at: Revision,
    pub(super) row: Bytes,
    pub(super) with_prev: bool,
}

impl EventRun {
    /// All events of a revision.
    pub(crate) fn whole(revision: i64) -> EventRun {
        let subs = 0..u32::MAX;
        EventRun { revision, subs }
    }
}

impl EventRows<'_> {
    /// Visits the events of a run, and reads no large value.
    pub(crate) fn scan(
        self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        let with_prev = with_prev && run.revision > self.compacted_revision;
        let visited = self.visit_rows(run, |at, row, _| {
            visit(EventHead {
                sub: at.sub,
                key: row.fields.key,
                kind: EventKind::of(row.is_tombstone),
                len: row.whole_event_len(with_prev),
            });
            ControlFlow::Continue(())
        });
        visited.map(drop)
    }

    /// Reads encoded events until the runs end, or the events have reached `max_bytes`.
    pub(crate) fn read(
        self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let mut buffer = Buffer::default();
        let mut events = Vec::new();
        let mut stubbed = Vec::new();
        let mut positions = Vec::new();
        let mut bytes = 0;
        for run in runs {
            let with_prev = with_prev && run.revision > self.compacted_revision;
            let flow = self.visit_rows(run, |at, row, encoded_row| {
                let len = row.whole_event_len(with_prev);
                let whole = row.whole_event(with_prev).map(|event| buffer.copy(event));
                let event = whole.or_else(|| self.large_events.get(at, len));
                if event.is_none() {
                    let row = buffer.copy(encoded_row);
                    stubbed.push(StubbedEvent { at, row, with_prev });
                    positions.push(events.len());
                }
                events.push(event.unwrap_or_default());
                bytes += len;
                match bytes < max_bytes {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
            if flow.is_break() {
                break;
            }
        }
        self.resolve(&stubbed, |index, _, event, _| {
            events[positions[index]] = event;
        })?;
        Ok(events)
    }

    /// Reads the events' large values together, which is faster on a cold disk. `visit` gets each
    /// event's index, its row, the encoded event, and the position of its `kv` in that.
    pub(super) fn resolve(
        self,
        stubbed: &[StubbedEvent],
        mut visit: impl FnMut(usize, &LogRow<'_>, Bytes, Range<usize>),
    ) -> Result<(), StorageError> {
        let mut rows = Vec::with_capacity(stubbed.len());
        let mut stored = Vec::new();
        for event in stubbed {
            let row = LogRow::parse(event.at, &event.row)?;
            stored.push(row.stored);
            stored.extend(row.prev.filter(|_| event.with_prev));
            rows.push(row);
        }
        let mut records = Values::of(self.columns).read_batch(&stored)?.into_iter();
        let mut next_record = || records.next().expect("each has a result");
        for (index, (event, row)) in stubbed.iter().zip(&rows).enumerate() {
            let record = next_record()?;
            let has_prev = event.with_prev && row.prev.is_some();
            let prev = has_prev.then(&mut next_record).transpose()?;
            let kv = Kv::Encoded(&record, row.fields.version);
            let mut encoded = Vec::new();
            let kv = log_row::encode_event(&mut encoded, kv, prev.as_deref());
            visit(index, row, self.large_events.share(event.at, encoded), kv);
        }
        Ok(())
    }

    /// Visits each row of a run, both parsed and as it is stored.
    fn visit_rows(
        self,
        run: &EventRun,
        mut visit: impl FnMut(Revision, &LogRow<'_>, &[u8]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        if run.revision < self.compacted_revision {
            return Err(ReadError::Compacted);
        }
        let mut next = Revision::new(run.revision, run.subs.start);
        if run.subs.len() == 1 {
            // A look-up is cheaper than an iterator.
            let row = self.columns.get(Column::Log, &next.to_bytes())?;
            let row = row.ok_or_else(|| self.missing(next))?;
            return Ok(visit(next, &LogRow::parse(next, &row)?, &row));
        }
        let is_whole = *run == EventRun::whole(run.revision);
        // A store that was restored from a file has only some rows of its compacted revision.
        let may_have_holes = is_whole && run.revision == self.compacted_revision;
        let end = keys::log(run.revision, run.subs.end);
        let mut rows = self.columns.rows(Column::Log, Bounds::until(end));
        rows.seek(&next.to_bytes());
        while let Some((key, row)) = rows.row()? {
            let at = Revision::from_log_key(key)?;
            if at != next && !may_have_holes {
                return Err(self.missing(next));
            }
            if visit(at, &LogRow::parse(at, row)?, row).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            next.sub = at.sub + 1;
            rows.step();
        }
        if !is_whole && next.sub < run.subs.end {
            return Err(self.missing(next));
        }
        Ok(ControlFlow::Continue(()))
    }

    fn missing(self, at: Revision) -> ReadError {
        match at.main > self.compacted_revision {
            true => StorageError::corrupt(Column::Log, &at.to_bytes(), "the row is missing").into(),
            false => ReadError::Compacted,
        }
    }
}
