//! The interface through which the hub, the registry of all watchers, reads the store.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;

use crate::state::mvcc::{
    EventHead, EventRun, EventsPage, EventsRequest, ReadError, RevisionLimit, Store, View,
    read_events,
};

/// A revision with more events is not held in memory, but read while it is sent.
const LARGE_REVISION: RevisionLimit = RevisionLimit {
    events: if cfg!(test) { 4 } else { 4096 },
    bytes: 4 << 20,
};

/// A store. Only `open_log` may block, because the others are called under the hub's lock.
pub(crate) trait EventSource: Send + Sync + 'static {
    /// The last committed revision. It may be ahead of the last revision published to the hub.
    fn revision(&self) -> i64;

    /// The compacted revision, or a value below every revision if there was no compaction.
    fn compacted_revision(&self) -> i64;

    /// The size of all writes so far. It never decreases.
    fn written_bytes(&self) -> u64;

    /// The number of watchers that want previous values. The hub keeps it up to date.
    fn previous_wanted(&self) -> Arc<AtomicUsize>;

    /// Opens the events that the store has now.
    fn open_log(&self) -> Result<Arc<dyn EventLog>, ReadError>;
}

/// The events of the revisions from `compacted_revision` to `revision`.
pub(crate) trait EventLog: Send + Sync {
    /// The events of this revision have no previous values (WAT-19).
    fn compacted_revision(&self) -> i64;

    fn revision(&self) -> i64;

    /// The page ends before a revision that is too large for memory, so it may be empty.
    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError>;

    /// Visits the events of a run, and reads no large value.
    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError>;

    /// Reads encoded events until the runs end, or the events have reached `max_bytes`.
    fn read(
        &self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError>;
}

impl EventSource for Store {
    fn revision(&self) -> i64 {
        Store::revision(self)
    }

    fn compacted_revision(&self) -> i64 {
        Store::compacted_revision(self)
    }

    fn written_bytes(&self) -> u64 {
        self.engine().written_bytes()
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Store::previous_wanted(self)
    }

    fn open_log(&self) -> Result<Arc<dyn EventLog>, ReadError> {
        Ok(Arc::new(self.view_with_history()?))
    }
}

impl EventLog for View {
    fn compacted_revision(&self) -> i64 {
        self.event_rows().compacted_revision
    }

    fn revision(&self) -> i64 {
        self.event_rows().revision
    }

    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        read_events(self.event_rows(), request, LARGE_REVISION)
    }

    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        self.event_rows().scan(run, with_prev, visit)
    }

    fn read(
        &self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.event_rows().read(runs, with_prev, max_bytes)
    }
}
