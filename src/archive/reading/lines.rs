//! Chains runs into lines. A line is one history.
//!
//! Each run with its ancestors is a candidate. A candidate is not a separate line if a longer line
//! has its last proposal. That is how a deposed leader's late segments differ from a real fork,
//! such as a cluster that was started from a copy of the data directory.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::runs::{Run, get_segment, read_runs};
use crate::archive::error::unless_bad_object;
use crate::archive::format::{
    ArchiveOwner, BaseName, ClockStep, Moment, SegmentName, Time, WriterHeartbeat,
};
use crate::archive::{ArchiveError, Bucket};

/// After the first listing has worked, a reader repeats a failing request for this long.
/// `object_store` repeats it with the same credentials, and those of a role may have only five
/// minutes left.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4 * 60);

/// Two first bases within this time may be from successive leaders of one cluster.
const TWIN_BASES_MS: u64 = 60_000;

/// A chain of runs that continue each other. It has at least one run.
#[derive(Debug)]
pub(crate) struct Line {
    /// Each run, oldest first, with its last entry that belongs to this line.
    pub(in crate::archive) parts: Vec<(Arc<Run>, u64)>,
    /// Other runs that have nothing but copies of this line's entries.
    pub(in crate::archive) repeats: Vec<Arc<Run>>,
}

/// A base and the segments that follow it without a gap. All moments in it can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) from: Moment,
    pub(crate) to: Moment,
}

impl Line {
    fn ending_in(run: &Arc<Run>, runs: &HashMap<&str, &Arc<Run>>) -> Line {
        let parent_of = |(run, _): &(Arc<Run>, u64)| {
            let parent = run.parent()?;
            Some((Arc::clone(runs.get(parent.run.as_str())?), parent.last))
        };
        let chain = std::iter::successors(Some((run.clone(), u64::MAX)), parent_of);
        // The limit ends a cycle, which only a forged archive has.
        let mut parts: Vec<_> = chain.take(runs.len()).collect();
        parts.reverse();
        let repeats = Vec::new();
        Line { parts, repeats }
    }

    pub(super) fn oldest_run(&self) -> &Arc<Run> {
        let (run, _) = self.parts.first().expect("a line has a run");
        run
    }

    pub(in crate::archive) fn newest_run(&self) -> &Arc<Run> {
        let (run, _) = self.parts.last().expect("a line has a run");
        run
    }

    /// The short name of the newest run.
    pub(crate) fn name(&self) -> &str {
        self.newest_run().name.short()
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.newest_run().name.cluster_id
    }

