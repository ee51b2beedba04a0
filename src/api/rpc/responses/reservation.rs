//! A response's share of the memory budget in [`super::memory`].

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Smaller responses need no reservation, because each connection limits how many it queues.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// A part of the budget, released on drop. The default is empty.
#[derive(Default)]
pub(crate) struct Reservation(pub(crate) Option<OwnedSemaphorePermit>);

impl Reservation {
    /// Makes a second reservation of the same size, or of all free memory if that is less.
    pub(crate) fn duplicate(&self) -> Reservation {
        let again = |held: &OwnedSemaphorePermit| take_up_to(held.semaphore(), held.num_permits());
        Reservation(self.0.as_ref().map(again))
    }
}

pub(super) fn take_up_to(free: &Arc<Semaphore>, mut permits: usize) -> OwnedSemaphorePermit {
    loop {
        match Arc::clone(free).try_acquire_many_owned(permits as u32) {
            Ok(held) => return held,
            // The loop ends, because acquiring zero permits always succeeds.
            Err(_) => permits = (permits - 1).min(free.available_permits()),
        }
    }
}
