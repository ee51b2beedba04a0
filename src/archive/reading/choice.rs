//! Chooses the line for a target, and never guesses.
//!
//! **A line replaces another if its writer has recorded that, and the other has not been written
//! since.** So does a restored cluster's line that began after the other's end, and the later part of
//! a line that a lost `start` has split.

use super::lines::{Line, Stretch};
use super::plan::Target;
use crate::archive::ArchiveError;

/// A line that is younger than this and has no base has probably never had one.
const FIRST_BASE_MS: u64 = 10 * 60 * 1000;

impl Line {
    /// Whether the line began after `other` had ended, by the clocks and by the order of the runs.
    fn follows(&self, other: &Line) -> bool {
        self.oldest_run().name.time() >= other.newest_run().name.time()
            && self.shared_with(other).is_none()
            && self.span().from.time() >= other.complete_at()
    }

    fn replaces(&self, other: &Line) -> bool {
        let last = other
            .runs()
            .max_by_key(|run| &run.name)
            .expect("a line has a run");
        let record = self
            .parts
            .iter()
            .flat_map(|(run, _)| &run.start)
            .flat_map(|start| &start.replaced)
            .find(|replaced| replaced.run == last.name.text);
        if let Some(record) = record
            && let Some(heartbeat) = last.heartbeat
        {
            return record.heartbeat_ms == heartbeat.time_ms;
        }

        // A lost `start` splits a line in two, and the later part replaces the earlier one.
        let first = self.oldest_run();
        let from = self.span().from;
        let is_later_part = first.start.is_err()
            && self.cluster_id() == other.cluster_id()
            && first.name > last.name
            && from.index >= last.last_index();
        if is_later_part {
            return true;
        }

        let is_restored =
            from.is_of_restored_cluster() && from.revision >= other.span().to.revision;
        (record.is_some() || is_restored) && self.follows(other)
    }

    pub(crate) fn replaced_by<'a>(&'a self, lines: &'a [Line]) -> Option<&'a Line> {
        self.others(lines).find(|other| other.replaces(self))
    }
}

impl Target {
    /// A line fits the times after its end too, until its cluster has begun another.
    fn may_be_in(self, line: &Line, lines: &[Line]) -> bool {
        let span = line.span();
        let has_taken_over = |other: &Line| {
            let is_next = other.cluster_id() == line.cluster_id() && other.follows(line);
            let is_after = matches!(self, Target::Time(time) if time > line.complete_at());
            (is_next || (is_after && other.replaces(line))) && !self.is_before(other.span().from)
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
        let is_later = |other: &Line| {
            (other.cluster_id() == line.cluster_id() || other.replaces(line))
                && self.is_before(other.span().from)
        };
        let is_covered = matches!(self, Target::Time(time) if time <= line.complete_at());
        !is_covered && !self.is_reached_at(line.span().to) && lines.iter().any(is_later)
    }
}

/// Why no line was chosen.
enum ChoiceError<'a> {
    UnknownName(String),
    NoneFits,
    BetweenLines,
    SeveralFit(Vec<&'a Line>),
}

impl ChoiceError<'_> {
    /// Makes an error that lists the lines from which the user can choose.
    fn explain(self, lines: &[Line]) -> ArchiveError {
        match self {
            ChoiceError::UnknownName(name) => {
                error_listing(&format!("the archive has no line {name:?}"), lines)
            }
            ChoiceError::NoneFits => error_listing("no line of the archive has that moment", lines),
            ChoiceError::BetweenLines => error_listing(
                "that time is between two lines; --line restores the end of the earlier one",
                lines,
            ),
            ChoiceError::SeveralFit(fitting) => {
                error_listing("several lines fit; choose one with --line", fitting)
            }
        }
    }
}

/// The line with this name, or else the only one that fits the target.
pub(crate) fn choose<'a>(
    lines: &'a [Line],
    name: Option<&str>,
    target: Target,
) -> Result<&'a Line, ArchiveError> {
    let chosen = match name {
        Some(name) => choose_by_name(lines, name),
        None => choose_by_target(lines, target),
    };
    chosen.map_err(|error| error.explain(lines))
}

fn choose_by_name<'a>(lines: &'a [Line], name: &str) -> Result<&'a Line, ChoiceError<'a>> {
    let mut fitting: Vec<_> = lines.iter().filter(|line| line.name() == name).collect();
    // A line is named after its newest run, so a change of leader gives it another name.
    if fitting.is_empty() {
        let had_name = |line: &&Line| line.runs().any(|run| run.name.short() == name);
        fitting = lines.iter().filter(had_name).collect();
    }
    match fitting[..] {
        [] => Err(ChoiceError::UnknownName(name.to_owned())),
        [line] => Ok(line),
        _ => Err(ChoiceError::SeveralFit(fitting)),
    }
}

fn choose_by_target(lines: &[Line], target: Target) -> Result<&Line, ChoiceError<'_>> {
    let fits = |line: &&Line| lines.len() == 1 || target.may_be_in(line, lines);
    let fitting: Vec<_> = lines.iter().filter(fits).collect();
    match fitting[..] {
        [] => Err(ChoiceError::NoneFits),
        [line] if target.is_between(line, lines) => Err(ChoiceError::BetweenLines),
        [line] => Ok(line),
        _ => Err(ChoiceError::SeveralFit(fitting)),
    }
}

/// An error that gives `reason`, and then describes each of `lines`.
fn error_listing<'a>(reason: &str, lines: impl IntoIterator<Item = &'a Line>) -> ArchiveError {
    let mut message = format!("{reason}:");
    for line in lines {
        let name = line.name();
        let id = line.cluster_id();
        let Stretch { from, to } = line.span();
        message += &format!("\n  {name}: cluster {id:x}, from {from} to {to}");
        if let Some(problem) = line.problem() {
            message += &format!("; {problem}");
        }
    }
    ArchiveError::Target(message)
}

/// The line to restore automatically at startup. The line of a restored cluster that was lost before
/// its first base is skipped, and removed from `lines`.
pub(in crate::archive) fn line_for_auto_restore(
    lines: &mut Vec<Line>,
) -> Result<&Line, ArchiveError> {
    let is_unfinished = |line: &Line| {
        let span = line.span();
        let start = &line.oldest_run().start;
        line.bases().next().is_none()
            && start
                .as_ref()
                .is_ok_and(|start| start.parent.is_none() && !start.replaced.is_empty())
            && span.from.is_of_restored_cluster()
            && span.from.time_ms.abs_diff(line.complete_at().0) < FIRST_BASE_MS
    };
    if !lines.iter().all(is_unfinished) {
        lines.retain(|line| !is_unfinished(line));
    }

    choose_by_target(lines, Target::Newest).map_err(|error| match error {
        // The server has no --line flag.
        ChoiceError::SeveralFit(fitting) => error_listing(
            "several lines fit; remove all but one with `stele archive prune URL --line NAME`",
            fitting,
        ),
        error => error.explain(lines),
    })
}