    pub(in crate::archive) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.repeats
            .iter()
            .chain(self.parts.iter().map(|(run, _)| run))
    }

    pub(in crate::archive) fn has(&self, name: &str) -> bool {
        self.runs().any(|run| run.name.text == name)
    }

    pub(in crate::archive) fn bases(&self) -> impl DoubleEndedIterator<Item = (&Run, &BaseName)> {
        self.parts.iter().flat_map(|(run, last)| {
            let count = run.bases.partition_point(|base| base.moment.index <= *last);
            run.bases[..count].iter().map(move |base| (&**run, base))
        })
    }

    /// The moment of the line's oldest base.
    pub(super) fn first_base(&self) -> Option<Moment> {
        self.bases().next().map(|(_, base)| base.moment)
    }

    /// The segments in the order of their last entries, except those that were merged into a later
    /// one. A run's first segment overlaps its parent's last.
    pub(in crate::archive) fn segments(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Run, &SegmentName)> {
        self.parts.iter().flat_map(|(run, last)| {
            let mut needed: Vec<(&Run, &SegmentName)> = Vec::new();
            for segment in &run.segments {
                if segment.end.index > *last {
                    break;
                }
                let is_repeated =
                    |(_, earlier): &mut (_, &SegmentName)| earlier.first >= segment.first;
                while needed.pop_if(is_repeated).is_some() {}
                needed.push((run, segment));
            }
            needed
        })
    }

    /// The heartbeat of the last writer, unless that is of release 0.1.0.
    pub(in crate::archive) fn heartbeat(&self) -> Option<WriterHeartbeat> {
        let predates_heartbeats = |run: &Run| {
            run.start
                .as_ref()
                .is_ok_and(|start| start.retention.is_none())
        };
        let writers = self
            .runs()
            .filter(|run| run.heartbeat.is_some() || predates_heartbeats(run));
        writers.max_by_key(|run| &run.name)?.heartbeat
    }

    /// The cluster of the last writer whose start can be read, if its release records that.
    pub(super) fn owner(&self) -> Option<&ArchiveOwner> {
        let readable = self.runs().filter(|run| run.start.is_ok());
        let last = readable.max_by_key(|run| &run.name)?;
        last.start.as_ref().ok()?.owner.as_ref()
    }

    /// The last time at which the line is known to have had all of its cluster's writes.
    pub(crate) fn complete_at(&self) -> Time {
        let end = self.span().to;
        match self.heartbeat() {
            Some(heartbeat) if heartbeat.last >= end.index => {
                Time(heartbeat.time_ms.saturating_sub_unsigned(heartbeat.age_ms))
            }
            _ => end.time(),
        }
    }

    /// The points at which the clock went back, in order.
    pub(crate) fn clock_steps(&self) -> Vec<ClockStep> {
        let mut steps: Vec<ClockStep> = Vec::new();
        for (run, last) in &self.parts {
            steps.extend(run.steps.iter().filter(|step| step.from.index < *last));
        }

        // Release 0.1.0 did not record steps, but the names of its segments show most of them.
        let ends = || {
            self.segments()
                .map(|(_, segment)| segment.end)
                .filter(|end| end.time_ms > 0)
        };
        for (from, to) in ends().zip(ends().skip(1)) {
            let is_recorded = |step: &ClockStep| (from.index..to.index).contains(&step.from.index);
            if let Some(step) = ClockStep::between(from, to.time())
                && !steps.iter().any(is_recorded)
            {
                steps.push(step);
            }
        }

        let first = self.first_base().map_or(0, |base| base.index);
        steps.retain(|step| step.from.index >= first);
        steps.sort_by_key(|step| step.from.index);
        steps
    }

    /// The first and the last moment of which the line has an object, restorable or not.
    pub(crate) fn span(&self) -> Stretch {
        let mut bases = self.bases().map(|(_, base)| base.moment);
        let mut segments = self.segments().map(|(_, segment)| segment.end);
        let candidates = [
            segments.next(),
            segments.next_back(),
            bases.next(),
            bases.next_back(),
        ];
        let ends = candidates.into_iter().flatten();

        let order = |moment: &Moment| (moment.index, moment.time_ms);
        Stretch {
            from: ends.clone().min_by_key(order).unwrap_or_default(),
            to: ends.max_by_key(order).unwrap_or_default(),
        }
    }

    /// The ranges of moments that can be restored, oldest first.
    pub(crate) fn stretches(&self) -> Vec<Stretch> {
        let mut stretches: Vec<Stretch> = Vec::new();
        let mut segments = self.segments().map(|(_, segment)| segment).peekable();
        for (_, base) in self.bases() {
            let from = base.moment;
            // A base within the previous stretch extends it. Any other base begins a new one.
            let earlier = stretches.pop_if(|stretch| from.index <= stretch.to.index);
            let mut stretch = earlier.unwrap_or(Stretch { from, to: from });
            if from.index == stretch.to.index {
                stretch.to.time_ms = stretch.to.time_ms.max(from.time_ms);
            }
            while let Some(segment) = segments.next_if(|next| next.first <= stretch.to.index + 1) {
                if segment.end.index > stretch.to.index {
                    let revision = stretch.to.revision.max(segment.end.revision);
                    stretch.to = Moment {
                        revision,
                        ..segment.end
                    };
                }
            }
            stretches.push(stretch);
        }
        stretches
    }

    /// The numbers of bases and of segments, and their total size.
    pub(crate) fn size(&self) -> (usize, usize, u64) {
        let bases = self.bases().map(|(_, base)| base.bytes);
        let bytes = bases.chain(self.segments().map(|(_, segment)| segment.bytes));
        (self.bases().count(), self.segments().count(), bytes.sum())
    }

    /// Why the start of a run cannot be read.
    pub(crate) fn problem(&self) -> Option<&str> {
        let mut problems = self
            .parts
            .iter()
            .filter_map(|(run, _)| run.start.as_ref().err());
        problems.next_back().map(String::as_str)
    }

    /// All of `lines` but this one.
    pub(crate) fn others<'a>(&'a self, lines: &'a [Line]) -> impl Iterator<Item = &'a Line> {
        lines.iter().filter(move |line| !std::ptr::eq(*line, self))
    }

    /// The last moment that both lines have, if one has forked from the other.
    pub(crate) fn shared_with(&self, other: &Line) -> Option<Moment> {
        let pairs = self.parts.iter().zip(&other.parts);
        let shared = pairs.take_while(|((own, _), (other, _))| Arc::ptr_eq(own, other));
        let ((run, own_last), (_, other_last)) = shared.last()?;
        let mut ends = run.segments.iter().map(|segment| segment.end);
        ends.rfind(|end| end.index <= *own_last.min(other_last))
    }

    /// The number of runs that the line shares with a fork, if expiry has removed what followed them.
    fn detached_runs(&self, lines: &[Line]) -> Option<usize> {
        let is_shared = |run: &Run| self.others(lines).any(|line| line.has(&run.name.text));
        let count = self.parts.iter().position(|(run, _)| !is_shared(run))?;
        let (run, _) = &self.parts[count];
        let segment = run.segments.first()?;
        let base = run.bases.first()?;
        let has_expired = segment.first > run.start.as_ref().ok()?.first
            && segment.end.index >= base.moment.index;
        has_expired.then_some(count)
    }

    /// Whether `other` adds nothing to this line.
    async fn includes(&self, bucket: &Bucket, other: &Line) -> Result<bool, ArchiveError> {
        let run = other.newest_run();
        let is_part =
            |(part, last): &(Arc<Run>, u64)| Arc::ptr_eq(part, run) && run.last_index() <= *last;
        if self.parts.iter().any(is_part) {
            return Ok(true);
        }
        let Some(tail) = run.segments.last() else {
            return Ok(
                run.bases.is_empty() && run.parent().is_some_and(|parent| self.has(&parent.run))
            );
        };
        if self.cluster_id() != other.cluster_id() || other.has_earlier_base_than(self) {
            return Ok(false);
        }

        // A line that cannot be compared stays separate. Its replay will name the bad object.
        let compared = self.has_last_proposal_of(bucket, run, tail).await;
        Ok(unless_bad_object(compared)?.unwrap_or(false))
    }

    /// Whether this line can restore an older state than `other`. It does not count if two
    /// successive leaders have each written the cluster's first base.
    fn has_earlier_base_than(&self, other: &Line) -> bool {
        let Some(own_base) = self.first_base() else {
            return false;
        };
        let Some(other_base) = other.first_base() else {
            return true;
        };
        let is_twin = own_base.time_ms.abs_diff(other_base.time_ms) < TWIN_BASES_MS;
        own_base.index < other_base.index && !is_twin
    }

    /// Whether this line has the last proposal of the segment `tail`, at the same index.
    async fn has_last_proposal_of(
        &self,
        bucket: &Bucket,
        run: &Run,
        tail: &SegmentName,
    ) -> Result<bool, ArchiveError> {
        let tail = get_segment(bucket, &run.name, tail).await?;
        let Some(index) = tail.anchor() else {
            return Ok(false);
        };

        let covering = self
            .segments()
            .find(|(_, segment)| (segment.first..=segment.end.index).contains(&index));
        let Some((own_run, own_name)) = covering else {
            return Ok(false);
        };
        let own = get_segment(bucket, &own_run.name, own_name).await?;
        Ok(own.entry(index) == tail.entry(index))
    }
}

