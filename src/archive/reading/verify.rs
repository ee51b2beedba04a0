//! Verifies that a line has a writer, has no hole, and replays correctly.

use std::path::Path;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::lines::{Line, Stretch};
use super::plan::{Plan, Target};
use super::replay::{Replay, Report, Until};
use crate::archive::{ArchiveError, Bucket, Time};
use crate::state::machine::Contents;
use crate::state::mvcc::Changes;

/// Fails unless the line had every write within `max_age` of `now`. Returns a summary for the user.
pub(crate) fn check_writer(
    line: &Line,
    now: Time,
    max_age: Duration,
) -> Result<String, ArchiveError> {
    let complete_at = line.complete_at();
    let mut summary = format!("it last had every write at {complete_at}");
    if u128::from(now.0.abs_diff(complete_at.0)) > max_age.as_millis() {
        if complete_at < now {
            return Err(ArchiveError::Target(format!(
                "its writer is silent or behind: {summary}; see the leader's log. If the line has \
                 ended on purpose, pass --ended, or remove it with `stele archive prune`"
            )));
        }
        return Err(ArchiveError::Target(format!(
            "{summary}, which is in the future; check the clocks"
        )));
    }

    if let Some(heartbeat) = line.heartbeat()
        && heartbeat.retention.wanted_ms < heartbeat.retention.kept_ms
    {
        summary += &format!(
            "; a new retention of {} s is about to take effect",
            heartbeat.retention.wanted_ms / 1000
        );
    }
    Ok(summary)
}

/// Fails if the listing shows that the line's newest state cannot be restored.
pub(crate) fn check_restorable(bucket: &Bucket, line: &Line) -> Result<(), ArchiveError> {
    let end = Plan::new(bucket, line, Target::Newest)?.end();

    // Heartbeats name the last uploaded entry. Those of earlier runs do not count, because such a
    // run may have continued as a fork.
    let last_uploaded = line
        .runs()
        .filter(|run| run.name >= line.newest_run().name)
        .filter_map(|run| Some((run.heartbeat?.last, &run.name)))
        .max();
    match last_uploaded {
        Some((last, run)) if last > end.index => Err(bucket.object_error(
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
    log_step: &mut dyn FnMut(String),
) -> Result<(), ArchiveError> {
    if let Some(problem) = line.problem() {
        return Err(ArchiveError::Target(problem.to_owned()));
    }
    let stretches = line.stretches();
    for (number, stretch) in stretches.iter().enumerate() {
        let Stretch { from, to } = *stretch;
        log_step(format!("found all objects from {from} to {to}"));
        let base = line.bases().find(|(_, base)| base.moment == from);
        let base = base.expect("a stretch begins with one");
        let (_, gap) = Plan::from_base(bucket, line, base, |_| false);
        match (gap, stretches.get(number + 1)) {
            // The writer has declared this gap, and no object is lost.
            (Some(ArchiveError::Target(gap)), _) => log_step(gap),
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
/// the last base it replays to the line's end. `log_step` gets a sentence about each step.
pub(crate) async fn verify(
    bucket: &Bucket,
    line: &Line,
    bases: usize,
    scratch: &Path,
    report: Report<'_>,
    log_step: &mut dyn FnMut(String),
) -> Result<(), ArchiveError> {
    check_restorable(bucket, line).map_err(|error| match line.problem() {
        Some(problem) => ArchiveError::Target(problem.to_owned()),
        None => error,
    })?;

    let all: Vec<_> = line.bases().collect();
    let chosen = &all[all.len().saturating_sub(bases)..];
    if all.len() == 1 {
        log_step("the line has only one base, so only revisions are compared".to_owned());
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
            let loaded = Digest::of(&replay.state()?)?;
            if let Some(part) = replayed.difference(&loaded) {
                let problem = format!("differs from the replay that leads to it, in its {part}");
                return Err(bucket.object_error(&run.name.base(from), problem));
            }
            let hash = replayed.hash;
            log_step(format!(
                "the base at {from} has the same hash, {hash}, and the same leases, users and quotas"
            ));
        }

        let next = chosen.get(position + 1).map(|(_, base)| base.moment.index);
        let until = next.unwrap_or(u64::MAX);
        let (plan, _) = Plan::from_base(bucket, line, (run, base), |end| end.index >= until);
        let state = replay
            .apply(bucket, &plan.segments, Until::Index(until), report)
            .await?;
        let count = plan.segments.len();
        let to = state.revision();
        log_step(format!(
            "replayed {count} segments from {from} to revision {to}"
        ));
        if plan.end().index >= until {
            replayed = Some(Digest::of(&state)?);
        }
    }

    // This comes last, so that an old hole does not keep the newest state from being checked.
    check_listing(bucket, line, log_step)
}

/// What a replayed state and a base must have in common.
struct Digest {
    hash: u32,
    revision: i64,
    compacted_revision: i64,
    contents: Contents,
}

impl Digest {
    fn of(state: &Changes) -> Result<Digest, ArchiveError> {
        Ok(Digest {
            hash: state.hash_kv(0)?.hash,
            revision: state.revision(),
            compacted_revision: state.compacted_revision(),
            contents: Contents::read(state)?,
        })
    }

    /// Names the first part in which the two states differ.
    fn difference(&self, other: &Digest) -> Option<&'static str> {
        if self.revision != other.revision || self.compacted_revision != other.compacted_revision {
            Some("revision")
        } else if self.hash != other.hash {
            Some("keys")
        } else if !self.has_same_leases(other) {
            Some("leases")
        } else if self.contents.accounts != other.contents.accounts {
            Some("users and roles")
        } else if self.contents.quotas != other.contents.quotas {
            Some("quotas")
        } else {
            None
        }
    }

    fn has_same_leases(&self, other: &Digest) -> bool {
        let ids_and_ttls = |digest: &Digest| -> Vec<_> {
            let leases = digest.contents.leases.iter();
            leases.map(|lease| (lease.id, lease.ttl_seconds)).collect()
        };
        ids_and_ttls(self) == ids_and_ttls(other)
    }
}
