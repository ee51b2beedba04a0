//! The output of `archive list`: what each line can restore, and its gaps and forks.

use bytesize::ByteSize;
use serde_json::{Value, json};

use crate::archive::{ClockStep, Line, Moment, Stretch};

/// The lines that have the same history as `line` up to some moment.
fn forks<'a>(lines: &'a [Line], line: &'a Line) -> impl Iterator<Item = (&'a str, Moment)> {
    let others = line.others(lines);
    others.filter_map(|other| Some((other.name(), line.shared_with(other)?)))
}

/// The stretches that cannot be restored. The last may reach to the line's end.
fn gaps(line: &Line, stretches: &[Stretch]) -> Vec<Stretch> {
    let ends = stretches
        .iter()
        .skip(1)
        .map(|it| it.from)
        .chain([line.span().to]);
    let gaps = stretches
        .iter()
        .zip(ends)
        .map(|(it, to)| Stretch { from: it.to, to });
    gaps.filter(|gap| gap.from.index < gap.to.index).collect()
}

pub(super) fn size((bases, segments, bytes): (usize, usize, u64)) -> String {
    let bytes = ByteSize(bytes).display().si();
    format!("{bases} bases, {segments} segments, {bytes}")
}

pub(super) fn text(lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        let (name, id, size) = (line.name(), line.cluster_id(), size(line.size()));
        text += &format!("line {name} of cluster {id:x}: {size}\n");
        let stretches = line.stretches();
        let mut gaps = gaps(line, &stretches).into_iter();
        for Stretch { from, to } in &stretches {
            text += &format!("  restores from {from} to {to}\n");
            if let Some(Stretch { from, to }) = gaps.next() {
                text += &format!("  GAP between {from} and {to}\n");
            }
        }
        if stretches.is_empty() {
            text += "  restores nothing, because it has no base\n";
        }
        for (other, moment) in forks(lines, line) {
            text += &format!("  FORK: line {other} has the same history up to {moment}\n");
        }
        for ClockStep { from, to } in line.clock_steps() {
            text += &format!("  CLOCK: after {from}, it went back to {to}\n");
        }
        if let Some(later) = line.replaced_by(lines) {
            text += &format!("  line {} has replaced it\n", later.name());
        }
        if let Some(problem) = line.problem() {
            text += &format!("  {problem}\n");
        }
    }
    text
}

/// One object for each line.
pub(super) fn json(lines: &[Line]) -> String {
    let of_stretches = |stretches: &[Stretch]| {
        let of_one = |it: &Stretch| json!({"from": of_moment(it.from), "to": of_moment(it.to)});
        Vec::from_iter(stretches.iter().map(of_one))
    };
    let of_line = |line: &Line| {
        let ((bases, segments, bytes), stretches) = (line.size(), line.stretches());
        let forks =
            forks(lines, line).map(|(line, at)| json!({"line": line, "after": of_moment(at)}));
        let of_step =
            |it: &ClockStep| json!({"after": of_moment(it.from), "to": it.to.to_string()});
        let object = json!({
            "line": line.name(),
            "cluster_id": format!("{:x}", line.cluster_id()),
            "bases": bases,
            "segments": segments,
            "bytes": bytes,
            "restores": of_stretches(&stretches),
            "gaps": of_stretches(&gaps(line, &stretches)),
            "forks": Vec::from_iter(forks),
            "problem": line.problem(),
            "clock_steps": Vec::from_iter(line.clock_steps().iter().map(of_step)),
            "complete_at": line.complete_at().to_string(),
            "replaced_by": line.replaced_by(lines).map(Line::name),
        });
        format!("{object}\n")
    };
    lines.iter().map(of_line).collect()
}

pub(super) fn of_moment(moment: Moment) -> Value {
    json!({"revision": moment.revision, "time": moment.time().to_string()})
}
