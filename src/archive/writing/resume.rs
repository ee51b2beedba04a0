//! Finds the run that a new leader continues.
//!
//! **A leader continues a run only if its own log has that run's last proposal, byte for byte.** A
//! restored or foreign cluster lacks that entry, even if it has the same id. It starts a new line.

use std::cmp::Reverse;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::select_all;
use tracing::warn;

use super::history::LocalHistory;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{
    ArchiveRetention, ArchiveSegment, Moment, ParentRun, RunName, RunStart, SegmentName,
    WriterHeartbeat, is_sealed,
};
use crate::archive::{ArchiveError, Bucket};
use crate::limits::tasks;

/// The newest runs are examined in groups of this size. The first group nearly always has the last
/// leader's run, unless clocks differ much or another cluster has the same id.
const RUNS_PER_GROUP: usize = 8;

/// Limits the time that a new line needs to begin. Groups without a segment do not count, because each
/// short leadership leaves an empty run.
const MAX_GROUPS: usize = 16;

/// A deposed leader may still upload entries that the new one has not observed. A run with more such
/// segments belongs to another history, and its listing ends early.
const MAX_LATE_SEGMENTS: usize = 4;

/// The point at which a new run continues an earlier one.
pub(super) struct Resumed {
    pub(super) parent: ParentRun,
    /// The parent's last proposal, with which the new run begins.
    pub(super) anchor: u64,
    pub(super) last_moment: Option<Moment>,
}

/// Fails if the cluster's runs are encrypted, and this member cannot read them. Under another key or
/// in the clear, it would write a backup that the operator does not know of.
pub(super) async fn check_key(bucket: &Bucket, runs: &[RunName]) -> Result<(), ArchiveError> {
    let mut outcome = Ok(());
    for run in runs.iter().rev().take(RUNS_PER_GROUP) {
        // One object that cannot be decoded may just be damaged.
        for name in [run.start(), run.heartbeat()] {
            let Ok(stored) = unless_bad_object(bucket.get_stored(&name).await)? else {
                continue;
            };
            if bucket.decode::<()>(&name, &stored).is_ok() {
                return Ok(());
            } else if is_sealed(&stored) && !bucket.has_key() {
                let advice =
                    "set --stele-archive-key-file, or use another prefix for a plain archive";
                return Err(bucket.object_error(&name, format!("is encrypted; {advice}")));
            } else if is_sealed(&stored) && outcome.is_ok() {
                let advice = "give all members the same --stele-archive-key-file, or give a new key a new prefix";
                outcome = Err(bucket.object_error(&name, format!("has another key; {advice}")));
            }
        }
    }
    outcome
}

/// The retention at the end of the parent.
pub(super) async fn retention_of(
    bucket: &Bucket,
    parent: Option<&ParentRun>,
) -> Result<ArchiveRetention, ArchiveError> {
    let Some(run) = parent.and_then(|parent| RunName::parse(&parent.run)) else {
        return Ok(ArchiveRetention::default());
    };
    let read = bucket.get::<WriterHeartbeat>(&run.heartbeat()).await;
    if let Ok(heartbeat) = unless_bad_object(read)? {
        return Ok(heartbeat.retention);
    }
    let start = unless_bad_object(bucket.get::<RunStart>(&run.start()).await)?;
    Ok(start
        .ok()
        .and_then(|start| start.retention)
        .unwrap_or(ArchiveRetention::UNKNOWN))
}

/// Finds a recent run that matches the local log, and prefers the one that ends last.
///
/// `runs` are those of this cluster's id. The history must have observed an entry of this
/// leader's term.
pub(super) async fn find(
    bucket: &Bucket,
    runs: &[RunName],
    history: &Arc<LocalHistory>,
) -> Result<Option<Resumed>, ArchiveError> {
    let oldest = history.oldest_index();
    let applied = history.observed.borrow().index;
    let mut counted_groups = 0;
    for group in runs.rchunks(RUNS_PER_GROUP) {
        let listings = group
            .iter()
            .map(|run| last_segment(bucket, run, (oldest, applied)));
        let tails = try_join_all(listings).await?;
        let mut tails: Vec<_> = tails.into_iter().flatten().collect();
        tails.sort_by_key(|(run, tail)| Reverse((tail.end.index, *run)));

        for (run, tail) in tails {
            match unless_bad_object(bucket.get(&run.segment(&tail)).await)? {
                Ok(segment) => {
                    let history = history.clone();
                    let run = run.text.clone();
                    let compare = move || compare(&history, run, &segment);
                    if let Some(resumed) = tasks::spawn_blocking(compare).await?? {
                        return Ok(Some(resumed));
                    }
                }
                Err(error) => warn!(error, "cannot continue a run of the archive"),
            }
        }

        counted_groups += usize::from(has_segment(bucket, group).await?);
        if counted_groups == MAX_GROUPS {
            break;
        }
    }
    Ok(None)
}

async fn has_segment(bucket: &Bucket, runs: &[RunName]) -> Result<bool, ArchiveError> {
    let mut segments = select_all(runs.iter().map(|run| bucket.list_segments(run, 0)));
    Ok(segments.try_next().await?.is_some())
}

/// The run's last segment that ends within this member's log, up to entry `applied`.
pub(in crate::archive) async fn last_segment<'a>(
    bucket: &Bucket,
    run: &'a RunName,
    (oldest, applied): (u64, u64),
) -> Result<Option<(&'a RunName, SegmentName)>, ArchiveError> {
    let mut last: Option<SegmentName> = None;
    let mut late = 0;
    let mut segments = bucket.list_segments(run, oldest);
    while let Some(segment) = segments.try_next().await? {
        if segment.end.index > applied {
            late += 1;
            if late > MAX_LATE_SEGMENTS {
                return Ok(None);
            }
        } else if last.is_none_or(|last| last.end.index < segment.end.index) {
            last = Some(segment);
        }
    }
    Ok(last.map(|last| (run, last)))
}

/// Returns where to continue `run`, if the local log has the segment's last proposal and all of the
/// segment's later entries.
pub(super) fn compare(
    history: &LocalHistory,
    run: String,
    segment: &ArchiveSegment,
) -> Result<Option<Resumed>, ArchiveError> {
    let Some(anchor) = segment.anchor() else {
        return Ok(None);
    };
    let mut last = anchor;
    for (index, entry) in segment.indexed().filter(|(index, _)| *index >= anchor) {
        let own = history.entries(index, index, 0)?;
        if own.is_none_or(|own| own[0] != *entry) {
            return Ok(None);
        }
        last = index;
    }
    Ok(Some(Resumed {
        parent: ParentRun { run, last },
        anchor,
        last_moment: segment.moments.last().copied(),
    }))
}
