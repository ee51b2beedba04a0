//! The timer that the periodic chores share.
//!
//! Waking a thread costs more than most chores' checks. So **all periods count from one instant, and
//! chores whose periods are multiples of each other are due together.** Each chore keeps its own
//! task, so a slow one delays no other.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, which should be a multiple of half a second. The sleep
/// is never longer than `period`, but can be very short. So it is no pause between retries.
pub(crate) fn next_round(period: Duration) -> Sleep {
    let origin = *ORIGIN;
    sleep_until(origin + next_multiple(origin.elapsed(), period))
}

fn next_multiple(elapsed: Duration, period: Duration) -> Duration {
    let excess_nanos = elapsed.as_nanos() % period.as_nanos();
    elapsed + period - Duration::from_nanos(excess_nanos as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chores_are_due_together_and_none_waits_for_longer_than_its_period() {
        for (elapsed_ms, period_ms, due_ms) in [
            (1501, 500, 2000),
            (1000, 1000, 2000),
            (1999, 1000, 2000),
            (7, 2000, 2000),
            (2000, 500, 2500),
        ] {
            let elapsed = Duration::from_millis(elapsed_ms);
            let due = next_multiple(elapsed, Duration::from_millis(period_ms));
            assert_eq!(due, Duration::from_millis(due_ms), "at {elapsed_ms} ms");
        }
    }
}
