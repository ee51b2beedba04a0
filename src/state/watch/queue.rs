//! The queue between the hub and one stream's sender.
//!
//! Two kinds of responses share the queue, which keeps them in order. *Control* responses answer
//! the client's requests. They are always accepted, but while too many are queued the stream reads
//! no further requests ([`ResponseQueue::poll_room`]). Events and progress are accepted only while
//! the queue is below its count and size limits. A watcher whose events do not fit is *parked*
//! until there is room.
//!
//! The queue can exceed its limits by one response, which may be large, because a revision is never
//! split (WAT-22). It also takes all that a turn of the catch-up thread has collected for it.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::messages::{Body, Response, StreamEnd};
use super::unread::EventGaps;
use super::waiting::{QueuedResponse, WaitingResponses};
use crate::metrics;
use crate::state::mvcc::EventRun;

/// With this many control responses queued, no further requests are read. A higher limit would not
/// help a client that is not reading.
const CONTROL_LIMIT: usize = 128;

pub(super) struct ResponseQueue {
    limit_responses: usize,
    limit_bytes: usize,
    queue: Mutex<QueueState>,
}

struct QueueState {
    responses: WaitingResponses,
    /// Wakes the sending task when a response is queued.
    sender: Option<Waker>,
    /// Wakes the task that reads requests when a control response is removed.
    reader: Option<Waker>,
    /// At least one watcher is parked, or a round of progress waits for room.
    has_parked: bool,
    /// The stream is half-closed and has no watchers, so the hub has queued its last response.
    is_complete: bool,
    end: Option<StreamEnd>,
}

impl QueueState {
    fn push(&mut self, response: Response, gaps: Option<Box<EventGaps>>) {
        if self.end.is_some() {
            return;
        }
        let events = response.events().len();
        if events > 0 {
            metrics::DEBUGGING_MVCC_PENDING_EVENTS_TOTAL.add(events as i64);
        }
        self.responses.push(QueuedResponse {
            response,
            gaps,
            precedes_pause: false,
        });
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }

    /// Accepts no further responses.
    fn finish(&mut self, end: StreamEnd) {
        self.end.get_or_insert(end);
        let tasks = [self.reader.take(), self.sender.take()];
        tasks.into_iter().flatten().for_each(Waker::wake);
    }

    fn pop(&mut self) -> Option<QueuedResponse> {
        let queued = self.responses.pop()?;
        let response = &queued.response;
        if response.is_control()
            && let Some(reader) = self.reader.take()
        {
            reader.wake();
        }
        let events = response.events().len();
        if events > 0 {
            metrics::DEBUGGING_MVCC_PENDING_EVENTS_TOTAL.sub(events as i64);
        }
        Some(queued)
    }
}

impl ResponseQueue {
    pub(super) fn new(
        limit_responses: usize,
        limit_bytes: usize,
        flood_responses: u32,
    ) -> ResponseQueue {
        let state = QueueState {
            responses: WaitingResponses::new(flood_responses),
            sender: None,
            reader: None,
            has_parked: false,
            is_complete: false,
            end: None,
        };
        ResponseQueue {
            limit_responses,
            limit_bytes,
            queue: Mutex::new(state),
        }
    }

    /// Queues a response, or drops it and returns false if the queue is full. If a progress
    /// response is dropped, the client asks again (WAT-41).
    pub(super) fn offer(&self, response: Response) -> bool {
        let mut queue = self.queue.lock();
        let fits = response.is_control() || self.has_room(&queue, 1);
        if fits {
            queue.push(response, None);
        }
        fits
    }

    /// How much the queue can still take. It is 0 at either limit.
    pub(super) fn room_bytes(&self) -> usize {
        let queue = self.queue.lock();
        match self.has_room(&queue, 1) {
            true => self.limit_bytes - queue.responses.limited_bytes(),
            false => 0,
        }
    }

    /// Queues events, whatever the limits. The caller has asked for [`Self::room_bytes`].
    pub(super) fn push(&self, response: Response, gaps: Option<Box<EventGaps>>) {
        self.queue.lock().push(response, gaps);
    }

    /// How many progress responses a round may offer now. They use at most three quarters
    /// of the queue, to leave room for events. After a result of zero, [`Self::poll_pop`] reports
    /// when there is room again.
    pub(super) fn room_for_progress(&self) -> usize {
        match self.is_half_empty() {
            true => self.limit_responses.div_ceil(4),
            false => 0,
        }
    }

