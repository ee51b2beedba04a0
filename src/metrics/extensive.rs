//! The switch of `--metrics=extensive`.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_EXTENSIVE: AtomicBool = AtomicBool::new(false);

/// Enables the metrics of `--metrics=extensive`. They cost a histogram observation for each call
/// and a dozen series for each method.
pub(crate) fn set_extensive(is_extensive: bool) {
    IS_EXTENSIVE.store(is_extensive, Ordering::Relaxed);
}

/// Whether to record `grpc_server_handling_seconds`.
pub(crate) fn is_extensive() -> bool {
    IS_EXTENSIVE.load(Ordering::Relaxed)
}
