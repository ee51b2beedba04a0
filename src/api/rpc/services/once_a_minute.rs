//! Limits a warning that clients can cause thousands of times a second.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The time at which one kind of warning was last logged.
#[derive(Default)]
pub(crate) struct OnceAMinute(Mutex<Option<Instant>>);

impl OnceAMinute {
    /// Whether to log the warning. After returning true, it returns false for a minute.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|at| now - at >= Duration::from_secs(60));
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_due_once_a_minute() {
        let (warning, start) = (OnceAMinute::default(), Instant::now());
        let due = (0..150).filter(|&at| warning.is_due(start + Duration::from_secs(at)));
        assert_eq!(Vec::from_iter(due), [0, 60, 120]);
    }
}
