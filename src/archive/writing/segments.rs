//! Uploads the applied entries, one segment at a time and in order.
//!
//! **Every 120th segment repeats the entries of the 119 before it, if they fit, and those are
//! deleted later.** So the number of objects follows the amount of data, and not the time.

use std::convert::Infallible;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::{debug, warn};

use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::ArchiveError;
use crate::archive::format::{ArchiveSegment, ClockStep, Moment, SegmentName};
use crate::limits::tasks;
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

/// Uploads segments until the raft log no longer has the next entry.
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
    // The segments that the next merged segment will repeat, and where they begin.
    let mut group: Vec<SegmentName> = Vec::new();
    let mut group_start = next;
    // The segments that the last merged segment has repeated. They are not deleted yet.
    let mut last_merged = Vec::new();
    loop {
        let observed = observations.wait_for(|moment| moment.index >= next.first);
        let last = observed.await.expect("the history has the sender").index;

        let ends_group = group.len() + 1 >= SEGMENTS_PER_GROUP;
        let group_bytes: u64 = group.iter().map(|segment| segment.bytes).sum();
        let mut segment = None;
        if ends_group && group_bytes < MAX_SEGMENT_BYTES {
            let merged = retry_forever(RETRY_PAUSE, || encode(run, group_start, last)).await;
            // The size limit may have ended it before the first new entry.
            segment = merged.filter(|merged| merged.name.end.index >= next.first);
        }
        let is_merged = segment.is_some();
        if !is_merged {
            segment = retry_forever(RETRY_PAUSE, || encode(run, next, last)).await;
        }
        let Some(segment) = segment else {
            return;
        };

        debug_assert!(segment.name.first <= next.first, "a run has no gaps");
        put(run, &segment, next).await;
        next = SegmentStart {
            first: segment.name.end.index + 1,
            before: segment.last_moment,
        };

        if is_merged {
            debug_assert!(
                segment.name.first <= group_start.first
                    && group.iter().all(|old| old.end.index < next.first),
                "a merged segment covers its group"
            );
            // A segment without a proposal reaches back to the last one. The chain still lists it.
            group.retain(|old| old.first >= segment.name.first);
            // A group is deleted only after the next merge. If this leader was just deposed, its
            // successor continues from the middle of the group, and never uses the merged segment.
            let deletable = mem::replace(&mut last_merged, group.clone());
            if replaced.try_send(deletable).is_err() {
                debug!("leaving merged segments to the archive's expiry");
            }
        }
        group.push(segment.name);
        if ends_group {
            group_start = next;
            group = Vec::new();
        }
    }
}

/// Uploads the segment and its new clock steps, and adds it to the chain.
///
/// The part of the segment before `new` is in the archive already.
async fn put(run: &OpenRun<'_>, segment: &Encoded, new: SegmentStart) {
    let archived_index = new.before.map_or(0, |moment| moment.index);
    let first_new = segment
        .steps
        .partition_point(|step| step.from.index < archived_index);
    for step in &segment.steps[first_new..] {
        let object = run.name.step(step);
        warn!(from = %step.from, to = %step.to, "the clock went back, so restore the times between by their revisions");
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
        let names: Vec<_> = group.iter().map(|name| run.name.segment(name)).collect();
        retry_forever(run.heartbeat_interval, || run.bucket.delete(names.clone())).await;
    }
}

/// Encodes the entries up to `last`, or as many as fit. `None` if the log has trimmed the first one.
async fn encode(
    run: &OpenRun<'_>,
    SegmentStart { first, before }: SegmentStart,
    last: u64,
) -> Result<Option<Encoded>, ArchiveError> {
    let bucket = run.bucket.clone();
    let history = run.history.clone();
    let run = run.name.clone();
    let encode = move || {
        let found = history.anchored_entries(first, last, MAX_SEGMENT_BYTES)?;
        let Some((first, entries)) = found else {
            return Ok(None);
        };
        let last = first + entries.len() as u64 - 1;

        let first_new = first.max(before.map_or(0, |before| before.index + 1));
        let new_moments = history.moments(first_new, last);
        let moments: Vec<_> = before.into_iter().chain(new_moments).collect();
        let steps = moments
            .windows(2)
            .filter_map(|pair| history.step_between(pair[0], pair[1]))
            .collect();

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
    tasks::spawn_blocking(encode).await?
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::sync::watch;

    use super::super::history::tests::history_of;
    use super::*;
    use crate::archive::Bucket;
    use crate::archive::format::{RunName, RunStart};

    /// The next check would miss such a segment, and report a hole.
    #[tokio::test]
    async fn a_merge_deletes_no_segment_that_the_chain_lists() {
        // The run begins with an empty entry, so its first segment reaches back before the group.
        let mut data = ["put"; 1 + 2 * SEGMENTS_PER_GROUP];
        data[1] = "";
        let dir = tempfile::tempdir().unwrap();
        let bucket = Bucket::open(dir.path().to_str().unwrap(), None).unwrap();
        let run = OpenRun {
            bucket: &bucket,
            retrying_bucket: bucket.clone(),
            history: &history_of(&dir, &data).into(),
            chain: &watch::Sender::default(),
            name: RunName::after(None, 1).into(),
            start: RunStart::default(),
            began: Instant::now(),
            heartbeat_interval: RETRY_PAUSE,
            base_size: None.into(),
        };
        run.put_start().await.unwrap();

        let apply_singly = async {
            for index in 2..=data.len() as u64 {
                let moment = Moment {
                    index,
                    ..Moment::default()
                };
                run.history.observed.send_replace(moment);
                run.until_uploaded(index).await;
            }
        };
        let (replaced, mut queue) = mpsc::channel(MAX_WAITING_GROUPS);
        let start = SegmentStart {
            first: 2,
            before: None,
        };
        tokio::select! {
            () = upload(&run, start, &replaced) => panic!("the log has every entry"),
            () = apply_singly => {}
        }

        // A group is deleted only after the next merge.
        assert!(queue.try_recv().unwrap().is_empty());
        let deleted = queue.try_recv().unwrap();
        assert!(!deleted.is_empty());
        let mut chain = run.chain.borrow().clone();
        for segment in &deleted {
            let object = run.name.segment(segment);
            assert!(!chain.remove_lost(&object), "{object}");
        }
    }
}
