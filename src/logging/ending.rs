//! Writes the queued lines before the process exits, and after a panic. Only these two wait for the
//! log. A kill loses the lines of the last moment.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::outbox::Outbox;

/// Enough for a full queue on a busy host.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// After `MAX_WAIT`, only the errors and the last lines stay in the queue. They get this much more
/// time.
const MAX_FURTHER_WAIT: Duration = Duration::from_secs(1);

/// How long a blocked output may delay the exit.
pub(super) const MAX_EXIT_DELAY: Duration = MAX_WAIT.saturating_add(MAX_FURTHER_WAIT);

/// The outputs of the global logger.
static OUTPUTS: OnceLock<Arc<[Outbox]>> = OnceLock::new();

/// Call this once, for the global logger.
#[allow(unsafe_code, reason = "the standard library has no `atexit`")]
pub(super) fn install(outboxes: Arc<[Outbox]>) {
    OUTPUTS.get_or_init(|| outboxes);

    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!(panic = %panic, "a thread panicked");
        flush_at_end();
        default_hook(panic);
    }));

    // This also covers a program that uses our logger, and has its own `main`.
    // SAFETY: The function does not unwind, and uses only a static that is never dropped.
    if unsafe { libc::atexit(flush_at_end) } != 0 {
        tracing::warn!("cannot register an exit handler, so the log may lack its last lines");
    }
}

/// Waits until the lines that were logged so far are written.
pub(crate) fn flush() {
    let Some(outboxes) = OUTPUTS.get() else {
        return;
    };
    let deadline = Instant::now() + MAX_WAIT;
    for outbox in outboxes.iter() {
        outbox.flush(deadline);
    }
}

extern "C" fn flush_at_end() {
    if let Some(outboxes) = OUTPUTS.get() {
        flush_or_shorten(outboxes, MAX_WAIT, MAX_FURTHER_WAIT);
    }
}

/// An output that is too slow for all lines still gets those that say why the process ends.
pub(super) fn flush_or_shorten(outboxes: &[Outbox], wait: Duration, further_wait: Duration) {
    let deadline = Instant::now() + wait;
    for outbox in outboxes {
        if !outbox.flush(deadline) {
            outbox.shorten();
        }
        // No later event would report the loss.
        outbox.report_loss_first();
    }

    for outbox in outboxes {
        outbox.flush(deadline + further_wait);
    }
}
