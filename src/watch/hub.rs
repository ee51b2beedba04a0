//! The hub registers watchers and delivers events to them.
//!
//! [`Hub::publish`] runs on the apply thread. It takes the lock briefly for each revision, visits
//! only the watchers of the changed keys, and never waits for a client. If a stream's queue is
//! full, the watcher falls behind and `catch_up.rs` serves it later.
//!
//! The hub's lock is never held during I/O. Lock order: first the hub, then a stream's queue.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};

use parking_lot::{Condvar, Mutex};
use tokio_util::sync::CancellationToken;

use super::catch_up;
use super::history::History;
use super::outbox::{End, Outbox, Responses};
use super::state::State;
use super::watcher::{Body, CreateRequest, NO_WATCHER, Response};
use crate::mvcc::RevisionEvents;

/// Bulk operations release the hub's lock after this many watchers, or about 0.1 ms.
pub(super) const WATCHERS_PER_LOCK: usize = 512;

/// Decides whether a user may watch the given key and range end. The error is sent to the client.
pub type MayWatch<'a> = dyn Fn(Option<&str>, &[u8], &[u8]) -> Result<(), Arc<str>> + 'a;

/// The limits of the hub's memory.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Responses that may wait in one stream's queue.
    pub queue_responses: usize,
    /// Limit on the total size of those responses.
    pub queue_bytes: usize,
    /// Recent revisions kept for watchers that are a little behind.
    pub ring_revisions: usize,
    /// Limit on the total size of those revisions.
    pub ring_bytes: usize,
}

impl Default for Settings {
    /// A queue holds about 50 ms of writes at full rate. A reader that lags further is better
    /// served by the larger responses of the catch-up thread. The ring is several times as large,
    /// so such a reader needs no reads from the store.
    fn default() -> Settings {
        Settings {
            queue_responses: 1024,
            queue_bytes: 2 << 20,
            ring_revisions: 16 << 10,
            ring_bytes: 8 << 20,
        }
    }
}

/// The watchers of one member. Dropping it ends all streams.
pub struct Hub {
    shared: Arc<Shared>,
    catch_up: Option<JoinHandle<()>>,
}

/// State shared by the hub, its streams and the catch-up thread.
pub(super) struct Shared {
    pub(super) history: Box<dyn History>,
    pub(super) settings: Settings,
    pub(super) state: Mutex<State>,
    /// Wakes the catch-up thread when a watcher is queued or the thread must stop.
    pub(super) work: Condvar,
    pub(super) is_stopping: std::sync::atomic::AtomicBool,
    /// Cancelled if the catch-up thread exits unexpectedly.
    broken: CancellationToken,
}

impl Hub {
    /// Starts a hub. The current revision of `history` counts as published.
    pub fn new(history: impl History, settings: Settings) -> Arc<Hub> {
        let mut hub = Hub::without_thread(history, settings);
        let shared = Arc::clone(&hub.shared);
        let thread = thread::Builder::new()
            .name("watch-catch-up".to_owned())
            .spawn(move || {
                let _end = NotedEnd(&shared);
                catch_up::run(&shared);
            })
            .expect("a thread can be started while the server starts");
        hub.catch_up = Some(thread);
        Arc::new(hub)
    }

    /// Creates a hub without a thread. The simulation calls [`Hub::catch_up`] instead.
    #[doc(hidden)]
    pub fn stepped(history: impl History, settings: Settings) -> Hub {
        Hub::without_thread(history, settings)
    }

    /// Runs one catch-up turn. Returns false if no watcher was queued.
    #[doc(hidden)]
    pub fn catch_up(&self, sweep: &mut catch_up::Sweep) -> bool {
        let is_due = self.shared.state.lock().has_queued();
        if is_due {
            sweep.turn(&self.shared);
        }
        is_due
    }

    pub(super) fn without_thread(history: impl History, settings: Settings) -> Hub {
        let state = State::new(history.revision(), history.previous_wanted(), &settings);
        let shared = Shared {
            history: Box::new(history),
            settings,
            state: Mutex::new(state),
            work: Condvar::new(),
            is_stopping: false.into(),
            broken: CancellationToken::new(),
        };
        Hub {
            shared: Arc::new(shared),
            catch_up: None,
        }
    }

    /// Delivers committed revisions to their watchers. The apply thread calls this in revision
    /// order, after each commit and before it replies to the writers.
    pub fn publish(&self, revisions: &[RevisionEvents]) {
        for revision in revisions {
            let mut state = self.shared.state.lock();
            state.publish(revision);
            // A gap in the revisions, or a missing previous value, makes watchers fall behind.
            if state.has_queued() {
                self.shared.work.notify_one();
            }
        }
    }

    /// Suspends the watchers that `may_watch` refuses, and resumes those that it allows. The apply
    /// thread calls this before it acknowledges a change of permissions, so later events reach only
    /// authorized users.
    pub fn review(&self, may_watch: &MayWatch<'_>) {
        let mut from = Some(0);
        while let Some(slot) = from {
            let mut state = self.shared.state.lock();
            from = state.review(slot, WATCHERS_PER_LOCK, may_watch);
            if state.has_queued() {
                self.shared.work.notify_one();
            }
        }
    }

