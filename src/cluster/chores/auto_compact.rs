//! Automatic compaction, by number of revisions or by age.
//!
//! Implements the two schedules of `--auto-compaction-mode`. Neither compacts a revision that the
//! retention setting says to keep. The schedules take the time as an argument; only [`run`] reads
//! the clock. Followers sample revisions too, but only the leader proposes compactions (CMP-12).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::cluster::consensus::{Consensus, ProposeError};
use crate::proto::etcdserverpb::CompactionRequest;
use crate::state::machine::CommandError;
use crate::state::machine::command::Origin;
use crate::state::mvcc::Store;

/// How often the revision mode checks whether to compact (CMP-11).
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The maximum time between two periodic compactions, however long the retention is (CMP-12).
const MAX_PERIODIC_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Samples taken within one compaction interval (CMP-12).
const SAMPLES_PER_INTERVAL: u32 = 10;

/// How much history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Keep all history.
    Off,
    /// Keep this many revisions (CMP-11).
    Revision(i64),
    /// Keep the revisions that are younger than this duration (CMP-12).
    Periodic(Duration),
}

/// Runs until consensus stops. Returns at once if automatic compaction is off.
pub(crate) async fn run(consensus: Consensus, store: Store, mode: Mode) {
    let mut schedule: Box<dyn Schedule> = match mode {
        Mode::Revision(keep) if keep > 0 => Box::new(ByRevision::new(keep)),
        Mode::Periodic(period) if !period.is_zero() => {
            Box::new(ByAge::new(period, store.revision(), Instant::now()))
        }
        Mode::Off | Mode::Revision(_) | Mode::Periodic(_) => return,
    };
    loop {
        tokio::select! {
            () = tokio::time::sleep(schedule.interval()) => {}
            () = consensus.stopped() => return,
        }
        let is_leader = consensus.status().is_leader;
        let due = schedule.sample(store.revision(), is_leader, Instant::now());
        let Some(revision) = due else { continue };
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        match consensus.propose(Origin::Member, request).await {
            Ok(_) => {
                tracing::info!(revision, "compacted automatically");
                schedule.compacted(revision, Instant::now());
            }
            // A client has compacted further already.
            Err(ProposeError::Rejected(CommandError::Compacted)) => {
                schedule.compacted(revision, Instant::now());
            }
            Err(ProposeError::Stopped) => return,
            Err(error) => {
                tracing::warn!(revision, %error, "automatic compaction failed, will retry");
            }
        }
    }
}

/// When to compact, and to which revision.
trait Schedule: Send {
    /// The time between two samples.
    fn interval(&self) -> Duration;
    /// Records the store's current revision. Returns the revision to compact to, if one is due.
    fn sample(&mut self, revision: i64, is_leader: bool, now: Instant) -> Option<i64>;
    /// Records a successful compaction.
    fn compacted(&mut self, revision: i64, now: Instant);
}

/// Keeps a number of revisions.
#[derive(Debug)]
struct ByRevision {
    keep: i64,
    last_compacted: i64,
}

impl ByRevision {
    fn new(keep: i64) -> ByRevision {
        ByRevision {
            keep,
            last_compacted: 0,
        }
    }
}

impl Schedule for ByRevision {
    fn interval(&self) -> Duration {
        REVISION_INTERVAL
    }

    fn sample(&mut self, revision: i64, is_leader: bool, _now: Instant) -> Option<i64> {
        let target = revision.saturating_sub(self.keep);
        let is_due = is_leader && target > 0 && target != self.last_compacted;
        is_due.then_some(target)
    }

    fn compacted(&mut self, revision: i64, _now: Instant) {
        self.last_compacted = revision;
    }
}

/// Keeps the history of the last `period`. The schedule samples the store's revision regularly, and
/// compacts to the oldest sample once that sample is a full period old.
#[derive(Debug)]
struct ByAge {
    period: Duration,
    /// The most recently sampled revisions, oldest first. They cover one retention period.
    samples: VecDeque<i64>,
    /// Time to wait after `last_success`. It is `period` before the first compaction, and the
    /// compaction interval afterwards.
    wait: Duration,
    last_success: Instant,
    last_compacted: i64,
}

impl ByAge {
    fn new(period: Duration, revision: i64, now: Instant) -> ByAge {
        ByAge {
            period,
            samples: VecDeque::from([revision]),
            wait: period,
            last_success: now,
            last_compacted: 0,
        }
    }

    /// The time between two compactions.
    fn compact_interval(&self) -> Duration {
        self.period.min(MAX_PERIODIC_INTERVAL)
    }

