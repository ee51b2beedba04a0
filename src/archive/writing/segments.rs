//! Uploads the applied entries, one segment at a time and in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::history::LocalHistory;
use super::retry::insist;
use crate::archive::format::{ArchiveSegment, Moment, ParentRun, RunName, SegmentName, Time};
use crate::archive::{ArchiveError, Bucket};
use crate::metrics;

/// A segment has at most this many bytes of entries. It is in memory three times while it is made.
const MAX_SEGMENT_BYTES: u64 = 6 << 20;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How far the current run is.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Uploaded {
    /// The last entry in a segment. 0 before the first segment.
    pub(super) index: u64,
    /// The total size of the segments.
    pub(super) bytes: u64,
    /// The segments have all entries that were applied by this time.
    pub(super) complete_at: Time,
    /// Whether they follow a base without a gap.
    pub(super) has_base: bool,
}

pub(super) struct SegmentUploader<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) history: &'a Arc<LocalHistory>,
    pub(super) run: &'a RunName,
    pub(super) uploaded: &'a watch::Sender<Uploaded>,
    pub(super) written: &'a Mutex<Option<ParentRun>>,
}

struct Encoded {
    name: SegmentName,
    stored: Bytes,
    last_moment: Option<Moment>,
}

impl SegmentUploader<'_> {
    /// Uploads from entry `next` on. `before` is the last moment in the archive. Returns if the log
    /// no longer has the next entry.
    pub(super) async fn run(&self, mut next: u64, mut before: Option<Moment>) {
        let mut observations = self.history.observed.subscribe();
        loop {
            let observed = *observations.borrow_and_update();
            while next <= observed.index {
                let encode = || self.encode(next, observed.index, before);
                let Some(segment) = insist(RETRY_PAUSE, encode).await else {
                    return;
                };
                // A retry sends the same object, in case the first attempt has arrived after all.
                let object = self.run.segment(&segment.name);
                insist(RETRY_PAUSE, || {
                    self.bucket.put(&object, segment.stored.clone())
                })
                .await;
                let (last, bytes) = (segment.name.end.index, segment.name.bytes);
                let run = self.run.text.clone();
                *self.written.lock() = Some(ParentRun { run, last });
                metrics::STELE_ARCHIVE_WRITTEN_BYTES_TOTAL.inc_by(bytes);
                self.uploaded.send_modify(|uploaded| {
                    (uploaded.index, uploaded.bytes) = (last, uploaded.bytes + bytes);
                    uploaded.complete_at = segment.name.end.time();
                });
                (next, before) = (last + 1, segment.last_moment);
            }
            self.uploaded
                .send_modify(|it| it.complete_at = observed.time());
            observations
                .changed()
                .await
                .expect("the history has the sender");
        }
    }

    async fn encode(
        &self,
        first: u64,
        last: u64,
        before: Option<Moment>,
    ) -> Result<Option<Encoded>, ArchiveError> {
        let (bucket, history, run) = (self.bucket.clone(), self.history.clone(), self.run.clone());
        let encode = move || {
            let found = history.anchored_entries(first, last, MAX_SEGMENT_BYTES)?;
            let Some((first, entries)) = found else {
                return Ok(None);
            };
            let last = first + entries.len() as u64 - 1;
            let unknown = first.max(before.map_or(0, |before| before.index + 1));
            let moments = Vec::from_iter(before.into_iter().chain(history.moments(unknown, last)));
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
            let stored = bucket.encode(
                &run.segment(&name),
                &ArchiveSegment {
                    first,
                    entries,
                    moments,
                },
            );
            name.bytes = stored.len() as u64;
            Ok(Some(Encoded {
                name,
                stored,
                last_moment,
            }))
        };
        spawn_blocking(encode).await?
    }
}
