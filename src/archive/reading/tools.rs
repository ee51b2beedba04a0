//! Restores a moment to a snapshot file, and verifies that a line replays correctly.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use super::lines::Line;
use super::plan::{Plan, Target};
use super::replay::{Replay, Report, Until};
use crate::archive::format::{ArchiveSegment, Moment};
use crate::archive::{ArchiveError, Bucket};
use crate::formats::snapshot::{self, Piece};
use crate::state::machine::Contents;
use crate::state::mvcc::Changes;

/// Writes the target's state to `file`, and returns its revision and time. The temporary store is
/// made below `scratch`.
pub(crate) async fn restore(
    bucket: &Bucket,
    line: &Line,
    target: Target,
    file: &File,
    scratch: &Path,
    report: Report<'_>,
) -> Result<Moment, ArchiveError> {
    let plan = Plan::new(bucket, line, target)?;
    let until = match (target, plan.segments.last()) {
        (Target::Revision(revision), _) => Until::Revision(revision),
        (Target::Time(time), Some((run, name))) if target.is_reached_at(name.end) => {
            let last: ArchiveSegment = bucket.get(&run.name.segment(name)).await?;
            let moment = last.moments.iter().rfind(|moment| moment.time() <= time);
            Until::Index(moment.map_or(0, |moment| moment.index))
        }
        _ => Until::Index(plan.end().index),
    };
    let loaded = Replay::load(bucket, plan.base, scratch, report).await;
    let is_oldest = line.bases().next().map(|it| it.1) == Some(plan.base.1);
    let mut replay = loaded.map_err(|error| match error {
        ArchiveError::Object { object, problem } if !is_oldest => ArchiveError::Object {
            object,
            problem: format!("{problem}; move it away, and the restore uses the base before it"),
        },
        error => error,
    })?;
    let state = replay.apply(bucket, &plan.segments, until, report).await?;
    save(&state, file, report)?;
    Ok(Moment {
        revision: state.revision(),
        ..replay.checked
    })
}

fn save(state: &Changes, file: &File, report: Report<'_>) -> Result<(), ArchiveError> {
    let (mut output, mut written) = (BufWriter::with_capacity(1 << 20, file), Ok(()));
    let mut done = 0;
    let write = |piece: Piece| {
        done += piece.bytes.len() as u64;
        report(
            "writing the file",
            done as f64 / (done + piece.remaining_bytes) as f64,
        );
        written = output.write_all(&piece.bytes);
        written.is_ok()
    };
    let streamed = snapshot::stream(state, || true, write);
    written?;
    streamed?;
    output.flush()?;
    Ok(file.sync_all()?)
}

/// Replays from each of the newest `bases` bases to the next one, and compares the two states. From
/// the last base it replays to the line's end. `tell` gets a sentence about each step.
pub(crate) async fn verify(
    bucket: &Bucket,
    line: &Line,
    bases: usize,
    scratch: &Path,
    report: Report<'_>,
    tell: &mut dyn FnMut(String),
) -> Result<(), ArchiveError> {
    if let Some(problem) = line.problem() {
        return Err(ArchiveError::Target(problem.to_owned()));
    }
    // Gives the right error if the line has no base.
    Plan::new(bucket, line, Target::Newest)?;
    let all = Vec::from_iter(line.bases());
    let chosen = &all[all.len().saturating_sub(bases)..];
    if all.len() == 1 {
        tell("the line has only one base, so only revisions are compared".to_owned());
    }
    let mut replayed: Option<Digest> = None;
    for (position, &(run, base)) in chosen.iter().enumerate() {
        let from = base.moment;
        let mut replay = Replay::load(bucket, (run, base), scratch, report).await?;
        if let Some(replayed) = replayed.take() {
            if let Some(part) = replayed.difference(&Digest::of(&replay.state()?)?) {
                let problem = format!("differs from the replay that leads to it, in its {part}");
                return Err(bucket.bad(&run.name.base(from), problem));
            }
            let hash = replayed.hash;
            tell(format!(
                "the base at {from} has the same hash, {hash}, and the same leases, users and quotas"
            ));
        }
        let next = chosen.get(position + 1).map(|(_, base)| base.moment.index);
        let until = next.unwrap_or(u64::MAX);
        let (plan, gap) = Plan::from(bucket, line, (run, base), |end| end.index >= until);
        let state = replay
            .apply(bucket, &plan.segments, Until::Index(until), report)
            .await?;
        let (count, to) = (plan.segments.len(), state.revision());
        tell(format!(
            "replayed {count} segments from {from} to revision {to}"
        ));
        match gap {
            Some(ArchiveError::Target(gap)) if next.is_some() => tell(gap),
            Some(error) => return Err(error),
            None if plan.end().index >= until => replayed = Some(Digest::of(&state)?),
            None => {}
        }
    }
    Ok(())
}

/// What a replayed state and a base must have in common.
struct Digest {
    hash: u32,
    revisions: (i64, i64),
    contents: Contents,
}

impl Digest {
    fn of(state: &Changes) -> Result<Digest, ArchiveError> {
        Ok(Digest {
            hash: state.hash_kv(0)?.hash,
            revisions: (state.revision(), state.compacted_revision()),
            contents: Contents::read(state)?,
        })
    }

    fn difference(&self, other: &Digest) -> Option<&'static str> {
        let (a, b) = (&self.contents, &other.contents);
        let leases =
            |it: &Contents| Vec::from_iter(it.leases.iter().map(|it| (it.id, it.ttl_seconds)));
        let parts = [
            ("revision", self.revisions == other.revisions),
            ("keys", self.hash == other.hash),
            ("leases", leases(a) == leases(b)),
            ("users and roles", a.accounts == b.accounts),
            ("quotas", a.quotas == b.quotas),
        ];
        parts
            .into_iter()
            .find(|(_, is_same)| !is_same)
            .map(|(part, _)| part)
    }
}
