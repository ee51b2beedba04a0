//! One watcher, as stored in the hub (the registry of all watchers).

use std::sync::Arc;

use super::batch::EventBatch;
use super::messages::{Body, Filters, Response};
use super::past::{PastEvents, PastReader};
use super::queue::ResponseQueue;
use super::ranges::WatchRange;
use super::unread::EventGaps;

/// A watcher's delivery state. Every phase except `Synced` counts as behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Gets each revision's events as soon as the revision is published.
    Synced,
    /// Waits for the catch-up thread.
    Queued,
    /// Claimed by the catch-up thread.
    Reading,
    /// Waits for room in its stream's queue or window. The number is its place in that line.
    Parked(u64),
    /// Gets no events until its owner regains read permission (`state/denials.rs`).
    Suspended,
}

pub(super) struct Watcher {
    /// Distinguishes this watcher from a later one in the same slot.
    pub(super) serial: u64,
    pub(super) id: i64,
    pub(super) stream: u64,
    pub(super) queue: Arc<ResponseQueue>,
    pub(super) range: WatchRange,
    pub(super) owner: Option<Arc<str>>,
    pub(super) filters: Filters,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    /// The compacted revision when the watcher was created. It gets nothing that was gone by then.
    pub(super) compacted_revision: i64,
    /// Whether events were sent since the last progress tick. If so, the next tick skips this
    /// watcher (WAT-37).
    pub(super) has_had_events: bool,
    /// No progress is reported to this watcher until this revision is published.
    pub(super) progress_from: i64,
    /// The revision of the last queued event, or the one before the watcher's start. Only periodic
    /// and requested progress repeat it: etcd's Go client 3.5.0 would resume there, and get the event
    /// twice.
    pub(super) last_event: i64,
    /// The revision of the last progress response for this watcher alone.
    pub(super) last_progress: i64,
    /// The next revision to deliver. For a synced watcher this is only a lower bound: it is not
    /// updated, so that publishing does no work for idle watchers.
    pub(super) next: i64,
    pub(super) phase: Phase,
    /// Whether it was last stopped so that its stream's quiet watchers could pass it (`turn/group.rs`).
    pub(super) is_busy: bool,
}

/// A copy of some of a watcher's fields, so that the catch-up thread can work without the lock.
pub(super) struct Claim {
    pub(super) slot: u32,
    pub(super) serial: u64,
    pub(super) stream: u64,
    /// The room in the stream's queue when the watcher was claimed.
    pub(super) room_bytes: usize,
    pub(super) compacted_revision: i64,
    pub(super) next: i64,
    pub(super) range: WatchRange,
    pub(super) filters: Filters,
    pub(super) prev_kv: bool,
    pub(super) is_busy: bool,
}

impl Watcher {
    /// Queues events as one response. The caller must have found room in the queue.
    pub(super) fn push_events(&mut self, batch: EventBatch, revision: i64, past: &Arc<PastEvents>) {
        let body = Body::Events {
            events: batch.events,
            fragment: self.fragment,
        };
        let gaps = (!batch.gaps.is_empty()).then(|| {
            Box::new(EventGaps {
                gaps: batch.gaps,
                with_prev: self.prev_kv,
                reader: PastReader::new(past),
            })
        });
        let response = Response::new(self.id, revision, body);
        self.queue.push(response, gaps);
        self.has_had_events = true;
    }
}
