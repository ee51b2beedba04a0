//! Limits the time and the memory that decoding requests may take.
//!
//! A request can be a hundred times larger in memory than on the wire, and needs no login to be
//! decoded. So a large one is measured first, and waits until its decoded size fits a budget.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::api::rpc::byte_budget::ByteBudget;

/// A request that grows by less needs no reservation. Its connection limits the number of calls.
const FREE_BYTES: usize = 64 << 10;

/// What all calls of a member share.
pub(super) struct DecodingBudget {
    permits: Arc<Semaphore>,
    memory: ByteBudget,
}

/// A request, and the reservation to keep for as long as the request is in memory.
pub(in crate::api::rpc) struct Decoded<M> {
    pub(in crate::api::rpc) message: M,
    pub(in crate::api::rpc) memory: Option<OwnedSemaphorePermit>,
}

impl DecodingBudget {
    pub(super) fn new(max_tasks: usize, bytes: usize) -> DecodingBudget {
        DecodingBudget {
            permits: Arc::new(Semaphore::new(max_tasks)),
            memory: ByteBudget::new("decoded_requests", bytes),
        }
    }

    pub(super) fn is_free(bytes: usize) -> bool {
        bytes <= FREE_BYTES
    }

    /// Waits for the right to decode in the blocking pool.
    pub(super) async fn permit(&self) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// Waits for memory. A request that is larger than the budget takes all of it.
    pub(super) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if DecodingBudget::is_free(bytes) {
            return None;
        }
        Some(self.memory.reserve(bytes).await)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn large_requests_wait_for_each_other_and_small_ones_do_not() {
        let budget = DecodingBudget::new(1, 1 << 20);
        let whole = budget.reserve(5 << 20).now_or_never().unwrap();
        assert!(budget.reserve(FREE_BYTES + 1).now_or_never().is_none());
        assert!(budget.reserve(FREE_BYTES).now_or_never().is_some());
        drop(whole);
        assert!(budget.reserve(1 << 20).now_or_never().is_some());
    }
}
