//! Serves watchers from any [`History`]. `state::watch` includes this file.
//!
//! The server itself uses views of its store. A `History` has only whole pages, so it must hold a
//! revision in memory however large that is, and a compaction takes effect at once.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

use crate::state::mvcc::{Event, EventHead, EventRun, EventsPage, EventsRequest, ReadError, Store};
use crate::state::watch::history::History;
use crate::state::watch::past::{EventLog, OpenLog};

struct PagedLog<H>(Arc<H>);

pub(super) fn log_opener<H: History>(history: Arc<H>) -> OpenLog {
    let any: &dyn Any = &*history;
    match any.downcast_ref::<Store>().cloned() {
        Some(store) => Box::new(move || Ok(Arc::new(store.view_with_history()?))),
        None => Box::new(move || Ok(Arc::new(PagedLog(Arc::clone(&history))))),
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
