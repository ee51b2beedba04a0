//! Chooses the line for a target, and never guesses.
//!
//! **A line replaces another if its writer has recorded that, and the other has not been written
//! since.** So does a restored cluster's line that began after the other's end, and the later part of
//! a line that a lost `start` has split.

use super::lines::Line;
use super::plan::Target;
use crate::archive::ArchiveError;

const SEVERAL_LINES: &str = "several lines fit; choose one with --line";

/// A line that is younger than this and has no base has probably never had one.
const FIRST_BASE_MS: u64 = 10 * 60 * 1000;

impl Line {
    /// Whether the line began after `other` had ended, by the clocks and by the order of the runs.
    fn follows(&self, other: &Line) -> bool {
        self.parts[0].0.name.time() >= other.newest_run().name.time()
            && self.shared_with(other).is_none()
            && self.span().from.time() >= other.complete_at()
    }

    fn replaces(&self, other: &Line) -> bool {
        let last = other
            .runs()
            .max_by_key(|run| &run.name)
            .expect("a line has a run");
        let starts = self.parts.iter().flat_map(|(run, _)| &run.start);
        let record = starts
            .flat_map(|it| &it.replaced)
            .find(|it| it.run == last.name.text);
        let (first, from) = (&self.parts[0].0, self.span().from);
        let is_rest = first.start.is_err()
            && self.cluster_id() == other.cluster_id()
            && first.name > last.name
            && from.index >= last.last_index();
        let is_restored =
            from.is_of_restored_cluster() && from.revision >= other.span().to.revision;
        match (record, last.heartbeat) {
            (Some(record), Some(heartbeat)) => record.heartbeat_ms == heartbeat.time_ms,
            _ => is_rest || ((record.is_some() || is_restored) && self.follows(other)),
        }
    }

    pub(crate) fn replaced_by<'a>(&'a self, lines: &'a [Line]) -> Option<&'a Line> {
        self.others(lines).find(|it| it.replaces(self))
    }
}

impl Target {
    /// A line fits the times after its end too, until its cluster has begun another.
    fn may_be_in(self, line: &Line, lines: &[Line]) -> bool {
        let span = line.span();
        let has_taken_over = |it: &Line| {
            let is_next = it.cluster_id() == line.cluster_id() && it.follows(line);
            let is_after = matches!(self, Target::Time(time) if time > line.complete_at());
            (is_next || (is_after && it.replaces(line))) && !self.is_before(it.span().from)
        };
        let is_beyond = match self {
            Target::Newest => line.replaced_by(lines).is_some(),
            Target::Time(_) => line.others(lines).any(has_taken_over),
            _ => !self.is_reached_at(span.to),
        };
        !self.is_before(span.from) && !is_beyond
    }

    /// Whether the time is after the end of `line`, and before another line of its cluster begins.
    /// The cluster may have taken writes then that no line has.
    fn is_between(self, line: &Line, lines: &[Line]) -> bool {
        let is_later = |it: &Line| {
            (it.cluster_id() == line.cluster_id() || it.replaces(line))
                && self.is_before(it.span().from)
        };
        let is_covered = matches!(self, Target::Time(time) if time <= line.complete_at());
        !is_covered && !self.is_reached_at(line.span().to) && lines.iter().any(is_later)
    }
}

/// The line with this name, or else the only one that fits the target.
pub(crate) fn choose<'a>(
    lines: &'a [Line],
    name: Option<&str>,
    target: Target,
) -> Result<&'a Line, ArchiveError> {
    let those = |fits: &dyn Fn(&Line) -> bool| Vec::from_iter(lines.iter().filter(|it| fits(it)));
    let mut fitting = match name {
        Some(name) => those(&|line| line.name() == name),
        None => those(&|line| lines.len() == 1 || target.may_be_in(line, lines)),
    };
    // A line is named after its newest run, so a change of leader gives it another name.
    if let (Some(name), []) = (name, &fitting[..]) {
        fitting = those(&|line| line.runs().any(|run| run.name.short() == name));
    }
    let question = match (&fitting[..], name) {
        ([line], None) if target.is_between(line, lines) => {
            "that time is between two lines; --line restores the end of the earlier one".to_owned()
        }
        ([line], _) => return Ok(line),
        ([], Some(name)) => format!("the archive has no line {name:?}"),
        ([], None) => "no line of the archive has that moment".to_owned(),
        _ => SEVERAL_LINES.to_owned(),
    };
    let shown = match fitting.len() {
        0 | 1 => Vec::from_iter(lines),
        _ => fitting,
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

/// The line that a founder restores. It passes over a cluster that was lost before its first base.
pub(in crate::archive) fn line_to_come_back_from(
    lines: &mut Vec<Line>,
) -> Result<&Line, ArchiveError> {
    let is_unfinished = |line: &Line| {
        let (span, start) = (line.span(), &line.parts[0].0.start);
        line.bases().next().is_none()
            && start
                .as_ref()
                .is_ok_and(|it| it.parent.is_none() && !it.replaced.is_empty())
            && span.from.is_of_restored_cluster()
            && span.from.time_ms.abs_diff(line.complete_at().0) < FIRST_BASE_MS
    };
    if !lines.iter().all(is_unfinished) {
        lines.retain(|line| !is_unfinished(line));
    }
    choose(lines, None, Target::Newest).map_err(|error| {
        let advice =
            "several lines fit; remove all but one with `stele archive prune URL --line NAME`";
        ArchiveError::Target(error.to_string().replace(SEVERAL_LINES, advice))
    })
}
