//! Work on a line whose writer must be gone: founding a cluster from it, and deleting it.
//!
//! **A line has ended if it stays the same for three heartbeats.** That compares no clocks. A writer
//! that runs, but cannot reach the bucket, looks the same.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::choice::line_to_come_back_from;
use super::lines::{Catalog, Line, line_of};
use super::plan::Target;
use super::restore::replay_to;
use super::seen::SeenRevisions;
use super::verify::check_whole;
use crate::archive::removal::RunRemoval;
use crate::archive::{ArchiveError, ArchiveOwner, Bucket, Moment};
use crate::formats::snapshot::{Founding, Restored};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::Identity;

/// The watch outlasts an election, even if heartbeats are frequent.
const MIN_WATCH: Duration = Duration::from_secs(5);
const MAX_WATCH: Duration = Duration::from_secs(30);

/// The empty member that restores an archive.
pub(crate) struct Founder {
    pub(crate) identity: Identity,
    pub(crate) members: Vec<Member>,
    pub(crate) owner: ArchiveOwner,
    /// `--stele-archive-adopt-line`.
    pub(crate) adopted_line: String,
    /// Ends the steps that block their thread.
    pub(crate) cancelled: CancellationToken,
}

impl Founder {
    /// The name of the newest line that this cluster is known to have written.
    fn own_line(&self, lines: &[Line]) -> Option<String> {
        let is_own = |owner: &ArchiveOwner| owner.difference(&self.owner).is_none();
        let line = lines
            .iter()
            .rfind(|line| line.owner().is_some_and(is_own))?;
        Some(line.name().to_owned())
    }

    fn check_owns(&self, line: &Line, own_line: Option<&str>) -> Result<(), ArchiveError> {
        if line.runs().any(|run| run.name.short() == self.adopted_line) {
            return Ok(());
        }
        let Some(difference) = line.owner().and_then(|owner| owner.difference(&self.owner)) else {
            return Ok(());
        };
        let name = line.name();
        if let Some(own_line) = own_line {
            return Err(ArchiveError::Target(format!(
                "line {name} belongs to another cluster: {difference}; this cluster wrote line \
                 {own_line}; if the other cluster is only a copy, give it its own --stele-archive, \
                 and run `stele archive prune URL --line {name}`"
            )));
        }
        Err(ArchiveError::Target(format!(
            "line {name} belongs to another cluster: {difference}; give each cluster its own \
             --stele-archive, or pass --stele-archive-adopt-line={name} if this cluster replaces \
             that one for good"
        )))
    }
}

/// The newest state of an archive that no one writes any more.
pub(crate) struct EndedLine {
    pub(crate) name: String,
    pub(crate) moment: Moment,
    /// The founder's store, which is closed and durable.
    pub(crate) state_dir: PathBuf,
    pub(crate) restored: Restored,
}

impl EndedLine {
    /// Builds the founder's store below `scratch`. `None` if the archive is empty. Fails on any doubt.
    pub(crate) async fn restore(
        bucket: &Bucket,
        founder: Founder,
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
        let highest = SeenRevisions::highest_of(&lines);
        let own_line = founder.own_line(&lines);
        let line = line_to_come_back_from(&mut lines)?;
        founder.check_owns(line, own_line.as_deref())?;
        info!(line = line.name(), end = %line.span().to, "checking that the archive's writer is gone");
        let check_quiet = async || signs.check_same(&Catalog::read(bucket).await?.lines);
        sleep(watch_time(line)).await;
        check_quiet().await?;
        check_whole(bucket, line)?;
        info!(line = line.name(), "restoring the archive");
        let cancelled = founder.cancelled;
        let (replay, state) = replay_to(
            bucket,
            line,
            Target::Newest,
            scratch,
            cancelled,
            &mut |_, _| {},
        )
        .await?;
        let moment = Moment {
            revision: state.revision(),
            ..replay.checked
        };
        let seen = SeenRevisions::now(highest.max(state.revision()), line);
        let founding = Founding {
            identity: founder.identity,
            members: founder.members,
            raise_revision_by: seen.safe_revision() - state.revision(),
        };
        drop(state);
        let (state_dir, restored) = replay.into_member_store(&founding)?;
        assert!(restored.revision > seen.possible);
        check_quiet().await?;
        Ok(Some(EndedLine {
            name: line.name().to_owned(),
            moment,
            state_dir,
            restored,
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

/// Watches the lines of this cluster id. Returns early at a sign of life.
pub(crate) async fn has_writer(catalog: &Catalog, cluster_id: u64) -> Result<bool, ArchiveError> {
    /// Each one lists the whole archive.
    const CHECKS: u32 = 5;
    let is_own = |line: &&Line| line.cluster_id() == cluster_id;
    let Some(time) = catalog.lines.iter().filter(is_own).map(watch_time).max() else {
        return Ok(false);
    };
    let signs = SignsOfLife::of(&catalog.lines);
    for _ in 0..CHECKS {
        sleep(time / CHECKS).await;
        let later = Catalog::read(&catalog.bucket).await?.lines;
        if signs.check_same(later.iter().filter(is_own)).is_err() {
            return Ok(true);
        }
    }
    Ok(false)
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
