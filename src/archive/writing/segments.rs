//! Uploads the applied entries, one segment at a time and in order.
//!
//! **Every 120th segment repeats the entries of the 119 before it, if they fit, and those are
//! deleted later.** So the number of objects follows the amount of data, and not the time.

use std::convert::Infallible;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::{debug, warn};

use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::ArchiveError;
use crate::archive::format::{ArchiveSegment, ClockStep, Moment, SegmentName};
use crate::metrics;

/// A segment has at most this many bytes of entries. It is in memory three times while it is made.
const MAX_SEGMENT_BYTES: u64 = 6 << 20;

/// A minute of constant writes.
const SEGMENTS_PER_GROUP: usize = 120;

/// If deletions fail for longer than this many groups take, the rest is left to expiry.
const MAX_WAITING_GROUPS: usize = 60;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

struct Encoded {
    name: SegmentName,
    stored: Bytes,
    last_moment: Option<Moment>,
    steps: Vec<ClockStep>,
}

/// Where a segment begins.
#[derive(Clone, Copy)]
pub(super) struct SegmentStart {
    pub(super) first: u64,
    /// The last moment in the archive before it.
    pub(super) before: Option<Moment>,
}

/// Returns if the log no longer has the next entry.
pub(super) async fn keep_uploading(run: &OpenRun<'_>, start: SegmentStart) {
    let (replaced, queue) = mpsc::channel(MAX_WAITING_GROUPS);
    tokio::select! {
        () = upload(run, start, &replaced) => {}
        never = keep_deleting(run, queue) => match never {},
    }
}

async fn upload(
    run: &OpenRun<'_>,
    mut next: SegmentStart,
    replaced: &mpsc::Sender<Vec<SegmentName>>,
) {
    let mut observations = run.history.observed.subscribe();
    let (mut group_start, mut group, mut last_merged) =
        (next, Vec::<SegmentName>::new(), Vec::new());
    loop {
        let observed = observations
            .wait_for(|it| it.index >= next.first)
            .await
            .map(|it| it.index);
        let last = observed.expect("the history has the sender");
        let ends_group = group.len() + 1 >= SEGMENTS_PER_GROUP;
        let mut segment = None;
        if ends_group && group.iter().map(|it| it.bytes).sum::<u64>() < MAX_SEGMENT_BYTES {
            let merged = retry_forever(RETRY_PAUSE, || encode(run, group_start, last)).await;
            segment = merged.filter(|it| it.name.end.index >= next.first);
        }
        let is_merged = segment.is_some();
        if !is_merged {
            segment = retry_forever(RETRY_PAUSE, || encode(run, next, last)).await;
        }
        let Some(segment) = segment else {
            return;
        };
        put(run, &segment, next).await;
        next = SegmentStart {
            first: segment.name.end.index + 1,
            before: segment.last_moment,
        };
        // A group outlives the next one. If this leader was just deposed, its successor continues
        // from the middle of the group, and never uses the merged segment.
        if is_merged
            && replaced
                .try_send(mem::replace(&mut last_merged, group.clone()))
                .is_err()
        {
            debug!("leaving merged segments to the archive's expiry");
        }
        group.push(segment.name);
        if ends_group {
            (group_start, group) = (next, Vec::new());
        }
    }
}

/// The part of the segment before `new` is in the archive already.
async fn put(run: &OpenRun<'_>, segment: &Encoded, new: SegmentStart) {
    let known = new.before.map_or(0, |it| it.index);
    for step in &segment.steps[segment.steps.partition_point(|it| it.from.index < known)..] {
        let (object, from, to) = (run.name.step(step), step.from, step.to);
        warn!(%from, %to, "the clock went back, so restore the times between by their revisions");
        retry_forever(RETRY_PAUSE, || run.bucket.put(&object, Bytes::new())).await;
    }
    // A retry sends the same object, in case the first attempt has arrived after all.
    let object = run.name.segment(&segment.name);
    retry_forever(RETRY_PAUSE, || {
        run.bucket.put(&object, segment.stored.clone())
    })
    .await;
    metrics::STELE_ARCHIVE_WRITTEN_BYTES_TOTAL.inc_by(segment.name.bytes);
    run.chain.send_modify(|chain| {
        chain.add_segment(&run.name, segment.name);
        chain.uploaded = segment.name.end.index;
    });
}

async fn keep_deleting(
    run: &OpenRun<'_>,
    mut queue: mpsc::Receiver<Vec<SegmentName>>,
) -> Infallible {
    loop {
        let group = queue.recv().await.expect("the uploader has the sender");
        let names = Vec::from_iter(group.iter().map(|it| run.name.segment(it)));
        retry_forever(run.heartbeat_interval, || run.bucket.delete(names.clone())).await;
    }
}

async fn encode(
    run: &OpenRun<'_>,
    SegmentStart { first, before }: SegmentStart,
    last: u64,
) -> Result<Option<Encoded>, ArchiveError> {
    let (bucket, history, run) = (run.bucket.clone(), run.history.clone(), run.name.clone());
    let encode = move || {
        let found = history.anchored_entries(first, last, MAX_SEGMENT_BYTES)?;
        let Some((first, entries)) = found else {
            return Ok(None);
        };
        let last = first + entries.len() as u64 - 1;
        let unknown = first.max(before.map_or(0, |before| before.index + 1));
        let moments = Vec::from_iter(before.into_iter().chain(history.moments(unknown, last)));
        let steps = Vec::from_iter(
            moments
                .windows(2)
                .filter_map(|it| history.step_between(it[0], it[1])),
        );
        let last_moment = moments.last().copied();
        let end = Moment {
            index: last,
            ..last_moment.unwrap_or_default()
        };
        let mut name = SegmentName {
            first,
            end,
            bytes: 0,
        };
        let segment = ArchiveSegment {
            first,
            entries,
            moments,
        };
        let stored = bucket.encode(&run.segment(&name), &segment);
        name.bytes = stored.len() as u64;
        Ok(Some(Encoded {
            name,
            stored,
            last_moment,
            steps,
        }))
    };
    spawn_blocking(encode).await?
}
