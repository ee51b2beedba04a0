//! Limits the commands in flight, and the callers that wait to propose one.
//!
//! A command takes permits in proportion to its size, and at least one. This bounds both the number
//! of commands and their total size. It keeps them until it is applied, so a member whose apply
//! thread is behind slows its writers down. etcd refuses them instead (LIM-7).
//!
//! When no permits are left, callers wait in order, up to the request timeout. They keep their
//! requests in memory, so their total has a limit too. A caller that exceeds either limit gets "too
//! many requests", and its command has no effect.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};

use crate::cluster::consensus::error::ProposeError;
use crate::limits::{Overload, refuse};
use crate::metrics::budget_of_permits;

/// Allows up to 8192 commands or 64 MB in flight.
pub(super) const PERMITS: u32 = 8192;

/// Allows up to 65,536 commands or 512 MB to wait for permits.
const WAITING_PERMITS: u32 = 8 * PERMITS;

const BYTES_PER_PERMIT: usize = 8 << 10;

pub(super) struct Permits {
    in_flight: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Permits {
    pub(super) fn new() -> Permits {
        Permits {
            in_flight: budget_of_permits("writes_in_flight", PERMITS as usize, BYTES_PER_PERMIT),
            waiting: budget_of_permits(
                "waiting_writes",
                WAITING_PERMITS as usize,
                BYTES_PER_PERMIT,
            ),
        }
    }

    /// Whether a new command would have to wait.
    pub(super) fn is_exhausted(&self) -> bool {
        self.in_flight.available_permits() == 0
    }

    /// Takes the permits for a command of this size. Dropping the result returns them.
    ///
    /// # Errors
    /// `TooManyRequests` when the limit on waiting commands is reached.
    pub(super) async fn acquire(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ProposeError> {
        let needed = u32::try_from(bytes.div_ceil(BYTES_PER_PERMIT)).unwrap_or(PERMITS);
        let needed = needed.clamp(1, PERMITS);
        // This cannot overtake waiting callers, because released permits go to them first.
        match self.in_flight.clone().try_acquire_many_owned(needed) {
            Ok(permit) => return Ok(permit),
            Err(TryAcquireError::Closed) => return Err(ProposeError::Stopped),
            Err(TryAcquireError::NoPermits) => {}
        }
        let place = self.waiting.try_acquire_many(needed);
        let _place = place.map_err(|_| refuse(Overload::PendingWrites))?;
        let permit = self.in_flight.clone().acquire_many_owned(needed).await;
        permit.map_err(|_| ProposeError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE_BYTES: usize = BYTES_PER_PERMIT * (PERMITS as usize / 2);

    #[tokio::test]
    async fn some_wait_in_order_and_the_rest_is_refused() {
        let permits = Arc::new(Permits::new());
        let first = permits.acquire(LARGE_BYTES).await.unwrap();
        let second = permits.acquire(LARGE_BYTES).await.unwrap();
        let places = WAITING_PERMITS / (PERMITS / 2);
        let waiting: Vec<_> = (0..places)
            .map(|_| {
                let permits = permits.clone();
                tokio::spawn(async move { permits.acquire(LARGE_BYTES).await.map(drop) })
            })
            .collect();
        // Yield until the spawned tasks have taken all permits for waiting.
        while permits.waiting.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let refused = permits.acquire(LARGE_BYTES).await;
        assert!(matches!(refused, Err(ProposeError::TooManyRequests)));
        drop((first, second));
        for waiter in waiting {
            waiter.await.unwrap().unwrap();
        }
        drop(permits.acquire(1).await.unwrap());
    }

    #[tokio::test]
    async fn a_command_larger_than_all_permits_takes_all() {
        let permits = Permits::new();
        let all = permits.acquire(usize::MAX).await.unwrap();
        assert_eq!(all.num_permits(), PERMITS as usize);
    }
}
