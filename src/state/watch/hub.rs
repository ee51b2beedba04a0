//! The hub registers watchers and delivers events to them.
//!
//! [`Hub::publish`] runs on the apply thread. It takes the lock briefly for each revision, visits
//! only the watchers of the changed keys, and never waits for a client. If a stream's queue is
//! full, the watcher falls behind and `catch_up.rs` serves it later, from the store or from the
//! *ring*, which holds recent revisions in memory.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio_util::sync::CancellationToken;

use super::catch_up::{self, CatchUpScheduler};
use super::messages::MayWatch;
use super::queue::ResponseQueue;
use super::ring::Ring;
use super::shared::{HubShared, WATCHERS_PER_LOCK};
use super::source::EventSource;
use super::stream::{self, Responses, StreamHandle};
use super::waiting::FLOOD_RESPONSES;
use crate::state::mvcc::RevisionEvents;

/// The limits of the hub's memory.
#[derive(Debug, Clone)]
pub(crate) struct HubSettings {
    /// Limit on the number of responses in one stream's queue.
    pub queue_responses: usize,
    /// Limit on the total size of the responses in one stream's queue.
    pub queue_bytes: usize,
    /// The number of recent revisions that the ring keeps for watchers that are slightly behind.
    pub ring_revisions: usize,
    /// Limit on the total size of the revisions in the ring.
    pub ring_bytes: usize,
}

impl Default for HubSettings {
    /// A queue holds about 50 ms of writes at full rate. A reader that lags further is better
    /// served by the larger responses of the catch-up thread. The ring is several times as large as
    /// a queue, so such a reader can usually catch up from memory.
    fn default() -> HubSettings {
        HubSettings {
            queue_responses: 8192,
            queue_bytes: 2 << 20,
            ring_revisions: 16 << 10,
            ring_bytes: 8 << 20,
        }
    }
}

/// The watchers of one member. Dropping it ends all streams.
pub struct Hub {
    pub(super) shared: Arc<HubShared>,
    settings: HubSettings,
    catch_up: Option<JoinHandle<()>>,
    /// Cancelled if the catch-up thread panics.
    broken: CancellationToken,
}

impl Hub {
    /// Starts a hub. The current revision of `source` counts as published.
    pub(crate) fn start(source: Arc<dyn EventSource>, settings: HubSettings) -> Arc<Hub> {
        let mut hub = Hub::without_thread(source, settings);
        let (shared, broken) = (hub.shared.clone(), hub.broken.clone().drop_guard());
        let thread = thread::Builder::new()
            .name("watch-catch-up".to_owned())
            .spawn(move || {
                catch_up::run(&shared);
                broken.disarm();
            })
            .expect("a thread can be started while the server starts");
        hub.catch_up = Some(thread);
        Arc::new(hub)
    }

    /// Creates a hub without a thread. The simulation calls [`Hub::catch_up`] instead.
    pub(crate) fn without_thread(source: Arc<dyn EventSource>, settings: HubSettings) -> Hub {
        let ring = Ring::new(settings.ring_revisions, settings.ring_bytes);
        Hub {
            shared: Arc::new(HubShared::new(source, ring)),
            settings,
            catch_up: None,
            broken: CancellationToken::new(),
        }
    }

    /// Runs one catch-up turn. Returns false if no watcher was queued.
    pub fn catch_up(&self, scheduler: &mut CatchUpScheduler) -> bool {
        let state = self.shared.state.lock();
        self.shared.release_unneeded(&state);
        let is_due = state.has_queued();
        drop(state);
        is_due && scheduler.turn(&self.shared)
    }

    /// Delivers committed revisions to their watchers. The apply thread calls this in revision
    /// order, after each commit and before it replies to the writers. That includes the commit of a
    /// compaction, which may have no revisions.
    pub fn publish(&self, revisions: &[RevisionEvents]) {
        for revision in revisions {
            self.shared.update(|state| state.publish(revision));
        }
        if !revisions.is_empty() {
            self.shared.signals.published.notify_waiters();
        }
        self.shared.notice_compaction();
    }

    /// Drops the history that a compaction has left to watchers, if the store has written `max_bytes`
    /// since then. Compactions after `compacted_revision` are exempt, because the caller has not yet
    /// measured the room that they make.
    pub(crate) fn limit_compacted_history(&self, max_bytes: u64, compacted_revision: i64) {
        self.shared
            .past
            .release_beyond(max_bytes, compacted_revision);
    }

    /// Checks each watcher with `may_watch`, and suspends or resumes it accordingly. The apply
    /// thread calls this before it acknowledges a change of permissions, so later events reach only
    /// authorized users.
    pub fn review(&self, may_watch: &MayWatch<'_>) {
        let mut from = Some(0);
        while let Some(slot) = from {
            from = self
                .shared
                .update(|state| state.review(slot, WATCHERS_PER_LOCK, may_watch));
        }
    }

    /// Advances the timer of each suspended watcher (one whose user has lost read permission) by
    /// one tick. Cancels the watchers that have been suspended for more than `max_ticks` ticks.
    pub fn tick_suspended(&self, max_ticks: u32) {
        let mut from = Some(0);
        while let Some(slot) = from {
            let mut state = self.shared.state.lock();
            let current = self.shared.source.revision();
            from = state.tick_suspended(slot, WATCHERS_PER_LOCK, max_ticks, current);
        }
    }

    /// Called by the apply thread after it has installed a snapshot at `revision`. The skipped
    /// revisions were never published, so watchers read them from the store (WAT-49).
    pub fn replaced(&self, revision: i64) {
        self.shared.update(|state| state.replaced(revision));
        self.shared.signals.published.notify_waiters();
    }

    /// Opens a stream. Returns a handle for the client's requests and a receiver for the responses.
    pub fn open_stream(&self) -> (StreamHandle, Responses) {
        self.open_stream_with(FLOOD_RESPONSES)
    }

    /// Opens a stream on which a flood begins with `flood_responses`.
    pub(super) fn open_stream_with(&self, flood_responses: u32) -> (StreamHandle, Responses) {
        let queue = ResponseQueue::new(
            self.settings.queue_responses,
            self.settings.queue_bytes,
            flood_responses,
        );
        stream::open(&self.shared, Arc::new(queue))
    }

    /// Ends all current and future streams. Called at shutdown.
    pub fn close(&self) {
        self.shared.state.lock().close();
    }

    /// Like [`Hub::close`], but synced watchers with `progress_notify` first get progress.
    pub(crate) fn close_with_progress(&self) {
        let mut state = self.shared.state.lock();
        state.end_streams_with_progress();
        state.refuse_streams();
    }

    /// Resolves if the catch-up thread dies. Watchers that are behind can then never catch up, so
    /// the server should stop.
    pub async fn broken(&self) {
        self.broken.cancelled().await;
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.close();
        self.shared.stop();
        if let Some(thread) = self.catch_up.take() {
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}
