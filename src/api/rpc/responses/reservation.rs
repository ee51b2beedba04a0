//! A response's share of the memory budget in [`super::memory`], and whether another call needs it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::waiters::Waiters;
use crate::api::rpc::byte_budget;
use crate::net::h2::HeldMemory;

/// Smaller responses need no reservation, because each connection limits how many it queues.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// A part of the budget, released on drop. The default is empty.
#[derive(Default)]
pub(crate) struct Reservation {
    pub(super) permits: Option<OwnedSemaphorePermit>,
    /// The reads that have waited long for this part of the budget.
    pub(super) starved: Option<Waiters>,
    /// The response holds something that this budget does not bound: more memory than it could
    /// reserve, memory of a side budget, or a view of the store. It is dropped whenever its client
    /// stalls.
    pub(super) is_unbounded: bool,
}

/// The reservation of the message that a call is sending. The call and its connection share it.
#[derive(Default)]
pub(crate) struct SharedReservation(Mutex<Reservation>);

impl SharedReservation {
    pub(crate) fn new(memory: Reservation) -> Arc<SharedReservation> {
        Arc::new(SharedReservation(Mutex::new(memory)))
    }

    pub(crate) fn replace(&self, memory: Reservation) {
        *self.0.lock() = memory;
    }

    /// Makes a second reservation of the same size, or of all free memory if that is less.
    pub(crate) fn duplicate(&self) -> Reservation {
        Reservation {
            permits: self.0.lock().permits.as_ref().map(byte_budget::duplicate),
            ..Reservation::default()
        }
    }
}

impl HeldMemory for SharedReservation {
    fn is_needed(&self) -> bool {
        let memory = self.0.lock();
        memory.is_unbounded || memory.starved.as_ref().is_some_and(Waiters::has_any)
    }
}