/// The line that ends with this run, or else the first that has it.
pub(in crate::archive) fn line_of<'a>(lines: &'a [Line], run: &str) -> Option<&'a Line> {
    let ending = lines.iter().find(|line| line.newest_run().name.text == run);
    ending.or_else(|| lines.iter().find(|line| line.has(run)))
}

/// An archive's lines, oldest first, and its bucket, which retries failed requests.
pub(crate) struct Catalog {
    pub(crate) bucket: Bucket,
    pub(crate) lines: Vec<Line>,
}

impl Catalog {
    /// Fails if there is no line, or if no run can be read.
    pub(crate) async fn read(bucket: &Bucket) -> Result<Catalog, ArchiveError> {
        let missing = || ArchiveError::Target(format!("there is no archive at {}", bucket.url()));
        Catalog::read_any(bucket).await?.ok_or_else(missing)
    }

    /// Returns `None` if nothing has ever been archived.
    pub(super) async fn read_any(bucket: &Bucket) -> Result<Option<Catalog>, ArchiveError> {
        let names = bucket.runs().await?;
        let bucket = bucket.with_retry_timeout(RETRY_TIMEOUT)?;
        let runs = read_runs(&bucket, names).await?;
        let lines = lines_of(&bucket, &runs).await?;

        let Some(newest) = lines.last() else {
            return Ok(None);
        };
        if let Some(problem) = newest.problem()
            && runs.iter().all(|run| run.start.is_err())
        {
            return Err(ArchiveError::Target(problem.to_owned()));
        }
        Ok(Some(Catalog { bucket, lines }))
    }
}

/// Groups the runs into lines, oldest first.
pub(in crate::archive) async fn lines_of(
    bucket: &Bucket,
    runs: &[Arc<Run>],
) -> Result<Vec<Line>, ArchiveError> {
    let by_name: HashMap<_, _> = runs
        .iter()
        .map(|run| (run.name.text.as_str(), run))
        .collect();
    let mut longest_first: Vec<_> = runs.iter().collect();
    longest_first.sort_by_key(|run| Reverse((run.last_index(), &run.name)));

    let mut lines: Vec<Line> = Vec::new();
    'runs: for run in longest_first {
        let candidate = Line::ending_in(run, &by_name);
        for line in &mut lines {
            if line.includes(bucket, &candidate).await? {
                if !line.has(&run.name.text) {
                    line.repeats.push(run.clone());
                }
                continue 'runs;
            }
        }
        // A run that has lost all its objects must not look as if it had never existed.
        if run.last_index() > 0 || run.heartbeat.is_some_and(|heartbeat| heartbeat.last > 0) {
            lines.push(candidate);
        }
    }

    for number in 0..lines.len() {
        let detached = lines[number].detached_runs(&lines).unwrap_or(0);
        lines[number].parts.drain(..detached);
    }
    lines.sort_by_cached_key(|line| (line.span().from.time_ms, line.span().to.time_ms));
    Ok(lines)
}
