//! A number of bytes that calls reserve and release. Waiting calls are served in order.
//!
//! A reservation is a semaphore's permit, so dropping it releases the bytes. A size above the whole
//! budget waits for all of it, instead of waiting for ever.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics;

/// A semaphore hands out at most `u32::MAX` permits at once, so a permit cannot be a single byte.
const BYTES_PER_PERMIT: usize = 1 << 10;

#[derive(Clone)]
pub(crate) struct ByteBudget {
    free: Arc<Semaphore>,
    permits: usize,
}

impl ByteBudget {
    /// `name` is the label of the budget's gauges.
    pub(crate) fn new(name: &'static str, bytes: usize) -> ByteBudget {
        let permits = (bytes / BYTES_PER_PERMIT).clamp(1, u32::MAX as usize);
        let free = metrics::budget_of_permits(name, permits, BYTES_PER_PERMIT);
        ByteBudget { free, permits }
    }

    /// The size of the whole budget.
    pub(crate) fn bytes(&self) -> usize {
        self.permits * BYTES_PER_PERMIT
    }

    /// Also true while a call waits, because it takes the bytes as they become free.
    pub(crate) fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    pub(crate) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permits = self.permits_for(bytes) as u32;
        let held = Arc::clone(&self.free).acquire_many_owned(permits).await;
        held.expect("the semaphore is never closed")
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = self.permits_for(bytes) as u32;
        Arc::clone(&self.free).try_acquire_many_owned(permits).ok()
    }

    /// Reserves `bytes`, or all that is free if that is less.
    pub(crate) fn reserve_up_to(&self, bytes: usize) -> OwnedSemaphorePermit {
        take_up_to(&self.free, self.permits_for(bytes))
    }

    /// Whether `held` is enough for `bytes`.
    pub(crate) fn covers(&self, held: &OwnedSemaphorePermit, bytes: usize) -> bool {
        held.num_permits() >= self.permits_for(bytes)
    }

    /// Releases what `held` has beyond `bytes`.
    pub(crate) fn shrink(&self, held: &mut OwnedSemaphorePermit, bytes: usize) {
        let surplus = held.num_permits().saturating_sub(self.permits_for(bytes));
        drop(held.split(surplus));
    }

    fn permits_for(&self, bytes: usize) -> usize {
        bytes.div_ceil(BYTES_PER_PERMIT).min(self.permits)
    }
}

/// Makes a second reservation like `held` in its budget, or of all that is free if that is less.
pub(crate) fn duplicate(held: &OwnedSemaphorePermit) -> OwnedSemaphorePermit {
    take_up_to(held.semaphore(), held.num_permits())
}

fn take_up_to(free: &Arc<Semaphore>, mut permits: usize) -> OwnedSemaphorePermit {
    loop {
        match Arc::clone(free).try_acquire_many_owned(permits as u32) {
            Ok(held) => return held,
            // The loop ends, because acquiring zero permits always succeeds.
            Err(_) => permits = (permits - 1).min(free.available_permits()),
        }
    }
}
