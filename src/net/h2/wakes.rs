//! The wakers of calls (HTTP/2 requests). One task polls all calls of a connection. Waking any
//! number of them wakes that task only once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use parking_lot::Mutex;

#[derive(Clone, Default)]
pub(super) struct WakeList(Arc<Mutex<Woken>>);

#[derive(Default)]
struct Woken {
    ids: Vec<u32>,
    /// Set while the connection's task sleeps.
    task: Option<Waker>,
}

impl WakeList {
    /// Creates the waker of a new call. The call counts as scheduled until its first poll.
    pub(super) fn waker(&self, id: u32) -> Arc<CallWaker> {
        Arc::new(CallWaker {
            id,
            is_scheduled: AtomicBool::new(true),
            list: self.clone(),
        })
    }

    pub(super) fn move_to(&self, ready: &mut VecDeque<u32>) {
        let mut woken = self.0.lock();
        woken.task = None;
        ready.extend(woken.ids.drain(..));
    }

    /// Returns true if no call has been woken. Waking any call later will then wake `task`.
    pub(super) fn may_sleep(&self, task: &Waker) -> bool {
        let mut woken = self.0.lock();
        woken.task = woken.ids.is_empty().then(|| task.clone());
        woken.ids.is_empty()
    }
}

pub(super) struct CallWaker {
    id: u32,
    /// Keeps a call from being queued twice.
    is_scheduled: AtomicBool,
    list: WakeList,
}

impl CallWaker {
    /// Marks the call as scheduled. Returns true if it was not scheduled yet, and so must be
    /// queued.
    pub(super) fn schedule(&self) -> bool {
        !self.is_scheduled.swap(true, Ordering::AcqRel)
    }

    pub(super) fn unschedule(&self) {
        // Use a swap, not a store. A waker that finds the flag already set does not queue the call
        // again. The swap's acquire ordering ensures that the coming poll sees that waker's writes.
        self.is_scheduled.swap(false, Ordering::AcqRel);
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.schedule() {
            return;
        }
        let mut woken = self.list.0.lock();
        woken.ids.push(self.id);
        if let Some(task) = woken.task.take() {
            drop(woken);
            task.wake();
        }
    }
}
