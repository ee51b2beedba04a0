//! The objects that a restore of the newest state needs, as far as the leader knows them to exist.
//!
//! Uploads add objects, and checks remove those that are lost. The remaining objects determine the
//! last restorable entry, which `age` converts to a time, and whether a new base is needed. Nothing
//! here does I/O.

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
    pub(super) base: Option<ChainBase>,
    /// Sorted by their last entries.
    pub(super) segments: Vec<ChainSegment>,
    /// The runs from the base's to the parent of the current one. A restore needs their `start`
    /// objects, which link them.
    pub(super) earlier_runs: Vec<Arc<RunName>>,
    /// Whether an earlier run has another release or forced term, so a replay could differ.
    pub(super) has_other_rules: bool,
    /// The last entry that the current run has uploaded. 0 before its first segment.
    pub(super) uploaded: u64,
    /// When the chain was last compared with the bucket. `None` unless this member writes a run.
    pub(super) checked_at: Option<Instant>,
}

/// A base, and the run that wrote it.
#[derive(Clone)]
pub(super) struct ChainBase {
    pub(super) run: Arc<RunName>,
    pub(super) name: BaseName,
}

/// A segment, and the run that wrote it.
#[derive(Clone)]
pub(super) struct ChainSegment {
    run: Arc<RunName>,
    name: SegmentName,
}

/// The full name and the size that a base or a segment must have in the bucket.
pub(super) struct ChainObject {
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl RestoreChain {
    /// The last entry that can be restored: the end of the segments that follow the base without a
    /// gap. Returns 0 if there is no base.
    pub(super) fn restorable_index(&self) -> u64 {
        let Some(base) = &self.base else {
            return 0;
        };
        let mut last = base.name.moment.index;
        for segment in &self.segments {
            if segment.name.first <= last + 1 {
                last = last.max(segment.name.end.index);
            }
        }
        last
    }

    /// Appends a segment. It replaces those whose entries it repeats, as it does in a restore.
    pub(super) fn add_segment(&mut self, run: &Arc<RunName>, name: SegmentName) {
        while let Some(last) = self.segments.last()
            && last.name.first >= name.first
        {
            self.segments.pop();
        }
        self.segments.push(ChainSegment {
            run: run.clone(),
            name,
        });
    }

    /// Makes the chain begin at a new base. `run` must be the current run.
    pub(super) fn add_base(&mut self, run: &Arc<RunName>, name: BaseName) {
        self.base = Some(ChainBase {
            run: run.clone(),
            name,
        });
        self.segments
            .retain(|segment| segment.name.end.index > name.moment.index);
        self.earlier_runs.clear();
        self.has_other_rules = false;
    }

    /// Lists the base, and then the segments.
    pub(super) fn objects(&self) -> Vec<ChainObject> {
        let base = self.base.iter().map(|base| ChainObject {
            name: base.run.base(base.name.moment),
            bytes: base.name.bytes,
        });
        let segments = self.segments.iter().map(|segment| ChainObject {
            name: segment.run.segment(&segment.name),
            bytes: segment.name.bytes,
        });
        base.chain(segments).collect()
    }

    /// Removes an object that is missing or damaged. Returns whether the chain still needed it.
    pub(super) fn remove_lost(&mut self, object: &str) -> bool {
        // Without the `start` of an earlier run, a restore cannot get from this run to the base.
        let is_link = self.earlier_runs.iter().any(|run| run.start() == object);
        let lost_base = self
            .base
            .take_if(|base| is_link || base.run.base(base.name.moment) == object);

        let count_before = self.segments.len();
        if let Some(lost) = SegmentName::parse(object, 0) {
            // Comparing the ends first avoids formatting the name of every segment.
            let is_lost = |segment: &ChainSegment| {
                segment.name.end == lost.end && segment.run.segment(&segment.name) == object
            };
            self.segments.retain(|segment| !is_lost(segment));
        }
        lost_base.is_some() || self.segments.len() < count_before
    }

    /// Whether a new base is due. `interval` is the usual time between two bases.
    pub(super) fn needs_base(&self, now: Time, interval: Duration) -> bool {
        let Some(ChainBase { name: base, .. }) = &self.base else {
            return true;
        };
        let has_hole = self.restorable_index() < self.uploaded;
        if has_hole || self.has_other_rules {
            return true;
        }

        let log_bytes: u64 = self.segments.iter().map(|segment| segment.name.bytes).sum();
        let is_long = log_bytes > base.bytes.max(MIN_LOG_BYTES)
            || self.segments.len() > MAX_SEGMENTS
            || self.earlier_runs.len() > MAX_EARLIER_RUNS;
        let since_base_ms = now.0 - base.moment.time_ms;
        let is_recent = (-CLOCK_SKEW_MS..interval.as_millis() as i64).contains(&since_base_ms);
        let has_new_entries = self.uploaded > base.moment.index;
        has_new_entries && (is_long || !is_recent)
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
        let run = Arc::new(RunName::after(None, 1));
        let mut chain = RestoreChain::default();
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
    fn each_lost_object_lowers_the_restorable_index_and_needs_a_base() {
        let whole = chain(1, 1, 10);
        for (object, restorable) in whole.objects().iter().zip([0, 7, 8, 9]) {
            let mut broken = whole.clone();
            assert!(broken.remove_lost(&object.name));
            assert!(!broken.remove_lost(&object.name));
            assert_eq!(broken.restorable_index(), restorable);
            assert!(broken.needs_base(Time(0), DAY));
        }
    }
}