    /// Cancels the watchers that have stayed suspended for more than `max_ticks` calls.
    pub fn tick_suspended(&self, max_ticks: u32) {
        let mut from = Some(0);
        while let Some(slot) = from {
            let mut state = self.shared.state.lock();
            let current = self.shared.history.revision();
            from = state.tick_suspended(slot, WATCHERS_PER_LOCK, max_ticks, current);
        }
    }

    /// Called by the apply thread after it has installed a snapshot at `revision`. The skipped
    /// revisions were never published, so watchers read them from the store (WAT-49).
    pub fn replaced(&self, revision: i64) {
        let mut state = self.shared.state.lock();
        state.replaced(revision);
        if state.has_queued() {
            self.shared.work.notify_one();
        }
    }

    /// Opens a stream. Returns a handle for the client's requests and a receiver for the responses.
    pub fn open_stream(&self) -> (StreamHandle, Responses) {
        let settings = &self.shared.settings;
        let outbox = Arc::new(Outbox::new(settings.queue_responses, settings.queue_bytes));
        let stream = self.shared.state.lock().open_stream(Arc::clone(&outbox));
        let shared = Arc::downgrade(&self.shared);
        let handle = StreamHandle {
            shared: shared.clone(),
            stream,
            outbox: Arc::clone(&outbox),
        };
        (
            handle,
            Responses {
                shared,
                stream,
                outbox,
            },
        )
    }

    /// Ends all current and future streams with [`End::Stopped`]. Called at shutdown.
    pub fn close(&self) {
        self.shared.state.lock().end_all(End::Stopped);
    }

    /// Resolves if the catch-up thread dies. Watchers that are behind can then never catch up, so
    /// the server should stop.
    pub async fn broken(&self) {
        self.shared.broken.cancelled().await;
    }

    #[cfg(test)]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }
}

/// A guard that reports an unexpected exit of the catch-up thread, including a panic.
struct NotedEnd<'a>(&'a Shared);

impl Drop for NotedEnd<'_> {
    fn drop(&mut self) {
        if !self.0.is_stopping() {
            self.0.broken.cancel();
        }
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.close();
        self.shared.stop();
        if let Some(thread) = self.catch_up.take() {
            // A panic of the thread has been reported by the panic hook.
            let _ = thread.join();
        }
    }
}

impl Shared {
    pub(super) fn unpark(&self, stream: u64) {
        if self.state.lock().unpark(stream) {
            self.work.notify_one();
        }
    }

    pub(super) fn close_stream(&self, stream: u64) {
        while self.state.lock().close_stream(stream, WATCHERS_PER_LOCK) {}
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn stop(&self) {
        let _state = self.state.lock();
        self.is_stopping
            .store(true, std::sync::atomic::Ordering::Relaxed);
        self.work.notify_all();
    }
}

/// The request side of a stream. Its methods respond through [`Responses`], and do nothing once
/// that is dropped.
pub struct StreamHandle {
    shared: Weak<Shared>,
    stream: u64,
    outbox: Arc<Outbox>,
}

impl StreamHandle {
    /// Creates a watcher and responds with `Created` or `Refused`.
    pub fn create(&self, request: CreateRequest) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        let mut state = shared.state.lock();
        let current = shared.history.revision();
        state.create(self.stream, request, current);
        if state.has_queued() {
            shared.work.notify_one();
        }
    }

    /// Responds with `Denied` to a create request that is not authorized.
    pub fn refuse(&self, reason: Arc<str>) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        let _state = shared.state.lock();
        self.outbox.push_control(Response {
            watch_id: NO_WATCHER,
            revision: shared.history.revision(),
            body: Body::Denied(reason),
        });
    }

    /// Cancels a watcher and responds with `Canceled`. Ignores an unknown id.
    pub fn cancel(&self, watch_id: i64) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        let mut state = shared.state.lock();
        state.cancel(self.stream, watch_id, shared.history.revision());
    }

    /// Requests progress for the whole stream. Responds only if all its watchers are synced.
    pub fn progress(&self) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        shared.state.lock().progress(self.stream);
    }

    /// Sends periodic progress notifications. Call it once per progress interval.
    pub fn tick(&self) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        let mut from = Some(i64::MIN);
        while let Some(id) = from {
            from = shared.state.lock().tick(self.stream, id, WATCHERS_PER_LOCK);
        }
    }

    /// Ready when the queue can take the response to another request. Wait for this before reading
    /// each request, or a client that never reads could queue unlimited responses. Only one task
    /// may wait at a time.
    pub fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.poll_room(context)
    }

    /// [`StreamHandle::poll_room`] as a future.
    pub async fn room(&self) {
        std::future::poll_fn(|context| self.poll_room(context)).await;
    }
}
