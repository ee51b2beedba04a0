//! The hub's lock, shared by the hub, its streams and the catch-up thread. The *hub* delivers
//! events to all watchers, and the catch-up thread serves those that are behind.
//!
//! The lock is never held during I/O. Lock order: first the hub, then a stream's queue.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Condvar, Mutex};

use super::history::History;
use super::ring::Ring;
use super::state::HubState;

/// Bulk operations release the hub's lock after this many watchers, which take about 0.1 ms.
pub(super) const WATCHERS_PER_LOCK: usize = 512;

pub(super) struct HubShared {
    pub(super) history: Box<dyn History>,
    pub(super) state: Mutex<HubState>,
    /// Wakes the catch-up thread when a watcher needs to catch up, or when the thread must stop.
    work: Condvar,
    is_stopping: AtomicBool,
}

impl HubShared {
    pub(super) fn new(history: impl History, ring: Ring) -> HubShared {
        let state = HubState::new(history.revision(), history.previous_wanted(), ring);
        HubShared {
            history: Box::new(history),
            state: Mutex::new(state),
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

    /// Sleeps until a watcher needs to catch up. Returns false if the thread must stop.
    pub(super) fn wait_for_work(&self) -> bool {
        let is_idle = |state: &mut HubState| !state.has_queued() && !self.is_stopping();
        self.work.wait_while(&mut self.state.lock(), is_idle);
        !self.is_stopping()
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
