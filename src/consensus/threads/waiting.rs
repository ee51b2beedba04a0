//! Where commands and readers wait for the drive loop.
//!
//! Owns the decision whether the loop is woken for one. The first that waits
//! wakes it for all, unless it is patient: then it will look by itself, when the
//! log has synced what it is busy with.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::consensus::proposer::waiter::{Reader, Waiter};
use crate::consensus::proposer::{MAX_PROPOSALS, MAX_READERS};
use crate::consensus::replica::Proposal;

/// Both places, and whether anybody still comes to look.
pub(in crate::consensus) struct WaitPlaces {
    pub(in crate::consensus) proposals: WaitPlace<Proposal<Waiter>>,
    pub(in crate::consensus) readers: WaitPlace<Reader>,
    /// The drive loop has ended and takes no events.
    is_closed: AtomicBool,
}

impl WaitPlaces {
    pub(in crate::consensus) fn new() -> WaitPlaces {
        WaitPlaces {
            proposals: WaitPlace::new(MAX_PROPOSALS),
            readers: WaitPlace::new(MAX_READERS),
            is_closed: AtomicBool::new(false),
        }
    }

    /// What waits is dropped, and no more is taken.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.proposals.close();
        self.readers.close();
    }

    /// Asked after sending the drive loop an event: one sent before this says
    /// no is either taken or dropped.
    pub(in crate::consensus) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

/// A place for one kind of them.
pub(in crate::consensus) struct WaitPlace<T> {
    capacity: usize,
    state: Mutex<PlaceState<T>>,
}

struct PlaceState<T> {
    /// At most `capacity`; none once closed.
    items: Vec<T>,
    is_patient: bool,
    is_closed: bool,
}

/// Why an item was not taken.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::consensus) enum Refused {
    Full,
    Closed,
}

impl<T> WaitPlace<T> {
    pub(super) fn new(capacity: usize) -> WaitPlace<T> {
        WaitPlace {
            capacity,
            state: Mutex::new(PlaceState {
                items: Vec::new(),
                is_patient: false,
                is_closed: false,
            }),
        }
    }

    /// Takes all `items` or none. Returns whether the drive loop must be woken.
    pub(in crate::consensus) fn add_all(&self, items: &mut Vec<T>) -> Result<bool, Refused> {
        if items.is_empty() {
            return Ok(false);
        }
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Refused::Closed);
        }
        if state.items.len() + items.len() > self.capacity {
            return Err(Refused::Full);
        }
        let must_wake = !state.is_patient && state.items.is_empty();
        state.items.append(items);
        Ok(must_wake)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }

    /// All that wait; none if the caller `must_wait` for a sync. Until the next
    /// call nobody wakes it then.
    pub(super) fn take(&self, must_wait: bool) -> Vec<T> {
        let mut state = self.state.lock();
        state.is_patient = must_wait;
        if must_wait {
            return Vec::new();
        }
        std::mem::take(&mut state.items)
    }

    /// Takes no more, and drops those that wait.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let items = std::mem::take(&mut state.items);
        drop(state);
        // Outside of the lock: it wakes those who wait for an answer.
        drop(items);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    impl<T> WaitPlace<T> {
        fn add(&self, item: T) -> Result<bool, Refused> {
            self.add_all(&mut vec![item])
        }
    }

    #[test]
    fn the_first_that_waits_wakes_for_all() {
        let waiting = WaitPlace::new(8);
        assert_eq!(waiting.add(1), Ok(true));
        assert_eq!(waiting.add(2), Ok(false));
        assert_eq!(waiting.take(false), [1, 2]);
        assert_eq!(waiting.add(3), Ok(true));
    }

    #[test]
    fn a_patient_loop_is_not_woken() {
        let waiting = WaitPlace::new(8);
        assert!(waiting.take(true).is_empty());
        assert_eq!(waiting.add(1), Ok(false));
        assert_eq!(waiting.add(2), Ok(false));
        assert!(waiting.take(true).is_empty());
        assert_eq!(waiting.take(false), [1, 2]);
        assert_eq!(waiting.add(3), Ok(true), "patience is over");
    }

    #[test]
    fn a_full_place_and_a_closed_one_refuse() {
        const CAPACITY: usize = 100;
        let waiting = WaitPlace::new(CAPACITY);
        let mut outcomes = Vec::new();
        for _ in 0..CAPACITY {
            let (reply, outcome) = oneshot::channel::<()>();
            assert!(waiting.add(reply).is_ok());
            outcomes.push(outcome);
        }
        assert_eq!(waiting.add(oneshot::channel().0), Err(Refused::Full));
        waiting.close();
        assert_eq!(waiting.add(oneshot::channel().0), Err(Refused::Closed));
        for mut outcome in outcomes {
            let ended = outcome.try_recv();
            assert!(matches!(ended, Err(oneshot::error::TryRecvError::Closed)));
        }
    }
}
