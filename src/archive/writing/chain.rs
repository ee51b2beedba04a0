//! The objects that a restore of the newest state needs, as far as the leader knows them to exist.
//!
//! Uploads add objects, and checks remove those that are lost. The age and the need for a base both
//! follow from what is left. Nothing here does I/O.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::archive::format::{BaseName, RunName, SegmentName, Time};

/// Fewer bytes of segments replay within seconds, and are not worth a base.
const MIN_LOG_BYTES: u64 = 256 << 20;

/// These limit the requests of a check and of a restore.
const MAX_SEGMENTS: usize = 10_000;
const MAX_EARLIER_RUNS: usize = 32;

/// A base from further in the future has the time of a wrong clock.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Clone, Default)]
pub(super) struct RestoreChain {
    pub(super) base: Option<(Arc<RunName>, BaseName)>,
    /// Sorted by their last entries.
    pub(super) segments: Vec<(Arc<RunName>, SegmentName)>,
    /// The runs from the base's to the parent of the current one. Their starts link them.
    pub(super) earlier_runs: Vec<Arc<RunName>>,
    /// Whether one of those has another release or forced term.
    pub(super) has_other_rules: bool,
    /// The last entry that the current run has uploaded. 0 before its first segment.
    pub(super) uploaded: u64,
    /// `None` unless this member writes a run.
    pub(super) checked_at: Option<Instant>,
}

impl RestoreChain {
    /// The last entry that a restore reaches, or 0.
    pub(super) fn reach(&self) -> u64 {
        let Some((_, base)) = &self.base else {
            return 0;
        };
        self.segments
            .iter()
            .fold(base.moment.index, |end, (_, it)| {
                match it.first <= end + 1 {
                    true => end.max(it.end.index),
                    false => end,
                }
            })
    }

    /// The segment replaces those whose entries it repeats, as it does in a restore.
    pub(super) fn add_segment(&mut self, run: &Arc<RunName>, segment: SegmentName) {
        while self
            .segments
            .pop_if(|(_, it)| it.first >= segment.first)
            .is_some()
        {}
        self.segments.push((run.clone(), segment));
    }

    /// `run` is the current run.
    pub(super) fn add_base(&mut self, run: &Arc<RunName>, base: BaseName) {
        self.base = Some((run.clone(), base));
        self.segments
            .retain(|(_, it)| it.end.index > base.moment.index);
        self.earlier_runs.clear();
        self.has_other_rules = false;
    }

    /// The names and sizes of the base and the segments.
    pub(super) fn objects(&self) -> Vec<(String, u64)> {
        let base = self
            .base
            .iter()
            .map(|(run, it)| (run.base(it.moment), it.bytes));
        base.chain(
            self.segments
                .iter()
                .map(|(run, it)| (run.segment(it), it.bytes)),
        )
        .collect()
    }

    /// Returns whether the chain still needed the object.
    pub(super) fn lose(&mut self, object: &str) -> bool {
        let is_link = self.earlier_runs.iter().any(|run| run.start() == object);
        let base = self
            .base
            .take_if(|(run, it)| is_link || run.base(it.moment) == object);
        let (count, lost) = (self.segments.len(), SegmentName::parse(object, 0));
        if let Some(lost) = lost {
            self.segments
                .retain(|(run, it)| it.end != lost.end || run.segment(it) != object);
        }
        base.is_some() || self.segments.len() < count
    }

    pub(super) fn needs_base(&self, now: Time, interval: Duration) -> bool {
        let Some((_, base)) = self.base.as_ref().filter(|_| self.reach() >= self.uploaded) else {
            return true;
        };
        let log_bytes: u64 = self.segments.iter().map(|(_, it)| it.bytes).sum();
        let is_long = log_bytes > base.bytes.max(MIN_LOG_BYTES)
            || self.segments.len() > MAX_SEGMENTS
            || self.earlier_runs.len() > MAX_EARLIER_RUNS;
        let is_recent =
            (-CLOCK_SKEW_MS..interval.as_millis() as i64).contains(&(now.0 - base.moment.time_ms));
        self.has_other_rules || (self.uploaded > base.moment.index && (is_long || !is_recent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Moment;

    const MIB: u64 = 1 << 20;
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    /// A base at entry 7, and one segment for each later entry.
    fn chain(base_mib: u64, segment_mib: u64, uploaded: u64) -> RestoreChain {
        let (run, mut chain) = (Arc::new(RunName::after(None, 1)), RestoreChain::default());
        let at = |index| Moment {
            index,
            ..Moment::default()
        };
        chain.add_base(
            &run,
            BaseName {
                moment: at(7),
                bytes: base_mib * MIB,
            },
        );
        for first in 8..=uploaded {
            chain.add_segment(
                &run,
                SegmentName {
                    first,
                    end: at(first),
                    bytes: segment_mib * MIB,
                },
            );
        }
        RestoreChain { uploaded, ..chain }
    }

    #[test]
    fn a_base_is_due_after_a_change_if_the_last_is_old_or_outweighed() {
        for (base_mib, log_mib, index, age_hours, is_due) in [
            (1, 0, 7, 100, false),
            (1, 0, 8, 23, false),
            (1, 0, 8, 24, true),
            (1, 0, 8, -1, true),
            (1, 0, 10_008, 0, true),
            (1, 256, 8, 0, false),
            (1, 258, 8, 0, true),
            (1000, 998, 8, 0, false),
            (1000, 1002, 8, 0, true),
        ] {
            let found =
                chain(base_mib, log_mib, index).needs_base(Time(age_hours * 3_600_000), DAY);
            assert_eq!(found, is_due, "{base_mib} {log_mib} {index} {age_hours}");
        }
    }

    #[test]
    fn each_lost_object_shortens_the_reach_and_needs_a_base() {
        let whole = chain(1, 1, 10);
        for ((object, _), reach) in whole.objects().iter().zip([0, 7, 8, 9]) {
            let mut broken = whole.clone();
            assert!(broken.lose(object) && !broken.lose(object));
            assert_eq!(
                (broken.reach(), broken.needs_base(Time(0), DAY)),
                (reach, true)
            );
        }
    }
}
