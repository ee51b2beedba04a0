//! The gauges of the memory budgets. They are read at each scrape, so a reservation updates nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

type UsedBytes = Box<dyn Fn() -> usize + Send>;

/// Each budget's limit and use, by name. A restart within the process replaces the entries.
static BUDGETS: Mutex<BTreeMap<&str, (usize, UsedBytes)>> = Mutex::new(BTreeMap::new());

/// `name` is the gauges' label. docs/reference/limits.md lists the names.
pub(crate) fn register_budget(
    name: &'static str,
    limit_bytes: usize,
    used_bytes: impl Fn() -> usize + Send + 'static,
) {
    BUDGETS
        .lock()
        .insert(name, (limit_bytes, Box::new(used_bytes)));
}

/// Creates and registers a budget whose bytes are the permits of a semaphore.
pub(crate) fn budget_of_permits(
    name: &'static str,
    permits: usize,
    bytes_per_permit: usize,
) -> Arc<Semaphore> {
    let free = Arc::new(Semaphore::new(permits));
    let observed = Arc::clone(&free);
    let used_bytes = move || (permits - observed.available_permits()) * bytes_per_permit;
    register_budget(name, permits * bytes_per_permit, used_bytes);
    free
}

/// Visits each budget's name, limit and used bytes.
pub(super) fn visit(mut visit: impl FnMut(&str, usize, usize)) {
    for (name, (limit_bytes, used_bytes)) in &*BUDGETS.lock() {
        visit(name, *limit_bytes, used_bytes());
    }
}