    /// After a result of false, [`Self::poll_pop`] reports when it would be true.
    pub(super) fn is_half_empty(&self) -> bool {
        let mut queue = self.queue.lock();
        let is_half_empty = self.has_room(&queue, 2);
        queue.has_parked |= !is_half_empty;
        is_half_empty
    }

    /// The first events that the queued responses must read from the store.
    pub(super) fn upcoming_runs(&self, max_runs: usize) -> Vec<EventRun> {
        let queue = self.queue.lock();
        let responses = queue.responses.iter().take(max_runs);
        let gaps = responses.filter_map(|queued| queued.gaps.as_ref());
        let runs = gaps.flat_map(|gaps| &gaps.gaps).map(|gap| gap.run.clone());
        runs.take(max_runs).collect()
    }

    /// Puts `last` at the front of the queue, and drops all later responses to the same watcher.
    /// Returns whether one of those had ended the watcher.
    pub(super) fn end_watcher(&self, last: Response) -> bool {
        let mut queue = self.queue.lock();
        let watch_id = last.watch_id;
        let later: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        queue.push(last, None);
        let mut has_ended = false;
        for queued in later {
            if has_ended || queued.response.watch_id != watch_id {
                queue.push(queued.response, queued.gaps);
            } else {
                has_ended = !matches!(queued.response.body, Body::Events { .. } | Body::Progress);
            }
        }
        has_ended
    }

    /// Tells the sender that no further response will come.
    pub(super) fn complete(&self) {
        let mut queue = self.queue.lock();
        queue.is_complete = true;
        if let Some(sender) = queue.sender.take() {
            sender.wake();
        }
    }

    /// Whether the sender has taken the last response of a complete stream.
    pub(super) fn is_drained(&self) -> bool {
        let queue = self.queue.lock();
        queue.is_complete && queue.responses.is_empty() && queue.end.is_none()
    }

    /// Ends the stream and drops the queued responses.
    pub(super) fn end(&self, end: StreamEnd) {
        let mut queue = self.queue.lock();
        while queue.pop().is_some() {}
        queue.finish(end);
    }

    /// Like [`Self::end`], but the stream first sends `progress`. A watcher whose responses are
    /// dropped gets none, because progress would claim that it has them (invariant 6).
    pub(super) fn end_after(&self, end: StreamEnd, progress: impl Iterator<Item = Response>) {
        let mut queue = self.queue.lock();
        let mut incomplete = BTreeSet::new();
        while let Some(QueuedResponse { response, .. }) = queue.pop() {
            if response.body != Body::Progress {
                incomplete.insert(response.watch_id);
            }
        }
        for response in progress {
            if !incomplete.contains(&response.watch_id) {
                queue.push(response, None);
            }
        }
        queue.finish(end);
    }

    /// Ready when there is room for another control response.
    pub(super) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.responses.control_responses() < CONTROL_LIMIT {
            return Poll::Ready(());
        }
        queue.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Ready when the sender should end its pause early.
    pub(super) fn poll_end_of_pause(&self, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.responses.ends_pause() || queue.end.is_some() {
            return Poll::Ready(());
        }
        queue.sender = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns the next response, and whether to unpark the stream's watchers.
    pub(super) fn poll_pop(
        &self,
        context: &Context<'_>,
    ) -> Poll<Result<(QueuedResponse, bool), StreamEnd>> {
        let mut queue = self.queue.lock();
        let Some(response) = queue.pop() else {
            if let Some(end) = queue.end {
                return Poll::Ready(Err(end));
            }
            queue.sender = Some(context.waker().clone());
            return Poll::Pending;
        };
        // Unpark watchers only once the queue is half empty, rather than after every response.
        let unparks = queue.has_parked && self.has_room(&queue, 2);
        if unparks {
            queue.has_parked = false;
        }
        Poll::Ready(Ok((response, unparks)))
    }

    /// Whether the queue is less than `1 / share` full.
    fn has_room(&self, queue: &QueueState, share: usize) -> bool {
        queue.responses.limited_responses() < self.limit_responses.div_ceil(share)
            && queue.responses.limited_bytes() < self.limit_bytes.div_ceil(share)
    }
}
