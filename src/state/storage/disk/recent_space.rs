//! Tells how much of a volume's free space has become free only recently.
//!
//! Members may share a volume. One of them gives back ballast for a flush, and the others must not
//! refill their reserves from that space. They cannot see the flush, but it takes the space within
//! seconds.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Longer than a flush takes on a healthy disk.
const RECENT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct RecentSpace {
    /// The measurements since the last one that is not recent, oldest first.
    measured: VecDeque<(Instant, u64)>,
}

impl RecentSpace {
    /// Records the sum of the free space and the member's own ballast, which its refills do not
    /// change. Returns by how much that sum has recently been lower.
    pub(super) fn record(&mut self, bytes: u64, now: Instant) -> u64 {
        self.measured.push_back((now, bytes));
        while let Some((at, _)) = self.measured.get(1)
            && *at + RECENT <= now
        {
            self.measured.pop_front();
        }

        let least_bytes = self.measured.iter().map(|(_, bytes)| *bytes).min();
        bytes - least_bytes.unwrap_or(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_recent_for_three_seconds_after_it_was_first_seen() {
        let began = Instant::now();
        let mut space = RecentSpace::default();
        for (seconds, bytes, recent_bytes) in [
            (0, 100, 0),
            (1, 130, 30),
            (2, 90, 0),
            (10, 130, 40),
            (12, 150, 60),
            (13, 150, 20),
            (15, 150, 0),
        ] {
            let now = began + Duration::from_secs(seconds);
            assert_eq!(space.record(bytes, now), recent_bytes, "at {seconds} s");
        }
    }
}
