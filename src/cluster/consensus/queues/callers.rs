//! Proposals and readers that the drive loop (the loop that runs raft) has not taken yet.
//!
//! Only the first item in a queue wakes the loop. While a sole voter syncs, the proposal queue
//! is *muted*: new proposals do not wake the loop, because the loop checks the queue after the sync
//! anyway.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::waiter::{Reader, Waiter};
use crate::cluster::consensus::error::ProposeError;
use crate::cluster::consensus::replica::Proposal;

pub(in crate::cluster::consensus) struct CallerQueues {
    pub(in crate::cluster::consensus) proposals: CallerQueue<Proposal<Waiter>>,
    pub(in crate::cluster::consensus) readers: CallerQueue<Reader>,
    /// The drive loop has ended and takes no events.
    is_closed: AtomicBool,
}

impl CallerQueues {
    pub(in crate::cluster::consensus) fn new(
        max_proposals: usize,
        max_readers: usize,
    ) -> CallerQueues {
        CallerQueues {
            proposals: CallerQueue::new(max_proposals),
            readers: CallerQueue::new(max_readers),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Drops the queued proposals and readers, and refuses new ones.
    pub(in crate::cluster::consensus) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.proposals.close();
        self.readers.close();
    }

    /// Whether the drive loop has ended. Check this after sending an event. If the result is false,
    /// the loop is certain to handle or drop the event, so the sender will not wait forever.
    pub(in crate::cluster::consensus) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

pub(in crate::cluster::consensus) struct CallerQueue<T> {
    capacity: usize,
    state: Mutex<QueueState<T>>,
}

struct QueueState<T> {
    /// Holds at most `capacity` items, and is empty once the queue is closed.
    items: Vec<T>,
    is_muted: bool,
    is_closed: bool,
}

impl<T> CallerQueue<T> {
    fn new(capacity: usize) -> CallerQueue<T> {
        CallerQueue {
            capacity,
            state: Mutex::new(QueueState {
                items: Vec::new(),
                is_muted: false,
                is_closed: false,
            }),
        }
    }

    /// Queues either all `items` or none. Returns whether the drive loop must be woken.
    pub(in crate::cluster::consensus) fn add_all(
        &self,
        items: &mut Vec<T>,
    ) -> Result<bool, ProposeError> {
        if items.is_empty() {
            return Ok(false);
        }
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(ProposeError::Stopped);
        }
        if state.items.len() + items.len() > self.capacity {
            return Err(ProposeError::TooManyRequests);
        }
        let must_wake = !state.is_muted && state.items.is_empty();
        state.items.append(items);
        Ok(must_wake)
    }

    pub(in crate::cluster::consensus) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }

    /// New items do not wake the drive loop until its next [`CallerQueue::take`].
    pub(in crate::cluster::consensus) fn mute(&self) {
        self.state.lock().is_muted = true;
    }

    pub(in crate::cluster::consensus) fn take(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.is_muted = false;
        std::mem::take(&mut state.items)
    }

    pub(in crate::cluster::consensus) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let items = std::mem::take(&mut state.items);
        drop(state);
        // Drop the items outside the lock, because dropping one wakes its caller.
        drop(items);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    impl<T> CallerQueue<T> {
        fn add(&self, item: T) -> Result<bool, ProposeError> {
            self.add_all(&mut vec![item])
        }
    }

    #[test]
    fn the_first_that_waits_wakes_for_all() {
        let waiting = CallerQueue::new(8);
        assert_eq!(waiting.add(1), Ok(true));
        assert_eq!(waiting.add(2), Ok(false));
        assert_eq!(waiting.take(), [1, 2]);
        assert_eq!(waiting.add(3), Ok(true));
    }

    #[test]
    fn a_muted_queue_does_not_wake_the_loop() {
        let waiting = CallerQueue::new(8);
        waiting.mute();
        assert_eq!(waiting.add(1), Ok(false));
        assert_eq!(waiting.add(2), Ok(false));
        waiting.mute();
        assert_eq!(waiting.take(), [1, 2]);
        assert_eq!(waiting.add(3), Ok(true), "taking unmutes");
    }

    #[test]
    fn a_full_queue_and_a_closed_one_refuse() {
        const CAPACITY: usize = 100;
        let waiting = CallerQueue::new(CAPACITY);
        let mut outcomes = Vec::new();
        for _ in 0..CAPACITY {
            let (reply, outcome) = oneshot::channel::<()>();
            assert!(waiting.add(reply).is_ok());
            outcomes.push(outcome);
        }
        assert_eq!(
            waiting.add(oneshot::channel().0),
            Err(ProposeError::TooManyRequests)
        );
        waiting.close();
        assert_eq!(
            waiting.add(oneshot::channel().0),
            Err(ProposeError::Stopped)
        );
        for mut outcome in outcomes {
            let ended = outcome.try_recv();
            assert!(matches!(ended, Err(oneshot::error::TryRecvError::Closed)));
        }
    }
}
