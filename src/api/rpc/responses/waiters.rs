//! Counts the calls that wait for a resource, so that its holders can tell whether it is needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Waiters(Arc<AtomicUsize>);

/// Counts as one waiter until it is dropped.
pub(crate) struct WaiterGuard<'a>(&'a AtomicUsize);

impl Waiters {
    pub(crate) fn join(&self) -> WaiterGuard<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        WaiterGuard(&self.0)
    }

    pub(crate) fn has_any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
