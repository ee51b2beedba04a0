//! A small budget for one kind of response, beside [`super::memory`].
//!
//! Lists cannot take it, and its holders cannot make lists wait. Replies to writes have one, and so
//! do the responses of paused watchers.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Each side budget has this fraction of `--stele-max-inflight-bytes`.
const SHARE: usize = 4;

const BYTES_PER_PERMIT: usize = 1 << 10;

#[derive(Clone)]
pub(crate) struct SideBudget {
    free: Arc<Semaphore>,
    permits: usize,
}

impl SideBudget {
    pub(crate) fn beside(max_inflight_bytes: usize) -> SideBudget {
        let permits = (max_inflight_bytes / SHARE / BYTES_PER_PERMIT).clamp(1, u32::MAX as usize);
        let free = Arc::new(Semaphore::new(permits));
        SideBudget { free, permits }
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes.div_ceil(BYTES_PER_PERMIT)).ok()?;
        Arc::clone(&self.free).try_acquire_many_owned(permits).ok()
    }

    /// More bytes than the budget has take all of it.
    pub(super) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permits = bytes.div_ceil(BYTES_PER_PERMIT).min(self.permits);
        let held = Arc::clone(&self.free).acquire_many_owned(permits as u32);
        held.await.expect("the semaphore is never closed")
    }

    /// Releases what `held` has beyond `bytes`.
    pub(super) fn shrink(held: &mut OwnedSemaphorePermit, bytes: usize) {
        let needed = bytes.div_ceil(BYTES_PER_PERMIT);
        drop(held.split(held.num_permits().saturating_sub(needed)));
    }
}
