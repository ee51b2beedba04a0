//! The archive's age: the time since a restore would last have reached every write of this member.
//!
//! It uses only the monotonic clock. Only evidence lowers it, so it grows whatever else goes wrong,
//! and a change of leader does not reset it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Half an hour of constant writes. Beyond that, every second note is dropped.
const MAX_NOTES: usize = 4096;

pub(super) struct ArchiveAge {
    /// Applied indexes, each with the last time at which it was the newest. Sorted.
    applied: VecDeque<(u64, Instant)>,
    complete_at: Instant,
}

impl ArchiveAge {
    pub(super) fn new(now: Instant) -> ArchiveAge {
        ArchiveAge {
            applied: VecDeque::new(),
            complete_at: now,
        }
    }

    pub(super) fn at(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.complete_at)
    }

    pub(super) fn note_applied(&mut self, index: u64, now: Instant) {
        if self.applied.back().is_some_and(|(last, _)| *last == index) {
            self.applied.pop_back();
        }
        if self.applied.len() >= MAX_NOTES {
            self.applied = self.applied.iter().copied().step_by(2).collect();
        }
        self.applied.push_back((index, now));
    }

    /// A leader's evidence: a restore reaches entry `index`, as far as is known until `trusted_until`.
    pub(super) fn note_reach(&mut self, index: u64, trusted_until: Instant) {
        let reached = self.applied.iter().rfind(|(applied, _)| *applied <= index);
        self.complete_at = match (reached, self.applied.front()) {
            (Some((_, at)), _) => trusted_until.min(*at),
            (None, Some((_, first))) => self.complete_at.min(*first),
            (None, None) => self.complete_at,
        };
    }

    /// A follower's evidence: a new heartbeat has this age.
    pub(super) fn note_heartbeat(&mut self, age: Duration, now: Instant) {
        self.complete_at = now.checked_sub(age).unwrap_or(self.complete_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evidence_lowers_the_age() {
        let began = Instant::now();
        let (at, mut age) = (
            |second| began + Duration::from_secs(second),
            ArchiveAge::new(began),
        );
        for (index, second) in [(5, 0), (5, 10), (7, 20), (9, 30), (9, 100)] {
            age.note_applied(index, at(second));
        }
        for (reach, trusted_until, expected) in
            [(9, 200, 0), (9, 70, 30), (8, 200, 80), (0, 200, 90)]
        {
            age.note_reach(reach, at(trusted_until));
            assert_eq!(age.at(at(100)).as_secs(), expected, "{reach}");
        }
        // A follower that has just started becomes the leader of a broken archive.
        age.note_heartbeat(Duration::from_secs(500), at(100));
        age.note_reach(0, at(200));
        assert_eq!(age.at(at(100)).as_secs(), 500);
    }
}
