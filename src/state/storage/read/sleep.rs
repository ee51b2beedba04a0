//! Tells a read that waited for the disk from one that was only slow.

use std::time::{Duration, Instant};

/// Runs `read`, and returns how long it took if the thread slept meanwhile, or else zero.
///
/// A read that was only preempted does not count, because a busy machine is no slow disk.
pub(super) fn with_time_asleep<T>(read: impl FnOnce() -> T) -> (T, Duration) {
    let (began, sleeps_before) = (Instant::now(), sleeps());
    let outcome = read();
    let elapsed = began.elapsed();
    let has_slept = sleeps_before.is_none() || sleeps() != sleeps_before;
    (outcome, if has_slept { elapsed } else { Duration::ZERO })
}

/// How often this thread has slept. `None` if the kernel does not tell, or if a filter forbids it.
#[allow(unsafe_code, reason = "rustix has no `getrusage`")]
fn sleeps() -> Option<libc::c_long> {
    // SAFETY: `rusage` consists of integers, and the call writes only to it.
    let (status, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage), usage)
    };
    // Sandboxes such as gVisor may always report 0.
    (status == 0 && usage.ru_nvcsw > 0).then_some(usage.ru_nvcsw)
}
