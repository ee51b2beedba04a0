//! The hub's lock, shared by the hub, its streams and the catch-up thread. The *hub* delivers
//! events to all watchers, and the catch-up thread serves those that are behind.
//!
//! The lock is never held during I/O. Lock order: first the hub, then a stream's queue or the
//! views of [`PastEvents`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use super::past::PastEvents;
use super::ring::Ring;
use super::source::EventSource;
use super::state::HubState;

/// Bulk operations release the hub's lock after this many watchers, which take about 0.1 ms.
pub(super) const WATCHERS_PER_LOCK: usize = 512;

/// While a compaction has left a view, the catch-up thread checks this often whether it can go.
const RELEASE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct HubShared {
    pub(super) source: Arc<dyn EventSource>,
    pub(super) past: Arc<PastEvents>,
    pub(super) state: Mutex<HubState>,
    pub(super) signals: Arc<ProgressSignals>,
    /// Wakes the catch-up thread when a watcher needs to catch up, or when the thread must stop.
    work: Condvar,
    is_stopping: AtomicBool,
}

/// Wakes the streams that wait for something to send progress about.
#[derive(Default)]
pub(super) struct ProgressSignals {
    pub(super) published: Notify,
    pub(super) compacted: Notify,
}

impl HubShared {
    pub(super) fn new(source: Arc<dyn EventSource>, ring: Ring) -> HubShared {
        let past = Arc::new(PastEvents::new(Arc::clone(&source)));
        let state = HubState::new(&*source, Arc::clone(&past), ring);
        HubShared {
            source,
            past,
            state: Mutex::new(state),
            signals: Arc::default(),
            work: Condvar::new(),
            is_stopping: false.into(),
        }
    }

    /// Changes the state, and wakes the catch-up thread if any watcher is waiting for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut HubState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if state.has_queued() {
            self.work.notify_one();
        }
        result
    }

    /// If the store has committed a compaction, tells the streams, and keeps its history for the
    /// watchers that are reading.
    pub(super) fn notice_compaction(&self) {
        let compacted = self.source.compacted_revision();
        if !self.past.compacted(compacted) {
            return;
        }
        self.signals.compacted.notify_waiters();
        if !self.state.lock().is_reading_past() {
            return;
        }
        if let Err(error) = self.past.retain(compacted) {
            tracing::error!(%error, "failed to keep the compacted history for watchers");
        }
        let _state = self.state.lock();
        self.work.notify_one();
    }

    /// Drops the views that compactions have left, if no watcher has anything to read.
    pub(super) fn release_unneeded(&self, state: &HubState) {
        if !state.is_reading_past() {
            self.past.release_all();
        }
    }

    /// Sleeps until a watcher needs to catch up. Returns false if the thread must stop.
    pub(super) fn wait_for_work(&self) -> bool {
        loop {
            self.past.release_expired(Instant::now());
            let mut state = self.state.lock();
            self.release_unneeded(&state);
            if state.has_queued() || self.is_stopping() {
                return !self.is_stopping();
            }
            if self.past.has_retained() {
                self.work.wait_for(&mut state, RELEASE_INTERVAL);
            } else {
                self.work.wait(&mut state);
            }
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self) {
        let _state = self.state.lock();
        self.is_stopping.store(true, Ordering::Relaxed);
        self.work.notify_all();
    }
}
