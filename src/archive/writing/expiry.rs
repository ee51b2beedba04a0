//! Deletes the objects that no restore within the retention needs.
//!
//! **The newest base that is older than the retention stays, and everything before it goes.** It must
//! be that old by the clock, and also by the bases after it, of which each proves at most a day. So
//! a week keeps at least seven bases, and a wrong clock costs at most the oldest day.
//!
//! That holds only for the writer's own line. A run that another line uses too is left alone.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::format::{ArchiveRetention, Moment, Time};
use crate::archive::reading::{line_of, lines_of, read_runs};
use crate::archive::removal::RunRemoval;
use crate::archive::{ArchiveError, Line};

const RETRY_PAUSE: Duration = Duration::from_secs(60);

const WARNING_INTERVAL: Duration = Duration::from_secs(60 * 60);

pub(super) async fn keep_expiring(run: &OpenRun<'_>) -> Infallible {
    loop {
        let retention = run.retention();
        expire(run, retention).await;
        if retention.time_to_change().is_none() {
            sleep(retention.maintenance_interval()).await;
        }
        while let Some(left) = run.retention().time_to_change() {
            let old = retention.kept_ms / 1000;
            let new = retention.wanted_ms / 1000;
            warn!(
                "old-seconds" =
                    (retention.kept_ms != ArchiveRetention::UNKNOWN.kept_ms).then_some(old),
                "new-seconds" = new,
                "in-seconds" = left.as_secs(),
                "a new --stele-archive-retention will take effect, and delete all older history; \
                 if that is a mistake, correct the option before then (m means minutes)"
            );
            sleep(left.min(WARNING_INTERVAL)).await;
        }
    }
}

/// Expires the line of `run`. Until that run has a segment, this is the line of its parent.
async fn expire(run: &OpenRun<'_>, retention: ArchiveRetention) {
    let pause = RETRY_PAUSE.min(retention.maintenance_interval());
    let lines = retry_forever(pause, || read_own_lines(run)).await;
    let of_parent = || line_of(&lines, &run.start.parent.as_ref()?.run);
    let Some(own) = line_of(&lines, &run.name.text).or_else(of_parent) else {
        return;
    };
    if let Some(fork) = own
        .others(&lines)
        .find(|line| own.shared_with(line).is_some())
    {
        warn!(
            fork = fork.name(),
            "the archive has a fork, so the runs that both lines use do not expire; \
             `stele archive prune` removes a line that has ended"
        );
    }

    let Some(oldest) = oldest_retained(own, retention, Time::now()) else {
        return;
    };
    for removal in expired(&lines, own, oldest) {
        let (bases, segments, bytes) = removal.size();
        info!(run = removal.folder(), bases, segments, bytes, before = %oldest, "deleting expired objects of the archive");
        retry_forever(pause, || removal.execute(&run.retrying_bucket)).await;
    }
}

async fn read_own_lines(run: &OpenRun<'_>) -> Result<Vec<Line>, ArchiveError> {
    let mut names = run.bucket.runs().await?;
    names.retain(|name| name.cluster_id == run.name.cluster_id);
    let mut runs = read_runs(&run.retrying_bucket, names).await?;
    // A run that has only just begun would look like an expired one.
    runs.retain(|other| other.name < *run.name || other.last_index() > 0);
    lines_of(&run.retrying_bucket, &runs).await
}

/// The newest base that is older than the retention.
pub(in crate::archive) fn oldest_retained(
    line: &Line,
    retention: ArchiveRetention,
    now: Time,
) -> Option<Moment> {
    let kept_ms = i64::try_from(retention.kept_ms).unwrap_or(i64::MAX);
    let interval_ms = retention.maintenance_interval().as_millis() as i64;

    // Each distance between two bases counts for at most one interval, in case the clock jumped.
    let mut proven_ms = 0;
    let mut later_ms = now.0;
    for (_, base) in line.bases().rev() {
        let time_ms = base.moment.time_ms;
        proven_ms += (later_ms - time_ms).clamp(0, interval_ms);
        later_ms = time_ms;

        let by_clock_ms = now.0 - time_ms;
        if proven_ms >= kept_ms && by_clock_ms >= kept_ms {
            return Some(base.moment);
        }
    }
    None
}

/// Lists everything before the base at `oldest`. If it is deleted in this order, an interruption
/// leaves the line restorable.
pub(in crate::archive) fn expired<'a>(
    lines: &[Line],
    own: &'a Line,
    oldest: Moment,
) -> Vec<RunRemoval<'a>> {
    let (base_run, _) = own
        .bases()
        .find(|(_, base)| base.moment == oldest)
        .expect("it is a base of this line");
    let parts = own.parts.iter().map(|(run, _)| run);
    let earlier = parts.take_while(|run| run.name != base_run.name);
    let repeats = own
        .repeats
        .iter()
        .filter(|run| run.last_index() < oldest.index);

    let mut removals: Vec<_> = repeats
        .chain(earlier)
        .map(|run| RunRemoval {
            run,
            entries: RunRemoval::ALL,
        })
        .collect();
    removals.push(RunRemoval {
        run: base_run,
        entries: 0..oldest.index,
    });

    let is_shared = |folder: &str| own.others(lines).any(|line| line.has(folder));
    removals.retain(|removal| !removal.is_empty() && !is_shared(removal.folder()));
    removals
}
