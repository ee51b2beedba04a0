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
    let line_end = line.span().to;
    let mut gaps = Vec::new();
    for (position, stretch) in stretches.iter().enumerate() {
        let from = stretch.to;
        let to = stretches
            .get(position + 1)
            .map_or(line_end, |next| next.from);
        if from.index < to.index {
            gaps.push(Stretch { from, to });
        }
    }
    gaps
}

pub(super) fn size((bases, segments, bytes): (usize, usize, u64)) -> String {
    let bytes = ByteSize(bytes).display().si();
    format!("{bases} bases, {segments} segments, {bytes}")
}

pub(super) fn text(lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        let name = line.name();
        let id = line.cluster_id();
        let size = size(line.size());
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

/// Returns one JSON object for each line of the archive, each followed by a newline.
pub(super) fn json(lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        text += &format!("{}\n", line_json(lines, line));
    }
    text
}

fn line_json(lines: &[Line], line: &Line) -> Value {
    let (bases, segments, bytes) = line.size();
    let stretches = line.stretches();
    let forks: Vec<Value> = forks(lines, line)
        .map(|(other, moment)| json!({"line": other, "after": moment_json(moment)}))
        .collect();
    let clock_steps: Vec<Value> = line
        .clock_steps()
        .iter()
        .map(|step| json!({"after": moment_json(step.from), "to": step.to.to_string()}))
        .collect();

    json!({
        "line": line.name(),
        "cluster_id": format!("{:x}", line.cluster_id()),
        "bases": bases,
        "segments": segments,
        "bytes": bytes,
        "restores": stretches_json(&stretches),
        "gaps": stretches_json(&gaps(line, &stretches)),
        "forks": forks,
        "problem": line.problem(),
        "clock_steps": clock_steps,
        "complete_at": line.complete_at().to_string(),
        "replaced_by": line.replaced_by(lines).map(Line::name),
    })
}

fn stretches_json(stretches: &[Stretch]) -> Vec<Value> {
    stretches
        .iter()
        .map(|stretch| json!({"from": moment_json(stretch.from), "to": moment_json(stretch.to)}))
        .collect()
}

pub(super) fn moment_json(moment: Moment) -> Value {
    json!({"revision": moment.revision, "time": moment.time().to_string()})
}
