//! Records which line a run replaces, so that a restore needs no clock to find the newest state.
//!
//! **A run that does not continue the newest one replaces it, if its cluster was restored or forced,
//! or has merely lost the link.** An empty cluster and an old copy of a member replace nothing.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::open_run::OpenRun;
use super::resume::compare;
use super::retry::insist;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{
    ArchiveSegment, ReplacedRun, RunName, RunStart, SegmentName, WriterHeartbeat,
};
use crate::archive::reading::line_to_come_back_from;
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
    let mut replaced = match &parent {
        Some(parent) => start_of(run.bucket, parent).await?.replaced,
        None => Vec::new(),
    };
    let Some(other) = newest else {
        return Ok(replaced);
    };
    let start = start_of(run.bucket, other).await?;
    let is_restored = parent.is_none() && run.history.observed.borrow().is_of_restored_cluster();
    let is_forced = run.start.rules.forced_term > start.rules.forced_term;
    let is_own = other.cluster_id == run.name.cluster_id;
    let is_continued = parent.as_ref() == Some(other);
    // A forced survivor may continue the run from its middle.
    if is_restored || (is_own && (is_forced || (!is_continued && may_be_past(run, other).await?))) {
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

/// Whether this member is beyond the end of `other`, and its log does not contradict that run.
async fn may_be_past(run: &OpenRun<'_>, other: &RunName) -> Result<bool, ArchiveError> {
    let (oldest, applied) = (
        run.history.oldest_index(),
        run.history.observed.borrow().index,
    );
    let (folder, mut last) = (other.log(), None::<SegmentName>);
    let mut objects = run.bucket.list(&folder, Some(&other.segments_from(oldest)));
    while let Some((object, bytes)) = objects.try_next().await? {
        last = SegmentName::parse(&object, bytes)
            .into_iter()
            .chain(last)
            .max_by_key(|it| it.end.index);
        if last.is_some_and(|it| it.end.index > applied) {
            return Ok(false);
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
pub(super) async fn keep_rehearsing(run: &OpenRun<'_>) -> Infallible {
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
            "--stele-archive-restore would not work: {problem}"
        )))
    };
    loop {
        insist(RETRY_PAUSE, attempt).await;
        sleep(run.retention().upkeep_interval()).await;
    }
}
