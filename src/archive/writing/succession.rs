//! Records which line a run replaces, so that a restore needs no clock to find the newest state.
//!
//! **A run replaces the newest one if its cluster was just forced. Otherwise it needs at least that
//! one's revision, and must be restored or have merely lost the link.** So an empty cluster and an old
//! copy of a member replace nothing.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::open_run::OpenRun;
use super::resume::compare;
use super::retry::retry_forever;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{
    ArchiveSegment, ReplacedRun, RunName, RunStart, SegmentName, WriterHeartbeat,
};
use crate::archive::reading::{line_to_come_back_from, read_runs};
use crate::archive::{ArchiveError, Bucket, Catalog};

/// An older line is still known to be replaced, unless its own successors are pruned.
const MAX_REPLACED: usize = 100;

/// An attempt lists the whole archive.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// `newest` is the newest run of any cluster.
pub(super) async fn replaced_by(
    run: &OpenRun<'_>,
    newest: Option<&RunName>,
) -> Result<Vec<ReplacedRun>, ArchiveError> {
    let parent = run
        .start
        .parent
        .as_ref()
        .and_then(|it| RunName::parse(&it.run));
    let RunStart {
        mut replaced,
        rules,
        ..
    } = match &parent {
        Some(parent) => start_of(run.bucket, parent).await?,
        None => RunStart::default(),
    };
    let Some(other) = newest else {
        return Ok(replaced);
    };
    let start = start_of(run.bucket, other).await?;
    // A cluster that continues its own run may have changed its token.
    if parent.as_ref() != Some(other)
        && let Some(earlier) = &start.owner
        && let Some(own) = &run.start.owner
        && let Some(difference) = earlier.difference(own)
    {
        warn!(
            "own-line" = run.name.short(),
            difference,
            "writing to the archive of another cluster, which can prevent its restore; unless this \
             cluster replaces it, give each its own --stele-archive, and prune this cluster's line"
        );
    }
    let (now, is_own) = (
        *run.history.observed.borrow(),
        other.cluster_id == run.name.cluster_id,
    );
    let is_restored = parent.is_none() && now.is_of_restored_cluster();
    // A forced survivor may continue the run from its middle.
    let is_forced =
        is_own && run.start.rules.forced_term > start.rules.forced_term.max(rules.forced_term);
    let is_successor = parent.as_ref() != Some(other)
        && (is_restored || (is_own && may_be_past(run, other).await?))
        && last_revision(run.bucket, other).await? <= now.revision;
    if is_forced || is_successor {
        let heartbeat = run.bucket.get::<WriterHeartbeat>(&other.heartbeat()).await;
        replaced.retain(|it| !start.replaced.contains(it));
        replaced.extend(start.replaced);
        replaced.push(ReplacedRun {
            run: other.text.clone(),
            heartbeat_ms: unless_bad_object(heartbeat)?.map_or(0, |it| it.time_ms),
        });
    }
    Ok(replaced.split_off(replaced.len().saturating_sub(MAX_REPLACED)))
}

async fn start_of(bucket: &Bucket, run: &RunName) -> Result<RunStart, ArchiveError> {
    Ok(unless_bad_object(bucket.get(&run.start()).await)?.unwrap_or_default())
}

/// A run without objects has the revision of the one that it continues or replaces.
async fn last_revision(bucket: &Bucket, run: &RunName) -> Result<i64, ArchiveError> {
    let mut name = Some(run.clone());
    for _ in 0..MAX_REPLACED {
        let Some(run) = read_runs(bucket, Vec::from_iter(name)).await?.pop() else {
            return Ok(0);
        };
        let ends = [
            run.segments.last().map(|it| it.end),
            run.bases.last().map(|it| it.moment),
        ];
        if let Some(revision) = ends.iter().flatten().map(|it| it.revision).max() {
            return Ok(revision);
        }
        let Ok(start) = &run.start else { break };
        let earlier = run
            .parent()
            .map(|it| &it.run)
            .or(start.replaced.last().map(|it| &it.run));
        name = earlier.and_then(|it| RunName::parse(it));
    }
    Ok(i64::MAX)
}

/// Whether this member is beyond the end of `other`, and its log does not contradict that run.
async fn may_be_past(run: &OpenRun<'_>, other: &RunName) -> Result<bool, ArchiveError> {
    let oldest = run.history.oldest_index();
    let applied = run.history.observed.borrow().index;
    let mut last = None::<SegmentName>;
    let mut segments = run.bucket.list_segments(other, oldest);
    while let Some(segment) = segments.try_next().await? {
        if segment.end.index > applied {
            return Ok(false);
        } else if last.is_none_or(|it| it.end.index < segment.end.index) {
            last = Some(segment);
        }
    }
    let Some(last) = last.filter(|it| it.end.index >= oldest) else {
        return Ok(true);
    };
    let read = unless_bad_object(
        run.bucket
            .get::<ArchiveSegment>(&other.segment(&last))
            .await,
    )?;
    let Some(segment) = read.ok().filter(|it| it.anchor().is_some()) else {
        return Ok(true);
    };
    let (history, other) = (run.history.clone(), other.text.clone());
    Ok(spawn_blocking(move || compare(&history, other, &segment))
        .await??
        .is_some())
}

/// Counts as a failing task while an empty founder would not choose this run's line.
pub(super) async fn check_auto_restore(run: &OpenRun<'_>) -> Infallible {
    drop(
        run.chain
            .subscribe()
            .wait_for(|it| it.base.is_some() && it.uploaded > 0)
            .await,
    );
    let attempt = || async {
        let mut lines = Catalog::read(run.bucket).await?.lines;
        let problem = match line_to_come_back_from(&mut lines) {
            Ok(line) if line.has(&run.name.text) => return Ok(()),
            Ok(line) => format!("it would take line {} of another cluster", line.name()),
            Err(error) => error.to_string(),
        };
        Err(ArchiveError::Target(format!(
            "--stele-archive-restore would not work for this cluster, which writes line {}: {problem}",
            run.name.short()
        )))
    };
    retry_forever(RETRY_PAUSE, attempt).await;
    // A replaced line that is still alive has had a heartbeat by then.
    sleep(run.heartbeat_interval * 3).await;
    loop {
        retry_forever(RETRY_PAUSE, attempt).await;
        sleep(run.retention().upkeep_interval()).await;
    }
}
