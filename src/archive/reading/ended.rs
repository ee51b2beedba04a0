//! Work on a line whose writer must be gone: creating a cluster from it, and deleting it.
//!
//! **A line has ended if it stays the same for three heartbeats.** That compares no clocks. A writer
//! that runs, but cannot reach the bucket, looks the same.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::choice::line_for_auto_restore;
use super::lines::{Catalog, Line, line_of};
use super::plan::Target;
use super::restore::replay_to;
use super::runs::Run;
use super::seen::SeenRevisions;
use super::verify::check_restorable;
use crate::archive::removal::RunRemoval;
use crate::archive::{ArchiveError, ArchiveOwner, Bucket, Moment};
use crate::formats::snapshot::{Founding, Restored};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::Identity;

/// A line must stay unchanged for longer than an election takes, even if heartbeats are frequent.
const MIN_QUIET_PERIOD: Duration = Duration::from_secs(5);
const MAX_QUIET_PERIOD: Duration = Duration::from_secs(30);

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
            bucket.check_is_bucket().await?;
            return Ok(None);
        };

        let activity = WriterActivity::of(&lines);
        let highest = SeenRevisions::highest_of(&lines);
        let own_line = founder.own_line(&lines);
        let line = line_for_auto_restore(&mut lines)?;
        founder.check_owns(line, own_line.as_deref())?;

        info!(line = line.name(), end = %line.span().to, "checking that the archive's writer is gone");
        let check_quiet = async || activity.check_unchanged(&Catalog::read(bucket).await?.lines);
        sleep(quiet_period(line)).await;
        check_quiet().await?;
        check_restorable(bucket, line)?;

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

        // The writer may have resumed during the replay.
        check_quiet().await?;
        Ok(Some(EndedLine {
            name: line.name().to_owned(),
            moment,
            state_dir,
            restored,
        }))
    }
}

/// The properties of a run that change while it has a writer. A listing shows them without the
/// encryption key, and also for objects in cold storage.
#[derive(PartialEq)]
struct RunActivity {
    name: String,
    last_index: u64,
    heartbeat_modified_ms: Option<i64>,
}

impl RunActivity {
    fn of(run: &Run) -> RunActivity {
        RunActivity {
            name: run.name.text.clone(),
            last_index: run.last_index(),
            heartbeat_modified_ms: run.heartbeat_modified_ms,
        }
    }
}

/// The runs that may still have a writer, as one listing showed them.
struct WriterActivity {
    runs: Vec<RunActivity>,
}

impl WriterActivity {
    fn of<'a>(lines: impl IntoIterator<Item = &'a Line>) -> WriterActivity {
        let runs = lines
            .into_iter()
            .flat_map(|line| line.repeats.iter().chain([line.newest_run()]))
            .map(|run| RunActivity::of(run))
            .collect();
        WriterActivity { runs }
    }

    /// Fails if one of `lines`, which are from a later listing, has been written since.
    fn check_unchanged<'a>(
        &self,
        lines: impl IntoIterator<Item = &'a Line>,
    ) -> Result<(), ArchiveError> {
        for line in lines {
            let later = WriterActivity::of([line]);
            if later.runs.iter().any(|run| !self.runs.contains(run)) {
                return Err(ArchiveError::Target(format!(
                    "cluster {:x} is still writing line {}",
                    line.cluster_id(),
                    line.name()
                )));
            }
        }
        Ok(())
    }
}

/// Whether a line of this cluster id changes within its quiet period. Returns at the first change.
pub(crate) async fn has_writer(catalog: &Catalog, cluster_id: u64) -> Result<bool, ArchiveError> {
    /// Each check lists the whole archive.
    const CHECKS: u32 = 5;
    let is_own = |line: &&Line| line.cluster_id() == cluster_id;
    let own_lines = catalog.lines.iter().filter(is_own);
    let Some(period) = own_lines.map(quiet_period).max() else {
        return Ok(false);
    };
    let activity = WriterActivity::of(&catalog.lines);
    for _ in 0..CHECKS {
        sleep(period / CHECKS).await;
        let later = Catalog::read(&catalog.bucket).await?.lines;
        if activity
            .check_unchanged(later.iter().filter(is_own))
            .is_err()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// How long a line must stay unchanged before its writer counts as gone.
fn quiet_period(line: &Line) -> Duration {
    let Some(heartbeat) = line.heartbeat() else {
        return MAX_QUIET_PERIOD;
    };
    let interval = Duration::from_millis(heartbeat.interval_ms);
    (interval * 3).clamp(MIN_QUIET_PERIOD, MAX_QUIET_PERIOD)
}

/// Plans the deletion of `line`. The other lines keep all objects that they use.
pub(crate) fn without<'a>(
    lines: &[Line],
    line: &'a Line,
) -> Result<Vec<RunRemoval<'a>>, ArchiveError> {
    let others = || line.others(lines).flat_map(|other| &other.parts);
    for (run, _) in others() {
        if let Err(problem) = &run.start
            && run.name.cluster_id == line.cluster_id()
            && run.name > line.oldest_run().name
        {
            let doubt = "a later run may depend on this line";
            return Err(ArchiveError::Target(format!("{doubt}, but {problem}")));
        }
    }

    // The newest run is deleted first, so that an interruption leaves a shorter line.
    let newest_first = line.parts.iter().rev().map(|(run, _)| run);
    let mut removals = Vec::new();
    for run in line.repeats.iter().chain(newest_first) {
        let shared = || others().filter(|(other, _)| other.name == run.name);
        let first_unused = shared().map(|(_, last)| last.saturating_add(1)).max();
        let entries = first_unused.unwrap_or(0)..u64::MAX;
        debug_assert!(
            shared().all(|(_, last)| !entries.contains(last)),
            "pruning must keep the entries that another line uses"
        );
        removals.push(RunRemoval { run, entries });
    }
    removals.retain(|removal| !removal.is_empty());
    Ok(removals)
}

/// Deletes a line, if it has ended.
pub(crate) async fn prune(
    bucket: &Bucket,
    line: &Line,
    removals: &[RunRemoval<'_>],
) -> Result<(), ArchiveError> {
    sleep(quiet_period(line)).await;
    let later = Catalog::read(bucket).await?.lines;
    let same_line = line_of(&later, &line.newest_run().name.text);
    WriterActivity::of([line]).check_unchanged(same_line)?;

    for removal in removals {
        removal.execute(bucket).await?;
    }
    Ok(())
}
