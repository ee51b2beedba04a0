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
    save(&state, file, report)?;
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
    (index, revision): (u64, i64),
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
    let target = only_place(bucket, line, target).await?;
    let plan = Plan::new(bucket, line, target)?;
    let until = match target {
        Target::Revision(revision) => Until::Revision(revision),
        Target::Entry(index) => Until::Index(index),
        _ => Until::Index(last_moment(bucket, &plan, target).await?.index),
    };
    let loaded = Replay::load(bucket, plan.base, scratch, cancelled, report).await;
    let is_oldest = line.bases().next().map(|it| it.1) == Some(plan.base.1);
    let mut replay = loaded.map_err(|error| match is_oldest {
        true => error,
        false => error.advising("move it away, and the restore uses the base before it"),
    })?;
    let state = replay.apply(bucket, &plan.segments, until, report).await?;
    Ok((replay, state))
}

/// Fails if the clock has passed the target's time more than once.
async fn only_place(bucket: &Bucket, line: &Line, target: Target) -> Result<Target, ArchiveError> {
    let places = target.places_in(line);
    if places.len() <= 1 {
        return Ok(places.first().copied().unwrap_or(target));
    }
    let mut question =
        "the clock went back, so that time fits several states; choose one with --revision:"
            .to_owned();
    for place in places {
        question += &match Plan::new(bucket, line, place) {
            Ok(plan) => format!("\n  {}", last_moment(bucket, &plan, place).await?),
            Err(error) => format!("\n  one that cannot be restored: {error}"),
        };
    }
    Err(ArchiveError::Target(question))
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
        .filter(|(_, it)| target.is_reached_at(it.end))
    else {
        return Ok(plan.end());
    };
    let (base, moments) = (
        plan.base.1.moment,
        get_segment(bucket, &run.name, name).await?.moments,
    );
    let found = moments
        .into_iter()
        .rfind(|it| it.index > base.index && !target.is_before(*it));
    Ok(found.unwrap_or(base))
}

fn save(state: &Changes, file: &File, report: Report<'_>) -> Result<(), ArchiveError> {
    let (mut output, mut written) = (BufWriter::with_capacity(1 << 20, file), Ok(()));
    let mut done = 0;
    let write = |piece: Piece| {
        done += piece.bytes.len() as u64;
        report(
            "writing the file",
            done as f64 / (done + piece.remaining_bytes) as f64,
        );
        written = output.write_all(&piece.bytes);
        written.is_ok()
    };
    let streamed = snapshot::stream(state, || true, write);
    written?;
    streamed?;
    output.flush()?;
    Ok(file.sync_all()?)
}
