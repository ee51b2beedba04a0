//! Work on a line whose writer must be gone: founding a cluster from it, and deleting it.
//!
//! **A line has ended if it stays the same for three heartbeats.** That compares no clocks. A writer
//! that runs, but cannot reach the bucket, looks the same.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;
use tracing::info;

use super::choice::line_to_come_back_from;
use super::lines::{Catalog, Line, line_of};
use super::plan::Target;
use super::restore::restore;
use super::verify::check_whole;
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
        let Some(Catalog {
            ref bucket,
            mut lines,
        }) = Catalog::read_any(bucket).await?
        else {
            return Ok(None);
        };
        let signs = SignsOfLife::of(&lines);
        let highest = lines
            .iter()
            .map(|it| it.span().to.revision)
            .max()
            .unwrap_or(0);
        let line = line_to_come_back_from(&mut lines)?;
        info!(line = line.name(), end = %line.span().to, "checking that the archive's writer is gone");
        let check_quiet = async || signs.check_same(&Catalog::read(bucket).await?.lines);
        sleep(watch_time(line)).await;
        check_quiet().await?;
        check_whole(bucket, line)?;
        info!(line = line.name(), "restoring the archive");
        let moment = restore(bucket, line, Target::Newest, file, scratch, &mut |_, _| {}).await?;
        check_quiet().await?;

        let unknown = (Time::now().0 - line.complete_at().0).saturating_mul(BUMP_PER_MS);
        Ok(Some(EndedLine {
            name: line.name().to_owned(),
            moment,
            bump: (highest - moment.revision).max(0) + MIN_BUMP + unknown.clamp(0, MAX_BUMP),
        }))
    }
}

/// All that a writer changes: each run with its last entry, and the time at which the bucket got its
/// heartbeat. A listing shows that without the key, and for an object in cold storage too.
struct SignsOfLife(Vec<(String, u64, Option<i64>)>);

impl SignsOfLife {
    fn of<'a>(lines: impl IntoIterator<Item = &'a Line>) -> SignsOfLife {
        let runs = lines
            .into_iter()
            .flat_map(|line| line.repeats.iter().chain([line.newest_run()]));
        SignsOfLife(
            runs.map(|run| (run.name.text.clone(), run.last_index(), run.heartbeat_stamp))
                .collect(),
        )
    }

    fn check_same<'a>(
        &self,
        lines: impl IntoIterator<Item = &'a Line>,
    ) -> Result<(), ArchiveError> {
        let has_changed = |line: &&Line| {
            !SignsOfLife::of([*line])
                .0
                .iter()
                .all(|it| self.0.contains(it))
        };
        lines.into_iter().find(has_changed).map_or(Ok(()), |line| {
            let (name, id) = (line.name(), line.cluster_id());
            Err(ArchiveError::Target(format!(
                "cluster {id:x} is still writing line {name}"
            )))
        })
    }
}

fn watch_time(line: &Line) -> Duration {
    let time = line
        .heartbeat()
        .map(|it| Duration::from_millis(it.interval_ms) * 3);
    time.map_or(MAX_WATCH, |it| it.clamp(MIN_WATCH, MAX_WATCH))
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
    sleep(watch_time(line)).await;
    let later = Catalog::read(bucket).await?.lines;
    SignsOfLife::of([line]).check_same(line_of(&later, &line.newest_run().name.text))?;
    for removal in removals {
        removal.carry_out(bucket).await?;
    }
    Ok(())
}
