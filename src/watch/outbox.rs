//! The queue between the hub and one stream's sender.
//!
//! Two kinds of responses share the queue, which keeps them in order. *Control* responses answer
//! the client's requests. They are always accepted, and are bounded by not reading further requests
//! ([`Outbox::poll_room`]). Events and progress are accepted only while the queue is below its
//! count and size limits. A watcher whose events do not fit is *parked* until there is room.
//!
//! The queue can exceed its size limit by one response. That response may be large, because a
//! revision is never split (WAT-22).

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::hub::Shared;
use super::watcher::Response;
use crate::metrics;

/// With this many control responses queued, no further requests are read. A higher limit would not
/// help a client that is not reading.
const CONTROL_LIMIT: usize = 128;

/// Why a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The server is shutting down.
    Stopped,
    /// The history that a watcher needs could not be read.
    HistoryFailed,
    /// Authentication was enabled after an anonymous watcher began.
    LoginRequired,
}

pub(super) struct Outbox {
    limit_responses: usize,
    limit_bytes: usize,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    responses: VecDeque<Entry>,
    /// Number of control responses in `responses`.
    control: usize,
    /// Total size of the other responses.
    bytes: usize,
    /// Wakes the sending task when a response is queued.
    sender: Option<Waker>,
    /// Wakes the task that reads requests when a control response is removed.
    reader: Option<Waker>,
    /// At least one watcher is parked.
    has_parked: bool,
    end: Option<End>,
    /// The receiver has been dropped.
    is_abandoned: bool,
}

struct Entry {
    response: Response,
    is_control: bool,
}

impl Queue {
    fn push(&mut self, response: Response, is_control: bool) {
        if self.end.is_some() || self.is_abandoned {
            return;
        }
        if is_control {
            self.control += 1;
        } else {
            self.bytes += response.queued_bytes();
        }
        let events = response.event_count();
        if events > 0 {
            metrics::DEBUGGING_MVCC_PENDING_EVENTS_TOTAL.add(events as i64);
        }
        self.responses.push_back(Entry {
            response,
            is_control,
        });
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }

    fn pop(&mut self) -> Option<Response> {
        let Entry {
            response,
            is_control,
        } = self.responses.pop_front()?;
        if is_control {
            self.control -= 1;
            if let Some(reader) = self.reader.take() {
                reader.wake();
            }
        } else {
            self.bytes -= response.queued_bytes();
        }
        let events = response.event_count();
        if events > 0 {
            metrics::DEBUGGING_MVCC_PENDING_EVENTS_TOTAL.sub(events as i64);
        }
        Some(response)
    }

    fn clear(&mut self) {
        while self.pop().is_some() {}
        self.has_parked = false;
        self.reader
            .take()
            .into_iter()
            .chain(self.sender.take())
            .for_each(Waker::wake);
    }

    /// Number of queued event and progress responses.
    fn bounded(&self) -> usize {
        self.responses.len() - self.control
    }
}

impl Outbox {
    pub(super) fn new(limit_responses: usize, limit_bytes: usize) -> Outbox {
        Outbox {
            limit_responses,
            limit_bytes,
            queue: Mutex::default(),
        }
    }

    /// Queues a control response, regardless of the limits.
    pub(super) fn push_control(&self, response: Response) {
        self.queue.lock().push(response, true);
    }

    /// Queues a progress response, or drops it if the queue is full. Clients retry (WAT-41).
    pub(super) fn offer(&self, response: Response) {
        let mut queue = self.queue.lock();
        if self.has_room(&queue, 1) {
            queue.push(response, false);
        }
    }

    /// Builds and queues a response if there is room. Otherwise returns false, and the caller must
    /// park the watcher before it releases the hub's lock. Unparking takes that lock, so the wakeup
    /// cannot be lost.
    #[must_use]
    pub(super) fn offer_or_park(&self, response: impl FnOnce() -> Response) -> bool {
        let mut queue = self.queue.lock();
        if self.has_room(&queue, 1) {
            queue.push(response(), false);
            true
        } else {
            queue.has_parked = true;
            false
        }
    }

    /// Ends the stream and drops the queued responses.
    pub(super) fn end(&self, end: End) {
        let mut queue = self.queue.lock();
        queue.end.get_or_insert(end);
        queue.clear();
    }

    /// Called when the receiver is dropped.
    fn abandon(&self) {
        let mut queue = self.queue.lock();
        queue.is_abandoned = true;
        queue.clear();
    }

    /// Ready when there is room for another control response.
    pub(super) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.control < CONTROL_LIMIT {
            return Poll::Ready(());
        }
        queue.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns the next response, and whether to unpark the stream's watchers.
    fn poll_pop(&self, context: &mut Context<'_>) -> Poll<Result<(Response, bool), End>> {
        let mut queue = self.queue.lock();
        if let Some(end) = queue.end {
            return Poll::Ready(Err(end));
        }
        let Some(response) = queue.pop() else {
            queue.sender = Some(context.waker().clone());
            return Poll::Pending;
        };
        // Wait until the queue is half empty, to avoid unparking for every single free entry.
        let unparks = queue.has_parked && self.has_room(&queue, 2);
        if unparks {
            queue.has_parked = false;
        }
        Poll::Ready(Ok((response, unparks)))
    }

    /// Whether the queue is less than `1 / share` full.
    fn has_room(&self, queue: &Queue, share: usize) -> bool {
        queue.bounded() < self.limit_responses.div_ceil(share)
            && queue.bytes < self.limit_bytes.div_ceil(share)
    }
}

/// The responses of one stream, in order. Dropping it closes the stream and
/// cancels its watchers.
pub struct Responses {
    pub(super) shared: Weak<Shared>,
    pub(super) stream: u64,
    pub(super) outbox: Arc<Outbox>,
}

impl Responses {
    /// Returns the next response, or the reason why the stream has ended.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Response, End>> {
        let (response, unparks) = match self.outbox.poll_pop(context) {
            Poll::Ready(Ok(popped)) => popped,
            Poll::Ready(Err(end)) => return Poll::Ready(Err(end)),
            Poll::Pending => return Poll::Pending,
        };
        if unparks && let Some(shared) = self.shared.upgrade() {
            shared.unpark(self.stream);
        }
        Poll::Ready(Ok(response))
    }

    /// [`Responses::poll_recv`] as a future.
    pub async fn recv(&mut self) -> Result<Response, End> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.outbox.abandon();
        if let Some(shared) = self.shared.upgrade() {
            shared.close_stream(self.stream);
        }
    }
}
