//! A read of the history that fails never leaves a watcher with a gap in its events.

use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

use super::*;
use crate::state::mvcc::{EventHead, EventRun, EventsPage, EventsRequest, ReadError};
use crate::state::storage::StorageError;
use crate::state::watch::source::{EventLog, EventSource};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Page,
    /// Fails after the first event.
    Scan,
    Read,
}

/// Wraps a store or its log, and fails one step once.
struct Failing<T> {
    inner: T,
    failure: Arc<Mutex<Option<(Step, ReadError)>>>,
}

impl<T> Failing<T> {
    fn check(&self, step: Step) -> Result<(), ReadError> {
        let failure = self.failure.lock().take_if(|(due, _)| *due == step);
        failure.map_or(Ok(()), |(_, error)| Err(error))
    }
}

impl EventSource for Failing<Scripted> {
    fn revision(&self) -> i64 {
        self.inner.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.inner.compacted_revision()
    }

    fn written_bytes(&self) -> u64 {
        self.inner.written_bytes()
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        self.inner.previous_wanted()
    }

    fn open_log(&self) -> Result<Arc<dyn EventLog>, ReadError> {
        Ok(Arc::new(Failing {
            inner: self.inner.open_log()?,
            failure: Arc::clone(&self.failure),
        }))
    }
}

impl EventLog for Failing<Arc<dyn EventLog>> {
    fn compacted_revision(&self) -> i64 {
        self.inner.compacted_revision()
    }

    fn revision(&self) -> i64 {
        self.inner.revision()
    }

    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        self.check(Step::Page)?;
        self.inner.page(request)
    }

    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        let outcome = self.check(Step::Scan);
        self.inner.scan(run, with_prev, &mut |event| {
            if outcome.is_ok() || event.sub == 0 {
                visit(event);
            }
        })?;
        outcome
    }

    fn read(
        &self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.check(Step::Read)?;
        self.inner.read(runs, with_prev, max_bytes)
    }
}

/// A watcher that has caught up with a revision that is too large for memory, and a small one.
fn catch_up_with(step: Step, error: ReadError) -> (Hub, Responses) {
    let script = Scripted::default();
    script.commit(&["a", "b", "c", "d", "e"].map(|key| (key, EventKind::Put)));
    script.commit(&[("f", EventKind::Put)]);
    let source = Failing {
        inner: script,
        failure: Arc::new(Mutex::new(Some((step, error)))),
    };
    let hub = Hub::without_thread(Arc::new(source), HubSettings::default());

    let (handle, mut responses) = hub.open_stream();
    handle.create(watch("a", FIRST).until("z"));
    responses.expect(&["0 Created @3"]);
    catch_up(&hub);
    (hub, responses)
}

#[test]
fn an_error_of_the_store_ends_the_stream_before_any_later_event() {
    for step in [Step::Page, Step::Scan, Step::Read] {
        let error = StorageError::Engine("IO error".to_owned());
        let (_hub, mut responses) = catch_up_with(step, error.into());
        let next = responses.recv().now_or_never();
        assert_eq!(next, Some(Err(StreamEnd::HistoryFailed)));
    }
}

#[test]
fn a_large_revision_whose_scan_was_interrupted_arrives_whole() {
    let (_hub, mut responses) = catch_up_with(Step::Scan, ReadError::Compacted);
    responses.expect(&[
        "0 events @2: 2/a/Put 2/b/Put 2/c/Put 2/d/Put 2/e/Put",
        "0 events @3: 3/f/Put",
    ]);
}
