//! Restores a moment of a line.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use tokio_util::sync::CancellationToken;

use super::lines::Line;
use super::plan::{Plan, Target};
use super::replay::{Replay, Report, Until};
use super::runs::get_segment;
use crate::archive::format::Moment;
use crate::archive::{ArchiveError, Bucket};
use crate::formats::snapshot::{self, Piece};
use crate::state::mvcc::{Changes, ReadError, applied_in};

/// Writes the target's state to `file`, and returns its moment. The temporary store is made below
/// `scratch`.
pub(crate) async fn restore(
    bucket: &Bucket,
    line: &Line,
    target: Target,
    file: &File,
    scratch: &Path,
    report: Report<'_>,
) -> Result<Moment, ArchiveError> {
    let (replay, state) = replay_to(
        bucket,
        line,
        target,
        scratch,
        CancellationToken::new(),
        report,
    )
    .await?;
    save(&state, file, scratch, report)?;
    Ok(Moment {
        index: applied_in(state.snapshot())?.index,
        revision: state.revision(),
        ..replay.checked
    })
}

/// The hash at `revision` and the compacted revision, in the state after entry `index`. `None` if
/// that state lacks the revision.
pub(crate) async fn hash_at(
    bucket: &Bucket,
    line: &Line,
    index: u64,
    revision: i64,
    scratch: &Path,
    report: Report<'_>,
) -> Result<Option<(u32, i64)>, ArchiveError> {
    let (_replay, state) = replay_to(
        bucket,
        line,
        Target::Entry(index),
        scratch,
        CancellationToken::new(),
        report,
    )
    .await?;
    match state.hash_kv(revision) {
        Ok(found) => Ok(Some((found.hash, found.compact_revision))),
        Err(ReadError::Compacted | ReadError::FutureRevision) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn replay_to(
    bucket: &Bucket,
    line: &Line,
    target: Target,
    scratch: &Path,
    cancelled: CancellationToken,
    report: Report<'_>,
) -> Result<(Replay, Changes), ArchiveError> {
    let target = only_occurrence(bucket, line, target).await?;
    let plan = Plan::new(bucket, line, target)?;
    let until = match target {
        Target::Revision(revision) => Until::Revision(revision),
        Target::Entry(index) => Until::Index(index),
        _ => Until::Index(last_moment(bucket, &plan, target).await?.index),
    };

    let (_, base) = plan.base;
    let is_oldest = line.bases().next().is_some_and(|(_, first)| first == base);
    let mut replay = match Replay::load(bucket, plan.base, scratch, cancelled, report).await {
        Ok(replay) => replay,
        Err(error) if is_oldest => return Err(error),
        Err(error) => {
            return Err(error.advising("move it away, and the restore uses the base before it"));
        }
    };
    let state = replay.apply(bucket, &plan.segments, until, report).await?;
    Ok((replay, state))
}

/// Fails if the clock has passed the target's time more than once.
async fn only_occurrence(
    bucket: &Bucket,
    line: &Line,
    target: Target,
) -> Result<Target, ArchiveError> {
    let occurrences = target.occurrences_in(line);
    if occurrences.len() <= 1 {
        return Ok(occurrences.first().copied().unwrap_or(target));
    }
    let mut message =
        "the clock went back, so that time fits several states; choose one with --revision:"
            .to_owned();
    for occurrence in occurrences {
        message += &match Plan::new(bucket, line, occurrence) {
            Ok(plan) => format!("\n  {}", last_moment(bucket, &plan, occurrence).await?),
            Err(error) => format!("\n  one that cannot be restored: {error}"),
        };
    }
    Err(ArchiveError::Target(message))
}

/// The plan's last moment that is not after the target.
async fn last_moment(
    bucket: &Bucket,
    plan: &Plan<'_>,
    target: Target,
) -> Result<Moment, ArchiveError> {
    let Some((run, name)) = plan
        .segments
        .last()
        .filter(|(_, segment)| target.is_reached_at(segment.end))
    else {
        return Ok(plan.end());
    };

    let (_, base) = plan.base;
    let moments = get_segment(bucket, &run.name, name).await?.moments;
    let last = moments
        .into_iter()
        .rfind(|moment| moment.index > base.moment.index && !target.is_before(*moment));
    Ok(last.unwrap_or(base.moment))
}

/// `dir` is on the disk of `file`.
fn save(state: &Changes, file: &File, dir: &Path, report: Report<'_>) -> Result<(), ArchiveError> {
    let mut output = BufWriter::with_capacity(1 << 20, file);
    let mut written = Ok(());
    let mut done_bytes = 0;
    let write = |piece: Piece| {
        if done_bytes == 0 {
            written = snapshot::check_room_for_stream(dir, &piece);
            if written.is_err() {
                return false;
            }
        }

        done_bytes += piece.bytes.len() as u64;
        report(
            "writing the file",
            done_bytes as f64 / (done_bytes + piece.remaining_bytes) as f64,
        );
        written = output.write_all(&piece.bytes);
        written.is_ok()
    };
    let streamed = snapshot::stream(state, || true, write);

    // A failed write aborts the stream, so its error is the cause.
    written?;
    streamed?;
    output.flush()?;
    Ok(file.sync_all()?)
}
