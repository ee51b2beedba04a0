//! The two ends of a client's watch stream. Neither keeps the hub or its store alive.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use super::messages::{Body, CreateRequest, NO_WATCHER, Response, StreamEnd};
use super::queue::ResponseQueue;
use super::shared::{HubShared, ProgressSignals, WATCHERS_PER_LOCK};
use super::state::{HubState, Round};
use super::unread::UnreadEvents;
use crate::state::mvcc::{EventRun, ReadError};

pub(super) fn open(
    shared: &Arc<HubShared>,
    queue: Arc<ResponseQueue>,
) -> (StreamHandle, Responses) {
    let handle = StreamHandle {
        shared: Arc::downgrade(shared),
        stream: shared.state.lock().open_stream(queue.clone()),
        queue,
        signals: Arc::clone(&shared.signals),
    };
    let responses = Responses {
        handle: handle.clone(),
        wants_pause: false,
    };
    (handle, responses)
}

/// The request side of a stream. Its methods respond through [`Responses`], and do nothing once the
/// `Responses` value is dropped.
#[derive(Clone)]
pub struct StreamHandle {
    shared: Weak<HubShared>,
    stream: u64,
    queue: Arc<ResponseQueue>,
    signals: Arc<ProgressSignals>,
}

impl StreamHandle {
    /// Creates a watcher and responds with `Created` or `Refused`.
    pub fn create(&self, request: CreateRequest) {
        if let Some(shared) = self.shared.upgrade() {
            shared.update(|state| state.create(self.stream, request, &*shared.source));
        }
    }

    /// Responds with `Denied` to a create request that is not authorized.
    pub fn refuse(&self, reason: Arc<str>) {
        let response = |current| Response::new(NO_WATCHER, current, Body::Denied(reason));
        self.update(|_, current| self.queue.offer(response(current)));
    }

    /// Cancels a watcher and responds with `Canceled`. Ignores an unknown id.
    pub fn cancel(&self, watch_id: i64) {
        self.update(|state, current| state.cancel(self.stream, watch_id, current));
    }

    /// Requests progress for the whole stream. Responds only if all its watchers are synced.
    pub fn progress(&self) {
        self.update(|state, _| state.progress(self.stream));
    }

    /// Ends the stream after its queued responses, if it has no watcher. No request may follow.
    pub(crate) fn complete_if_unused(&self) {
        self.update(|state, _| state.complete_if_unused(self.stream));
    }

    /// Begins a round of periodic progress notifications, unless the last one is unfinished. Call
    /// it once per progress interval. The round continues whenever the queue has room.
    pub fn tick(&self) {
        self.update(|state, _| state.begin_round(self.stream, Round::Periodic));
        self.continue_round(Round::Periodic);
    }

    /// Tells the published revision to the synced watchers with `progress_notify` that do not know
    /// it yet. The round continues whenever the queue has room. Returns how many it has to visit.
    pub fn send_new_progress(&self) -> usize {
        let watchers = self.update(|state, _| {
            if state.has_new_progress(self.stream) {
                state.begin_round(self.stream, Round::Eager);
            }
            state.notified_count(self.stream)
        });
        self.continue_round(Round::Eager);
        watchers.unwrap_or(0)
    }

    /// Waits for the next revision, unless [`StreamHandle::send_new_progress`] may already have
    /// something to send. That is always so while a watcher is behind, so the caller must pause
    /// between calls.
    pub(crate) async fn new_progress(&self) {
        let published = self.signals.published.notified();
        if self.update(|state, _| state.has_new_progress(self.stream)) != Some(true) {
            published.await;
        }
    }

    /// Waits for a compaction beyond `revision`, and returns its revision.
    pub(crate) async fn compaction_after(&self, revision: i64) -> i64 {
        loop {
            let signal = self.signals.compacted.notified();
            let compacted = self.compacted_revision();
            if compacted > revision {
                return compacted;
            }
            signal.await;
        }
    }

    /// The last compaction that was published. Returns 0 if the hub has been dropped.
    pub(crate) fn compacted_revision(&self) -> i64 {
        let shared = self.shared.upgrade();
        shared.map_or(0, |shared| shared.past.last_compaction())
    }

    /// Waits until the queue can take the response to another request. Call this before reading
    /// each request. Otherwise a client that never reads could queue unlimited responses. Only one
    /// task may wait at a time.
    pub async fn room(&self) {
        poll_fn(|context| self.queue.poll_room(context)).await;
    }

    fn continue_round(&self, round: Round) {
        let step =
            |state: &mut HubState, _| state.continue_round(self.stream, round, WATCHERS_PER_LOCK);
        while self.update(step) == Some(true) {}
    }

