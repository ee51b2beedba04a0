//! Starts a hub on any [`History`]. `state::watch` includes this file.
//!
//! A `History` has only whole pages, so the hub must hold a revision in memory however large that is,
//! and a compaction takes effect at once. A [`Store`] is read as the server reads it.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;

use crate::state::mvcc::{Event, EventHead, EventRun, EventsPage, EventsRequest, ReadError, Store};
use crate::state::watch::hub::{Hub, HubSettings};
use crate::state::watch::source::{EventLog, EventSource};

/// Read access to a store's revisions.
pub trait History: Send + Sync + 'static {
    /// The last committed revision. It may be ahead of the last revision published to the hub.
    /// Called under the hub's lock: must not block.
    fn revision(&self) -> i64;

    /// The compacted revision, or a value below every revision if there was no compaction. Called
    /// under the hub's lock: must not block.
    fn compacted_revision(&self) -> i64;

    /// Reads whole revisions, so the result may exceed the requested limits.
    fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError>;

    /// The number of watchers that want previous values. The hub keeps it up to date.
    fn previous_wanted(&self) -> Arc<AtomicUsize>;
}

impl History for Store {
    fn revision(&self) -> i64 {
        Store::revision(self)
    }

    fn compacted_revision(&self) -> i64 {
        Store::compacted_revision(self)
    }

    fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        Store::events(self, request)
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Store::previous_wanted(self)
    }
}

impl Hub {
    /// Starts a hub. The current revision of `history` counts as published.
    pub fn new(history: impl History, settings: HubSettings) -> Arc<Hub> {
        Hub::start(source_of(history), settings)
    }

    /// Creates a hub without a thread. The caller runs [`Hub::catch_up`] instead.
    #[doc(hidden)]
    pub fn stepped(history: impl History, settings: HubSettings) -> Hub {
        Hub::without_thread(source_of(history), settings)
    }
}

fn source_of(history: impl History) -> Arc<dyn EventSource> {
    let any: &dyn Any = &history;
    match any.downcast_ref::<Store>() {
        Some(store) => Arc::new(store.clone()),
        None => Arc::new(PagedLog(Arc::new(history))),
    }
}

struct PagedLog<H>(Arc<H>);

impl<H: History> EventSource for PagedLog<H> {
    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.0.compacted_revision()
    }

    /// This log keeps nothing on disk.
    fn written_bytes(&self) -> u64 {
        0
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        self.0.previous_wanted()
    }

    fn open_log(&self) -> Result<Arc<dyn EventLog>, ReadError> {
        Ok(Arc::new(PagedLog(Arc::clone(&self.0))))
    }
}

impl<H: History> PagedLog<H> {
    fn events(&self, run: &EventRun, with_prev: bool) -> Result<Vec<Event>, ReadError> {
        let page = self.0.events(&EventsRequest {
            from_revision: run.revision,
            max_revisions: 1,
            max_bytes: usize::MAX,
            with_prev,
            wants: &|_| true,
        })?;
        let all = page
            .revisions
            .into_iter()
            .flat_map(|revision| revision.events);
        let from_start = all.skip(run.subs.start as usize);
        Ok(from_start.take(run.subs.len()).collect())
    }
}

impl<H: History> EventLog for PagedLog<H> {
    fn compacted_revision(&self) -> i64 {
        self.0.compacted_revision()
    }

    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        self.0.events(request)
    }

    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        for (event, sub) in self.events(run, with_prev)?.iter().zip(run.subs.clone()) {
            visit(EventHead {
                sub,
                key: &event.key,
                kind: event.kind,
                len: event.encoded.len(),
            });
        }
        Ok(())
    }

    fn read(&self, runs: &[EventRun], with_prev: bool, _: usize) -> Result<Vec<Bytes>, ReadError> {
        let mut encoded = Vec::new();
        for run in runs {
            encoded.extend(self.events(run, with_prev)?.iter().map(Event::with_prev));
        }
        Ok(encoded)
    }
}
