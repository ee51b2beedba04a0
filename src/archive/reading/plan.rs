//! Decides from the names of objects which line, base and segments lead to a target.

use super::lines::Line;
use super::runs::Run;
use crate::archive::format::{BaseName, Moment, ParentRun, SegmentName, Time};
use crate::archive::{ArchiveError, Bucket};

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Newest,
    /// The state right after the write that made this revision.
    Revision(i64),
    /// The newest state that is known to have existed by this time.
    Time(Time),
}

impl Target {
    fn is_before(self, moment: Moment) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision < moment.revision,
            Target::Time(time) => time < moment.time(),
        }
    }

    pub(super) fn is_reached_at(self, moment: Moment) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision <= moment.revision,
            Target::Time(time) => time <= moment.time(),
        }
    }

    /// A line that has ended still fits a later time, because an idle cluster writes nothing.
    fn may_be_in(self, line: &Line) -> bool {
        let span = line.span();
        let is_beyond = matches!(self, Target::Revision(_)) && !self.is_reached_at(span.to);
        !self.is_before(span.from) && !is_beyond
    }

    /// Whether the time is after the end of `line`, and before another line of its cluster begins.
    /// The cluster may have taken writes then that no line has.
    fn is_between(self, line: &Line, lines: &[Line]) -> bool {
        let is_later =
            |it: &Line| it.cluster_id() == line.cluster_id() && self.is_before(it.span().from);
        !self.is_reached_at(line.span().to) && lines.iter().any(is_later)
    }
}

/// The line with this name, or else the only one that fits the target. It never guesses.
pub(crate) fn choose<'a>(
    lines: &'a [Line],
    name: Option<&str>,
    target: Target,
) -> Result<&'a Line, ArchiveError> {
    let those = |fits: &dyn Fn(&Line) -> bool| Vec::from_iter(lines.iter().filter(|it| fits(it)));
    let mut fitting = match name {
        Some(name) => those(&|line| line.name() == name),
        None => those(&|line| lines.len() == 1 || target.may_be_in(line)),
    };
    // A line is named after its newest run, so a change of leader gives it another name.
    if let (Some(name), []) = (name, &fitting[..]) {
        fitting = those(&|line| line.runs().any(|run| run.name.short() == name));
    }
    let (question, shown) = match (&fitting[..], name) {
        ([line], None) if target.is_between(line, lines) => (
            "that time is between two lines; --line restores the end of the earlier one".to_owned(),
            those(&|_| true),
        ),
        ([line], _) => return Ok(line),
        ([], Some(name)) => (
            format!("the archive has no line {name:?}"),
            those(&|_| true),
        ),
        ([], None) => (
            "no line of the archive has that moment".to_owned(),
            those(&|_| true),
        ),
        _ => (
            "several lines fit; choose one with --line".to_owned(),
            fitting,
        ),
    };
    let describe = |line: &Line| {
        let (name, id, span) = (line.name(), line.cluster_id(), line.span());
        let problem = line
            .problem()
            .map_or(String::new(), |text| format!("; {text}"));
        format!(
            "\n  {name}: cluster {id:x}, from {} to {}{problem}",
            span.from, span.to
        )
    };
    let list = String::from_iter(shown.into_iter().map(describe));
    Err(ArchiveError::Target(format!("{question}:{list}")))
}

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
                .take_while(|(_, it)| !target.is_before(it.moment))
        };
        let from = |base| match Plan::from(bucket, line, base, |end| target.is_reached_at(end)) {
            (plan, None) => Ok(plan),
            (_, Some(gap)) => Err(gap),
        };
        // A base that has the wanted revision may also have later changes of users and leases.
        if let Target::Revision(_) = target
            && let Some(base) = bases()
                .filter(|(_, it)| !target.is_reached_at(it.moment))
                .last()
            && let Ok(plan) = from(base)
            && target.is_reached_at(plan.end())
        {
            return Ok(plan);
        }
        let Some(base) = bases().last() else {
            return Err(match line.bases().next() {
                Some((_, first)) => ArchiveError::Target(format!(
                    "the oldest state in the archive is {}",
                    first.moment
                )),
                None => missing_base(bucket, &line.parts[0].0),
            });
        };
        let plan = from(base)?;
        let (end, newest) = (plan.end(), line.span().to);
        match target {
            _ if target.is_reached_at(end) => Ok(plan),
            _ if end.index < newest.index => Err(ArchiveError::Target(format!(
                "the archive has no entries between {end} and {newest}"
            ))),
            Target::Revision(_) => Err(ArchiveError::Target(format!(
                "the newest state in the archive is {end}"
            ))),
            _ => Ok(plan),
        }
    }

    /// Follows the segments after `base`, until `is_enough` or the line ends. If they break off
    /// earlier, the error says why.
    pub(super) fn from(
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
                plan.segments.push((run, segment));
            }
        }
        (plan, None)
    }

    pub(super) fn end(&self) -> Moment {
        self.segments
            .last()
            .map_or(self.base.1.moment, |(_, it)| it.end)
    }
}

/// Explains why the line that begins with `run` has no base.
fn missing_base(bucket: &Bucket, run: &Run) -> ArchiveError {
    let continues =
        |parent: &&ParentRun| run.start.as_ref().is_ok_and(|it| it.first <= parent.last);
    match run.parent().filter(continues) {
        Some(parent) => bucket.bad(&parent.run, "is missing, and the line has no later base"),
        None => bucket.bad(
            &format!("{}/bases", run.name.text),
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
    let way_out = format!("a restore is possible up to {end}{later}");
    let is_first = run
        .start
        .as_ref()
        .is_ok_and(|start| start.first == next.first);
    let lost = match run.parent().filter(|_| is_first) {
        Some(parent) if parent.last <= end.index => {
            let reason = "the archive has a gap, because the leader could not write to it";
            return ArchiveError::Target(format!("{reason}; {way_out}"));
        }
        Some(parent) => format!("{}/log/{:020}", parent.run, parent.last),
        None => run.name.segments_from(next.first - 1),
    };
    bucket.bad(&format!("{lost}-*"), format!("is missing; {way_out}"))
}
