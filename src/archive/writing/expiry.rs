//! Deletes the objects that no retained time needs.
//!
//! **The newest base that is older than the retention stays, and everything before it goes.** That
//! holds only for the writer's own line. A run that another line uses too is left alone.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::warn;

use crate::archive::format::{RunName, RunStart, Time};
use crate::archive::reading::{Run, line_of, lines_of, read_runs};
use crate::archive::{ArchiveError, Bucket, Line};
use crate::metrics;

/// S3 deletes at most this many objects with one request.
const OBJECTS_PER_REQUEST: usize = 1000;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// An attempt lists the whole archive, which takes 1,200 requests for a week of segments.
const RETRY_PAUSE: Duration = Duration::from_secs(60 * 60);

/// Held by a task that has listed the whole archive, because that can take 50 MB.
pub(super) type ListingTurn = Mutex<()>;

/// The time between two bases, and between two expiries. Both come at least twice in the retention.
pub(super) fn upkeep_interval(retention: Duration) -> Duration {
    DAY.min(retention / 2)
}

/// Expires the line of `run`. Until that run has a segment, this is the line of its parent.
pub(super) async fn keep_expiring(
    bucket: &Bucket,
    run: &RunName,
    start: &RunStart,
    retention: Duration,
    listing: &ListingTurn,
) -> Infallible {
    let attempt = || async {
        let _turn = listing.lock().await;
        let mut runs = read_runs(bucket, Some(run.cluster_id)).await?;
        // A run that has only just begun would look like an expired one.
        runs.retain(|it| it.name != *run || it.last_index() > 0);
        let lines = lines_of(bucket, &runs).await?;
        let of_parent = || line_of(&lines, &start.parent.as_ref()?.run);
        match line_of(&lines, &run.text).or_else(of_parent) {
            Some(own) => expire(bucket, &lines, own, retention).await,
            None => Ok(()),
        }
    };
    loop {
        let mut pause = upkeep_interval(retention);
        if let Err(error) = attempt().await {
            metrics::STELE_ARCHIVE_FAILURES_TOTAL.inc();
            pause = pause.min(RETRY_PAUSE);
            warn!(%error, "retry-in" = ?pause, "failed to delete the archive's old objects");
        }
        sleep(pause).await;
    }
}

async fn expire(
    bucket: &Bucket,
    lines: &[Line],
    own: &Line,
    retention: Duration,
) -> Result<(), ArchiveError> {
    if let Some(fork) = own
        .others(lines)
        .find(|line| own.shared_with(line).is_some())
    {
        let fork = fork.name();
        warn!(
            fork,
            "the archive has a fork, so the runs that both lines use do not expire"
        );
    }
    let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    let groups = expired(lines, own, Time(Time::now().0.saturating_sub(retention_ms)));
    for mut group in groups {
        while let names = Vec::from_iter(group.by_ref().take(OBJECTS_PER_REQUEST))
            && !names.is_empty()
        {
            bucket.delete(names).await?;
        }
    }
    Ok(())
}

type Names<'a> = Box<dyn Iterator<Item = String> + Send + 'a>;

/// The objects that only the times before `oldest` need. If the groups are deleted in their order,
/// an interruption leaves the line whole.
pub(in crate::archive) fn expired<'a>(
    lines: &[Line],
    own: &'a Line,
    oldest: Time,
) -> Vec<Names<'a>> {
    // Stop at the first retained base, in case a later leader's clock was behind.
    let old = own
        .bases()
        .take_while(|(_, base)| base.moment.time() <= oldest);
    let Some((keeper, kept)) = old.last() else {
        return Vec::new();
    };
    let index = kept.moment.index;
    let is_own = |run: &Run| !own.others(lines).any(|line| line.has(&run.name.text));
    let parts = own.parts.iter().map(|(run, _)| run);
    let earlier = parts.take_while(|run| run.name != keeper.name);
    let repeats = own.repeats.iter().filter(|run| run.last_index() < index);
    let whole = repeats
        .chain(earlier)
        .map(|run| (Arc::as_ref(run), u64::MAX));

    let mut groups: Vec<Names<'a>> = Vec::new();
    for (run, end) in whole
        .chain([(keeper, index)])
        .filter(|(run, _)| is_own(run))
    {
        let bases = run.bases.iter().filter(move |it| it.moment.index < end);
        groups.push(Box::new(bases.map(|it| run.name.base(it.moment))));
        let segments = run.segments.iter().filter(move |it| it.end.index < end);
        groups.push(Box::new(segments.map(|it| run.name.segment(it))));
        groups.push(Box::new(
            (end == u64::MAX).then(|| run.name.start()).into_iter(),
        ));
    }
    groups
}