    /// The number of samples in a period, including both ends: about 7,000 for a month.
    fn max_samples(&self) -> usize {
        let spans = self.period.as_nanos() / self.interval().as_nanos().max(1);
        usize::try_from(spans).map_or(usize::MAX, |spans| spans + 1)
    }
}

impl Schedule for ByAge {
    fn interval(&self) -> Duration {
        self.compact_interval() / SAMPLES_PER_INTERVAL
    }

    fn sample(&mut self, revision: i64, is_leader: bool, now: Instant) -> Option<i64> {
        let oldest = *self.samples.front().expect("never empty");
        let is_old_enough = now.saturating_duration_since(self.last_success) >= self.wait;
        // As in etcd's v3compactor/periodic.go, `oldest` is read before the new sample evicts it.
        // As a result, every compaction after the first keeps one extra sampling interval of
        // history.
        self.samples.push_back(revision);
        if self.samples.len() > self.max_samples() {
            self.samples.pop_front();
        }
        if !is_leader || !is_old_enough || oldest == self.last_compacted {
            return None;
        }
        self.wait = self.compact_interval();
        Some(oldest)
    }

    fn compacted(&mut self, revision: i64, now: Instant) {
        self.last_compacted = revision;
        self.last_success = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Runs a schedule in simulated time, for the duration `total`. Returns the minute and the
    /// target revision of each compaction.
    fn drive(
        schedule: &mut dyn Schedule,
        start: Instant,
        total: Duration,
        is_leader: impl Fn(Duration) -> bool,
        revision: impl Fn(Duration) -> i64,
    ) -> Vec<(u64, i64)> {
        let mut compactions = Vec::new();
        let mut elapsed = Duration::ZERO;
        loop {
            elapsed += schedule.interval();
            if elapsed > total {
                return compactions;
            }
            let now = start + elapsed;
            if let Some(to) = schedule.sample(revision(elapsed), is_leader(elapsed), now) {
                schedule.compacted(to, now);
                compactions.push((elapsed.as_secs() / 60, to));
            }
        }
    }

    /// One revision a minute.
    fn by_minute(elapsed: Duration) -> i64 {
        (elapsed.as_secs() / 60) as i64 + 1
    }

    #[test]
    fn by_revision_keeps_a_distance() {
        let mut schedule = ByRevision::new(10);
        let compactions = drive(
            &mut schedule,
            Instant::now(),
            MINUTE * 20,
            |_| true,
            by_minute,
        );
        assert_eq!(compactions, [(10, 1), (15, 6), (20, 11)]);
    }

    #[test]
    fn by_revision_does_not_repeat_itself() {
        let mut schedule = ByRevision::new(10);
        let compactions = drive(
            &mut schedule,
            Instant::now(),
            MINUTE * 60,
            |_| true,
            |_| 100,
        );
        assert_eq!(compactions, [(5, 90)]);
    }

    #[test]
    fn a_short_period_is_compacted_once_a_period() {
        let start = Instant::now();
        let mut schedule = ByAge::new(MINUTE * 10, 1, start);
        assert_eq!(schedule.interval(), MINUTE);
        let compactions = drive(&mut schedule, start, MINUTE * 40, |_| true, by_minute);
        // The first compaction keeps ten minutes of history, the later ones eleven.
        assert_eq!(compactions, [(10, 1), (20, 10), (30, 20), (40, 30)]);
    }

    #[test]
    fn a_long_period_waits_for_itself_and_then_goes_by_the_hour() {
        let start = Instant::now();
        let mut schedule = ByAge::new(MINUTE * 60 * 5, 1, start);
        assert_eq!(schedule.interval(), MINUTE * 6);
        let hours = MINUTE * 60 * 8;
        let compactions = drive(&mut schedule, start, hours, |_| true, by_minute);
        let expected = [(300, 1), (360, 55), (420, 115), (480, 175)];
        assert_eq!(compactions, expected);
    }

    #[test]
    fn an_idle_store_is_not_compacted_again() {
        let start = Instant::now();
        let mut schedule = ByAge::new(MINUTE * 10, 7, start);
        let compactions = drive(&mut schedule, start, MINUTE * 60, |_| true, |_| 7);
        assert_eq!(compactions, [(10, 7)]);
    }

    #[test]
    fn only_the_leader_compacts_and_its_samples_are_complete() {
        let start = Instant::now();
        let mut schedule = ByAge::new(MINUTE * 10, 1, start);
        let leads_from = MINUTE * 25;
        let compactions = drive(
            &mut schedule,
            start,
            MINUTE * 40,
            |elapsed| elapsed >= leads_from,
            by_minute,
        );
        assert_eq!(compactions, [(25, 15), (35, 25)]);
    }
}
