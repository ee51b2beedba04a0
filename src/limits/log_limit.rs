//! Limits log lines that a client or a lasting failure can cause at any rate.

use std::mem;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// More than occur together in practice, and too few to flood a log.
pub(crate) const MAX_REASONS: usize = 10;

/// In `SECONDS`, each reason is logged once, and at most [`MAX_REASONS`] different ones are logged.
#[derive(Default)]
pub(crate) struct LogLimit<const SECONDS: u64>(Mutex<Vec<LoggedReason>>);

struct LoggedReason {
    reason: String,
    due_at: Instant,
    omitted: u64,
}

impl<const SECONDS: u64> LogLimit<SECONDS> {
    pub(crate) const fn new() -> Self {
        LogLimit(Mutex::new(Vec::new()))
    }

    /// Whether to log a line that has only one reason.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due_for("")
    }

    pub(crate) fn is_due_for(&self, reason: &str) -> bool {
        self.admit(reason, Instant::now()).is_some()
    }

    /// If a line is due, returns how many with this reason were omitted since the last one.
    pub(crate) fn admit(&self, reason: &str, now: Instant) -> Option<u64> {
        let due_at = now + Duration::from_secs(SECONDS);
        let mut logged = self.0.lock();
        if let Some(known) = logged.iter_mut().find(|known| known.reason == reason) {
            if now < known.due_at {
                known.omitted += 1;
                return None;
            }
            known.due_at = due_at;
            return Some(mem::take(&mut known.omitted));
        }

        if logged.len() == MAX_REASONS {
            let outdated = logged.iter().position(|known| known.due_at <= now)?;
            logged.swap_remove(outdated);
        }
        logged.push(LoggedReason {
            reason: reason.to_owned(),
            due_at,
            omitted: 0,
        });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_flood_is_counted_and_hides_no_other_reason() {
        let limit = LogLimit::<10>::new();
        let start = Instant::now();
        assert_eq!(limit.admit("a", start), Some(0));
        for second in 0..10 {
            assert_eq!(limit.admit("a", start + second * SECOND), None);
        }
        assert_eq!(limit.admit("b", start), Some(0));
        assert_eq!(limit.admit("a", start + 10 * SECOND), Some(10));
        assert_eq!(limit.admit("a", start + 19 * SECOND), None);
    }

    #[test]
    fn a_period_has_each_reason_once_and_only_a_few() {
        let limit = LogLimit::<60>::new();
        let start = Instant::now();
        let logged_at = |first: usize, now| {
            let twice_each = (0..100).map(|number| first + number / 2);
            let is_due = |reason: &usize| limit.admit(&reason.to_string(), now).is_some();
            Vec::from_iter(twice_each.filter(is_due))
        };
        assert_eq!(logged_at(0, start), Vec::from_iter(0..10));
        assert!(logged_at(0, start + 30 * SECOND).is_empty());
        assert_eq!(logged_at(5, start + 60 * SECOND), Vec::from_iter(5..15));
    }
}
