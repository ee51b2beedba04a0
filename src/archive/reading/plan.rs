//! Decides from the names of objects which base and segments of a line lead to a target.

use super::lines::Line;
use super::runs::Run;
use crate::archive::format::{BaseName, ClockStep, Moment, ParentRun, SegmentName, Time};
use crate::archive::{ArchiveError, Bucket};

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Newest,
    /// The state right after the write that made this revision.
    Revision(i64),
    /// The newest state that is known to have existed by this time.
    Time(Time),
    /// Like `Time`, among the entries between two steps of the clock.
    TimeAmong {
        time: Time,
        after: u64,
        last: u64,
    },
    /// The state after this entry.
    Entry(u64),
}

impl Target {
    /// Returns one target for each time that the line's clock passed this one. There are several if
    /// the clock went back. A target that is not a time is returned unchanged.
    pub(super) fn occurrences_in(self, line: &Line) -> Vec<Target> {
        let Target::Time(time) = self else {
            return vec![self];
        };

        let mut occurrences = Vec::new();
        let mut after = 0;
        let mut from = line.first_base().map_or(time, |base| base.time());
        for step in line.clock_steps() {
            let last = step.from.index;
            // The clock has run on for a while after its last reading.
            if (from.0..=step.from.time_ms + ClockStep::MIN_MS).contains(&time.0) {
                occurrences.push(Target::TimeAmong { time, after, last });
            }
            from = step.to;
            after = last;
        }
        if from <= time {
            let last = u64::MAX;
            occurrences.push(Target::TimeAmong { time, after, last });
        }
        occurrences
    }

    pub(super) fn is_before(self, moment: Moment) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision < moment.revision,
            Target::Time(time) => time < moment.time(),
            Target::TimeAmong { time, after, last } => {
                moment.index > last || (moment.index > after && time < moment.time())
            }
            Target::Entry(index) => index < moment.index,
        }
    }

    pub(super) fn is_reached_at(self, moment: Moment) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision <= moment.revision,
            Target::Time(time) => time <= moment.time(),
            Target::TimeAmong { time, after, last } => {
                moment.index >= last || (moment.index > after && time <= moment.time())
            }
            Target::Entry(index) => index <= moment.index,
        }
    }
}

/// A base to load, and the segments to replay on it. No entry between them is missing.
pub(super) struct Plan<'a> {
    pub(super) base: (&'a Run, &'a BaseName),
    pub(super) segments: Vec<(&'a Run, &'a SegmentName)>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        bucket: &Bucket,
        line: &'a Line,
        target: Target,
    ) -> Result<Plan<'a>, ArchiveError> {
        // Stop at the first base that is too new, in case a later leader's clock was behind.
        let bases = || {
            line.bases()
                .take_while(|(_, base)| !target.is_before(base.moment))
        };
        let plan_from = |base| {
            let (plan, gap) = Plan::from_base(bucket, line, base, |end| target.is_reached_at(end));
            match gap {
                None => Ok(plan),
                Some(gap) => Err(gap),
            }
        };

        // A base that has the wanted revision may also have later changes of users and leases.
        if let Target::Revision(_) = target
            && let Some(base) = bases()
                .filter(|(_, base)| !target.is_reached_at(base.moment))
                .last()
            && let Ok(plan) = plan_from(base)
            && target.is_reached_at(plan.end())
        {
            return Ok(plan);
        }

        let Some(base) = bases().last() else {
            return Err(match line.first_base() {
                Some(first) => {
                    ArchiveError::Target(format!("the oldest state in the archive is {first}"))
                }
                None => missing_base(bucket, line.oldest_run()),
            });
        };
        let plan = plan_from(base)?;
        let end = plan.end();
        if target.is_reached_at(end) {
            return Ok(plan);
        }

        // The plan ends before the target. That is acceptable only at the end of the line, and only
        // for a target that does not name an exact state.
        let newest = line.span().to;
        if end.index < newest.index {
            return Err(ArchiveError::Target(format!(
                "the archive has no entries between {end} and {newest}"
            )));
        }
        if matches!(target, Target::Revision(_) | Target::Entry(_)) {
            return Err(ArchiveError::Target(format!(
                "the newest state in the archive is {end}"
            )));
        }
        Ok(plan)
    }

    /// Follows the segments after `base`, until `is_enough` or the line ends. If a gap comes
    /// first, returns the plan up to the gap, and an error that explains it.
    pub(super) fn from_base(
        bucket: &Bucket,
        line: &'a Line,
        base: (&'a Run, &'a BaseName),
        is_enough: impl Fn(Moment) -> bool,
    ) -> (Plan<'a>, Option<ArchiveError>) {
        let segments = Vec::new();
        let mut plan = Plan { base, segments };
        for (run, segment) in line.segments() {
            let end = plan.end();
            if is_enough(end) {
                break;
            } else if segment.first > end.index + 1 {
                return (plan, Some(gap(bucket, line, end, run, segment)));
            } else if segment.end.index > end.index {
                // The writer does not check a segment that the next run repeats.
                let is_repeated =
                    |(_, earlier): &mut (_, &SegmentName)| earlier.first >= segment.first;
                while plan.segments.pop_if(is_repeated).is_some() {}
                debug_assert!(
                    segment.first <= plan.end().index + 1,
                    "dropping repeated segments must not leave a gap"
                );
                plan.segments.push((run, segment));
            }
        }
        (plan, None)
    }

    pub(super) fn end(&self) -> Moment {
        let (_, base) = self.base;
        self.segments
            .last()
            .map_or(base.moment, |(_, segment)| segment.end)
    }
}

/// Explains why the line that begins with `run` has no base.
fn missing_base(bucket: &Bucket, run: &Run) -> ArchiveError {
    if let Err(problem) = &run.start {
        return ArchiveError::Target(format!("{problem}, and the line has no later base"));
    }
    let continues = |parent: &&ParentRun| {
        run.start
            .as_ref()
            .is_ok_and(|start| start.first <= parent.last)
    };
    match run.parent().filter(continues) {
        Some(parent) => {
            bucket.object_error(&parent.run, "is missing, and the line has no later base")
        }
        None => bucket.object_error(
            &run.name.bases(),
            "is missing: the line has no base yet, or has lost it",
        ),
    }
}

/// Explains why `next` does not follow `end`.
fn gap(bucket: &Bucket, line: &Line, end: Moment, run: &Run, next: &SegmentName) -> ArchiveError {
    let later = line.bases().find(|(_, base)| base.moment.index > end.index);
    let later = later.map_or(String::new(), |(_, base)| {
        format!(", and again from {}", base.moment)
    });
    let advice = format!("a restore is possible up to {end}{later}");

    let is_first = run
        .start
        .as_ref()
        .is_ok_and(|start| start.first == next.first);
    let lost = match run.parent().filter(|_| is_first) {
        Some(parent) if parent.last <= end.index => {
            let reason = "the archive has a gap, because the leader could not write to it";
            return ArchiveError::Target(format!("{reason}; {advice}"));
        }
        Some(parent) => format!("{}/log/{:020}", parent.run, parent.last),
        None => run.name.segments_from(next.first - 1),
    };
    bucket.object_error(&format!("{lost}-*"), format!("is missing; {advice}"))
}
