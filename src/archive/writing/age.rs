//! The archive's age: how far the archive lags behind this member (`stele_archive_age_seconds`).
//!
//! The age is `now - complete_at`, where `complete_at` is the latest time up to which all writes are
//! known to be restorable. It grows by itself, and only evidence lowers it. So a task that hangs
//! cannot make the archive look current, and a change of leader does not reset the age.
//!
//! **The leader** asks its [`RestoreChain`](super::chain::RestoreChain) for the last entry that can be
//! restored, and converts that index to a time with samples of its own applied index:
//!
//! ```text
//!  applied index                      5      7      9
//!  last sampled at second            10     20    100 (now)
//!  age if a restore ends there       90     80      0
//! ```
//!
//! An idle cluster therefore has age 0, however old its last upload is. But a bucket can lose objects,
//! so the leader trusts the chain only for a limited time after `checks` has compared it with the
//! bucket. After that time, the age grows even without writes.
//!
//! **A follower** adopts the age in each new heartbeat that the leader writes to the bucket
//! (`heartbeats`). It takes samples too, because it may become the leader.
//!
//! `Archiver::update_age` supplies the samples and the leader's evidence, and
//! `Archiver::keep_publishing_age` sets the metric. All times are from this member's monotonic clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Enough for at least a quarter of an hour of constant writes. At this limit, every other sample is
/// dropped, which makes the age less precise.
const MAX_SAMPLES: usize = 4096;

pub(super) struct ArchiveAge {
    /// One sample per applied index, oldest first.
    samples: VecDeque<AppliedSample>,
    /// All writes that were applied up to this time can be restored. Until the first evidence, this
    /// is the time at which the member started.
    complete_at: Instant,
}

#[derive(Clone, Copy)]
struct AppliedSample {
    index: u64,
    /// The last time at which `index` was seen to be the applied index.
    last_seen_at: Instant,
}

impl ArchiveAge {
    pub(super) fn new(now: Instant) -> ArchiveAge {
        ArchiveAge {
            samples: VecDeque::new(),
            complete_at: now,
        }
    }

    pub(super) fn at(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.complete_at)
    }

    /// Records that `index` is the applied index at `now`. This alone does not change the age.
    pub(super) fn record_applied(&mut self, index: u64, now: Instant) {
        if self.samples.back().is_some_and(|last| last.index == index) {
            self.samples.pop_back();
        }
        if self.samples.len() >= MAX_SAMPLES {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        self.samples.push_back(AppliedSample {
            index,
            last_seen_at: now,
        });
    }

    /// Records a leader's evidence: the entries up to `index` can be restored. It proves nothing about
    /// the time after `trusted_until`. If objects were lost, `index` falls and the age jumps up.
    pub(super) fn record_restorable(&mut self, index: u64, trusted_until: Instant) {
        let newest_restorable = self.samples.iter().rfind(|sample| sample.index <= index);
        if let Some(sample) = newest_restorable {
            self.complete_at = sample.last_seen_at.min(trusted_until);
        } else if let Some(oldest) = self.samples.front() {
            // The archive ends before all samples, so it is at least as old as the oldest one.
            self.complete_at = self.complete_at.min(oldest.last_seen_at);
        }
    }

    /// Records a follower's evidence: it has just read a new heartbeat that reports `age`.
    pub(super) fn record_heartbeat(&mut self, age: Duration, now: Instant) {
        if let Some(complete_at) = now.checked_sub(age) {
            self.complete_at = complete_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evidence_lowers_the_age() {
        let began = Instant::now();
        let at = |second| began + Duration::from_secs(second);
        let mut age = ArchiveAge::new(began);
        for (index, second) in [(5, 0), (5, 10), (7, 20), (9, 30), (9, 100)] {
            age.record_applied(index, at(second));
        }
        for (restorable, trusted_until, expected) in
            [(9, 200, 0), (9, 70, 30), (8, 200, 80), (0, 200, 90)]
        {
            age.record_restorable(restorable, at(trusted_until));
            assert_eq!(age.at(at(100)).as_secs(), expected, "{restorable}");
        }
        // A follower that has just started becomes the leader of a broken archive.
        age.record_heartbeat(Duration::from_secs(500), at(100));
        age.record_restorable(0, at(200));
        assert_eq!(age.at(at(100)).as_secs(), 500);
    }
}
