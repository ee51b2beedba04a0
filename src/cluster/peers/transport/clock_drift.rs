//! Decides when to warn that a peer's clock differs. Each ping measures the difference, so the warning
//! comes only when it is new or has changed, and then once an hour.

use std::time::{Duration, Instant};

/// etcd warns from this difference on. It does not affect leases, but it makes the members' logs hard
/// to compare.
const TOLERANCE: Duration = Duration::from_secs(1);

const REMINDER_PERIOD: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct ClockDrift {
    /// The time of the last warning, and by how many seconds our clock was ahead then.
    warned: Option<(Instant, f64)>,
}

impl ClockDrift {
    /// The measurement may be wrong by as much as its `round_trip`.
    pub(super) fn is_warning_due(
        &mut self,
        ahead_seconds: f64,
        round_trip: Duration,
        now: Instant,
    ) -> bool {
        let tolerance_seconds = (TOLERANCE + round_trip).as_secs_f64();
        if ahead_seconds.abs() <= tolerance_seconds {
            return false;
        }
        if let Some((warned_at, warned_seconds)) = self.warned
            && now < warned_at + REMINDER_PERIOD
            && (ahead_seconds - warned_seconds).abs() <= tolerance_seconds
        {
            return false;
        }

        self.warned = Some((now, ahead_seconds));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_difference_is_logged_once_an_hour_and_a_step_at_once() {
        let began = Instant::now();
        let mut drift = ClockDrift::default();
        for (second, ahead_seconds, expected) in [
            (0, 0.9, false),
            (3, 5.0, true),
            (6, 5.5, false),
            (9, -5.0, true),
            (3608, -5.0, false),
            (3609, -5.0, true),
        ] {
            let now = began + Duration::from_secs(second);
            let is_due = drift.is_warning_due(ahead_seconds, Duration::ZERO, now);
            assert_eq!(is_due, expected, "second {second}");
        }
    }
}