    /// Calls `change` under the hub's lock, passing it the store's revision. Returns `None` if the
    /// hub has been dropped.
    fn update<T>(&self, change: impl FnOnce(&mut HubState, i64) -> T) -> Option<T> {
        let shared = self.shared.upgrade()?;
        Some(shared.update(|state| change(state, shared.source.revision())))
    }
}

/// The responses of one stream, in order. Dropping this value closes the stream and cancels its
/// watchers.
pub struct Responses {
    handle: StreamHandle,
    wants_pause: bool,
}

impl Responses {
    /// Returns the next response, or the reason why the stream has ended. This may read events from
    /// the store, on the caller's thread.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Response, StreamEnd>> {
        loop {
            let (mut response, unread) = ready!(self.poll_recv_unread(context))?;
            let (Body::Events { events, .. }, Some(unread)) = (&mut response.body, unread) else {
                return Poll::Ready(Ok(response));
            };
            match unread.peek(usize::MAX) {
                Ok(read) => {
                    *events = read;
                    return Poll::Ready(Ok(response));
                }
                Err(error) => self.skip_unreadable(response.watch_id, &error),
            }
        }
    }

    /// [`Responses::poll_recv`] as a future.
    pub async fn recv(&mut self) -> Result<Response, StreamEnd> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// Like [`Responses::recv`], but reads nothing. If any of a response's events must be read from
    /// the store, all of them are returned separately. Returns `None` after the last response of a
    /// stream that [`StreamHandle::complete_if_unused`] has ended.
    pub(crate) async fn recv_unread(
        &mut self,
    ) -> Result<Option<(Response, Option<UnreadEvents>)>, StreamEnd> {
        poll_fn(|context| match self.poll_recv_unread(context) {
            Poll::Pending if self.handle.queue.is_drained() => Poll::Ready(Ok(None)),
            polled => polled.map_ok(Some),
        })
        .await
    }

    /// Whether the sender should pause after the last response, so that the next events can join.
    pub(crate) fn wants_pause(&self) -> bool {
        self.wants_pause
    }

    /// Waits for a reason to end that pause early: progress, a reply, or the end of the stream.
    pub(crate) async fn end_of_pause(&self) {
        poll_fn(|context| self.handle.queue.poll_end_of_pause(context)).await;
    }

    /// For [`UnreadEvents::prefetch`].
    pub(crate) fn upcoming_runs(&self, max_runs: usize) -> Vec<EventRun> {
        self.handle.queue.upcoming_runs(max_runs)
    }

    /// Handles a response whose events could not be read, and of which nothing was sent. After a
    /// compaction this cancels its watcher (WAT-35), and after any other error it ends the stream.
    pub(crate) fn skip_unreadable(&self, watch_id: i64, error: &ReadError) {
        match self.handle.shared.upgrade() {
            Some(shared) if *error == ReadError::Compacted => {
                let compacted = shared.source.compacted_revision();
                shared.update(|state| {
                    state.cancel_compacted(self.handle.stream, watch_id, compacted);
                });
            }
            _ => _ = self.fail(error),
        }
    }

    /// Waits until a compaction has reached `revision`.
    pub(crate) async fn compaction_of(&self, revision: i64) {
        self.handle.compaction_after(revision - 1).await;
    }

    /// Ends the stream, because the events of a response could not be read.
    pub(crate) fn fail(&self, error: &ReadError) -> StreamEnd {
        if let ReadError::Storage(error) = error {
            tracing::error!(%error, "failed to read events for a watcher; its stream ends");
        }
        self.handle.queue.end(StreamEnd::HistoryFailed);
        StreamEnd::HistoryFailed
    }

    fn poll_recv_unread(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<(Response, Option<UnreadEvents>), StreamEnd>> {
        let (queued, unparks) = ready!(self.handle.queue.poll_pop(context))?;
        if unparks {
            self.handle
                .update(|state, _| state.unpark(self.handle.stream));
            self.handle.continue_round(Round::Periodic);
            self.handle.continue_round(Round::Eager);
        }
        self.wants_pause = queued.precedes_pause;
        let mut response = queued.response;
        let unread = match (&mut response.body, queued.gaps) {
            (Body::Events { events, .. }, Some(gaps)) => {
                Some(UnreadEvents::new(std::mem::take(events), *gaps))
            }
            _ => None,
        };
        Poll::Ready(Ok((response, unread)))
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.handle.queue.end(StreamEnd::Stopped);
        let close =
            |state: &mut HubState, _| state.close_stream(self.handle.stream, WATCHERS_PER_LOCK);
        while self.handle.update(close) == Some(true) {}
    }
}
