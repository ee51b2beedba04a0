//! Work on a line whose writer must be gone: founding a cluster from it, and deleting it.
//!
//! **A line has ended if it stays the same for three heartbeats.** That compares no clocks. A writer
//! that runs, but cannot reach the bucket, looks the same.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tracing::info;

use super::choice::choose;
use super::lines::{Catalog, Line, line_of};
use super::plan::Target;
use super::restore::restore;
use super::verify::check_whole;
use crate::archive::error::unless_bad_object;
use crate::archive::removal::RunRemoval;
use crate::archive::{ArchiveError, Bucket, Moment, Time};

/// The watch outlasts an election, even if heartbeats are frequent.
const MIN_WATCH: Duration = Duration::from_secs(5);
const MAX_WATCH: Duration = Duration::from_secs(30);

/// The bump that etcd's manual advises for Kubernetes.
const MIN_BUMP: i64 = 1_000_000_000;

/// No cluster writes faster. The lost cluster may have run on without its archive, and so may one
/// that was restored from the same state.
const BUMP_PER_MS: i64 = 200;

/// A wrong clock must not raise the revision beyond what a JSON number holds.
const MAX_BUMP: i64 = 10_000_000_000_000;

/// The newest state of an archive that no one writes any more.
pub(crate) struct EndedLine {
    pub(crate) name: String,
    pub(crate) moment: Moment,
    /// Raises the state's revision above every one that a client can have seen.
    pub(crate) bump: i64,
}

impl EndedLine {
    /// Writes the state to `file`. `None` if the archive is empty. Fails on any doubt.
    pub(crate) async fn restore(
        bucket: &Bucket,
        file: &File,
        scratch: &Path,
    ) -> Result<Option<EndedLine>, ArchiveError> {
        bucket.check_present().await?;
        let Some(Catalog { bucket, lines }) = &Catalog::read_any(bucket).await? else {
            return Ok(None);
        };
        let line = choose(lines, None, Target::Newest)?;
        info!(line = line.name(), end = %line.span().to, "checking that the archive's writer is gone");
        let signs = watch(bucket, line).await?;
        check_whole(bucket, line)?;
        info!(line = line.name(), "restoring the archive");
        let moment = restore(bucket, line, Target::Newest, file, scratch, &mut |_, _| {}).await?;
        let later = Catalog::read(bucket).await?.lines;
        signs
            .check_same(bucket, choose(&later, None, Target::Newest)?)
            .await?;

        let highest = lines
            .iter()
            .map(|it| it.span().to.revision)
            .fold(moment.revision, i64::max);
        let unknown = (Time::now().0 - line.complete_at().0).saturating_mul(BUMP_PER_MS);
        Ok(Some(EndedLine {
            name: line.name().to_owned(),
            moment,
            bump: highest - moment.revision + MIN_BUMP + unknown.clamp(0, MAX_BUMP),
        }))
    }
}

/// All that a writer changes: each run with its last entry and its heartbeat. That stays encrypted,
/// so a writer with another key is noticed too.
#[derive(PartialEq)]
struct SignsOfLife(Vec<(String, u64, Option<Bytes>)>);

impl SignsOfLife {
    async fn of(bucket: &Bucket, line: &Line) -> Result<SignsOfLife, ArchiveError> {
        let mut signs = Vec::new();
        for run in line.repeats.iter().chain([line.newest_run()]) {
            let heartbeat = unless_bad_object(bucket.get_stored(&run.name.heartbeat()).await)?;
            signs.push((run.name.text.clone(), run.last_index(), heartbeat.ok()));
        }
        Ok(SignsOfLife(signs))
    }

    async fn check_same(&self, bucket: &Bucket, line: &Line) -> Result<(), ArchiveError> {
        if *self == SignsOfLife::of(bucket, line).await? {
            return Ok(());
        }
        let (name, id) = (line.name(), line.cluster_id());
        Err(ArchiveError::Target(format!(
            "cluster {id:x} is still writing line {name}"
        )))
    }
}

/// Fails if the line's writer is alive.
async fn watch(bucket: &Bucket, line: &Line) -> Result<SignsOfLife, ArchiveError> {
    let (signs, run) = (
        SignsOfLife::of(bucket, line).await?,
        &line.newest_run().name.text,
    );
    let time = line
        .heartbeat()
        .map_or(MAX_WATCH, |it| Duration::from_millis(it.interval_ms) * 3);
    sleep(time.clamp(MIN_WATCH, MAX_WATCH)).await;
    let lines = Catalog::read(bucket).await?.lines;
    let later = line_of(&lines, run).ok_or_else(|| bucket.bad(run, "has just been deleted"))?;
    signs.check_same(bucket, later).await?;
    Ok(signs)
}

/// What must go for the archive to be without `line`. The other lines keep all that they use.
pub(crate) fn without<'a>(
    lines: &[Line],
    line: &'a Line,
) -> Result<Vec<RunRemoval<'a>>, ArchiveError> {
    let others = || line.others(lines).flat_map(|it| &it.parts);
    for (run, _) in others() {
        if let Err(problem) = &run.start
            && run.name.cluster_id == line.cluster_id()
            && run.name > line.parts[0].0.name
        {
            let doubt = "a later run may depend on this line";
            return Err(ArchiveError::Target(format!("{doubt}, but {problem}")));
        }
    }
    // The newest run goes first, so that an interruption leaves a shorter line.
    let mut removals = Vec::new();
    for run in line
        .repeats
        .iter()
        .chain(line.parts.iter().rev().map(|(run, _)| run))
    {
        let used = others().filter(|(other, _)| other.name == run.name);
        let first = used.map(|(_, last)| last.saturating_add(1)).max();
        let entries = first.unwrap_or(0)..u64::MAX;
        removals.push(RunRemoval { run, entries });
    }
    removals.retain(|it| !it.is_empty());
    Ok(removals)
}

/// Deletes a line, if it has ended.
pub(crate) async fn prune(
    bucket: &Bucket,
    line: &Line,
    removals: &[RunRemoval<'_>],
) -> Result<(), ArchiveError> {
    watch(bucket, line).await?;
    for removal in removals {
        removal.carry_out(bucket).await?;
    }
    Ok(())
}
