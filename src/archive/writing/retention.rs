//! The retention in force, and the periods that follow from it.
//!
//! **A shorter retention takes effect once the leaders have wanted it for a day.** So one start with
//! a mistyped option, or one election of a member without it, deletes nothing.

use std::time::Duration;

use crate::archive::format::ArchiveRetention;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Each heartbeat is a paid request, and a restore at startup waits for three of them.
pub(super) const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

impl ArchiveRetention {
    /// The retention of a line whose last writer has not recorded one.
    pub(super) const UNKNOWN: ArchiveRetention = ArchiveRetention {
        kept_ms: u64::MAX,
        wanted_ms: 0,
        waited_ms: 0,
    };

    /// The retention of the next run, whose leader has the option `wanted`.
    pub(in crate::archive) fn for_next_run(self, wanted: Duration) -> ArchiveRetention {
        let wanted_ms = wanted.as_millis() as u64;
        ArchiveRetention {
            kept_ms: self.kept_ms.max(wanted_ms),
            wanted_ms,
            waited_ms: if wanted_ms == self.wanted_ms {
                self.waited_ms
            } else {
                0
            },
        }
    }

    /// The retention after the same leader has led for `elapsed` more.
    pub(super) fn after(mut self, elapsed: Duration) -> ArchiveRetention {
        self.waited_ms = self.waited_ms.saturating_add(elapsed.as_millis() as u64);
        if self.time_to_change().is_none() {
            self.kept_ms = self.wanted_ms;
        }
        self
    }

    /// The time until a shorter retention takes effect. `None` if none is pending.
    pub(super) fn time_to_change(self) -> Option<Duration> {
        if self.wanted_ms >= self.kept_ms {
            return None;
        }
        let waited = Duration::from_millis(self.waited_ms);
        self.maintenance_interval().checked_sub(waited)
    }

    /// The time between two bases, and between two expiries. Both come at least twice in the retention.
    pub(super) fn maintenance_interval(self) -> Duration {
        DAY.min(Duration::from_millis(self.kept_ms / 2))
    }
}

pub(super) fn heartbeat_interval(retention: Duration) -> Duration {
    fail::fail_point!("archive_checks_often", |_| Duration::from_millis(200));
    MAX_HEARTBEAT_INTERVAL.min(retention / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_retention_needs_a_day_of_leaders_that_want_it() {
        let mut kept = ArchiveRetention::UNKNOWN;
        let hour = DAY / 24;
        for (wanted_days, hours, kept_days) in [
            (30, 25, 30),
            (3, 23, 30),
            (30, 1, 30),
            (3, 23, 30),
            (3, 2, 3),
            (9, 0, 9),
        ] {
            kept = kept.for_next_run(DAY * wanted_days).after(hour * hours);
            assert_eq!(Duration::from_millis(kept.kept_ms), DAY * kept_days);
        }
    }
}
