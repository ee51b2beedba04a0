//! Verifies that a line has a writer, has no hole, and replays correctly.

use std::path::Path;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::lines::Line;
use super::plan::{Plan, Target};
use super::replay::{Replay, Report, Until};
use crate::archive::{ArchiveError, Bucket, Time};
use crate::state::machine::Contents;
use crate::state::mvcc::Changes;

/// Fails unless the line had every write within `max_age` of `now`. Returns a sentence about that.
pub(crate) fn check_writer(
    line: &Line,
    now: Time,
    max_age: Duration,
) -> Result<String, ArchiveError> {
    let complete_at = line.complete_at();
    let mut told = format!("it last had every write at {complete_at}");
    if u128::from(now.0.abs_diff(complete_at.0)) > max_age.as_millis() {
        return Err(ArchiveError::Target(match complete_at < now {
            true => format!(
                "its writer is silent or behind: {told}; see the leader's log. If the line has \
                 ended on purpose, pass --ended, or remove it with `stele archive prune`"
            ),
            false => format!("{told}, which is in the future; check the clocks"),
        }));
    }
    if let Some(kept) = line
        .heartbeat()
        .map(|it| it.retention)
        .filter(|it| it.wanted_ms < it.kept_ms)
    {
        told += &format!(
            "; a new retention of {} s is about to take effect",
            kept.wanted_ms / 1000
        );
    }
    Ok(told)
}

/// Fails if the listing shows that the line's newest state cannot be restored.
pub(crate) fn check_whole(bucket: &Bucket, line: &Line) -> Result<(), ArchiveError> {
    let end = Plan::new(bucket, line, Target::Newest)?.end();
    let told = line
        .runs()
        .filter_map(|run| Some((run.heartbeat?.last, &run.name)));
    // An earlier run may have gone on as a fork.
    match told
        .filter(|(_, name)| **name >= line.newest_run().name)
        .max()
    {
        Some((last, run)) if last > end.index => Err(bucket.bad(
            &format!("{}-*", run.segments_from(last)),
            format!("is missing; a restore is possible up to {end}"),
        )),
        _ => Ok(()),
    }
}

/// Finds the missing objects of all retained times, without a download.
fn check_listing(
    bucket: &Bucket,
    line: &Line,
    tell: &mut dyn FnMut(String),
) -> Result<(), ArchiveError> {
    if let Some(problem) = line.problem() {
        return Err(ArchiveError::Target(problem.to_owned()));
    }
    let stretches = line.stretches();
    for (number, stretch) in stretches.iter().enumerate() {
        let (from, to) = (stretch.from, stretch.to);
        tell(format!("found all objects from {from} to {to}"));
        let base = line.bases().find(|(_, it)| it.moment == from);
        let base = base.expect("a stretch begins with one");
        let (_, gap) = Plan::from(bucket, line, base, |_| false);
        match (gap, stretches.get(number + 1)) {
            // The writer has declared this gap, and no object is lost.
            (Some(ArchiveError::Target(gap)), _) => tell(gap),
            (Some(error), _) => return Err(error),
            (None, Some(next)) => {
                return Err(ArchiveError::Target(format!(
                    "the segments between {to} and {} are missing",
                    next.from
                )));
            }
            (None, None) => {}
        }
    }
    Ok(())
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
    check_whole(bucket, line).map_err(|error| match line.problem() {
        Some(problem) => ArchiveError::Target(problem.to_owned()),
        None => error,
    })?;
    let all = Vec::from_iter(line.bases());
    let chosen = &all[all.len().saturating_sub(bases)..];
    if all.len() == 1 {
        tell("the line has only one base, so only revisions are compared".to_owned());
    }
    let mut replayed: Option<Digest> = None;
    for (position, &(run, base)) in chosen.iter().enumerate() {
        let from = base.moment;
        let mut replay = Replay::load(
            bucket,
            (run, base),
            scratch,
            CancellationToken::new(),
            report,
        )
        .await?;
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
        let (plan, _) = Plan::from(bucket, line, (run, base), |end| end.index >= until);
        let state = replay
            .apply(bucket, &plan.segments, Until::Index(until), report)
            .await?;
        let (count, to) = (plan.segments.len(), state.revision());
        tell(format!(
            "replayed {count} segments from {from} to revision {to}"
        ));
        if plan.end().index >= until {
            replayed = Some(Digest::of(&state)?);
        }
    }
    // This comes last, so that an old hole does not keep the newest state from being checked.
    check_listing(bucket, line, tell)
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
