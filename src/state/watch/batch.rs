//! The events of one response, while they are collected for a watcher.

use bytes::Bytes;

use super::unread::EventGap;
use crate::state::mvcc::{Event, EventRun};

/// What an event costs in a queue, besides its bytes.
pub(super) const EVENT_OVERHEAD_BYTES: usize = size_of::<Bytes>();

/// What a batch with gaps costs besides, because it needs a response of its own.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// Limits of a response with several revisions. The limit on revisions is the same as in etcd. The
/// size stays well below 4 MB, the default message limit of gRPC clients.
pub(super) const MAX_SHARED_REVISIONS: usize = 1000;
pub(super) const MAX_SHARED_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct EventBatch {
    /// Encoded events, and placeholders for `gaps`.
    pub(super) events: Vec<Bytes>,
    pub(super) gaps: Vec<EventGap>,
    /// The total length of `events`.
    pub(super) bytes: usize,
}

impl EventBatch {
    /// Adds the event at position `sub` of `revision`. `sub` is used only if it lacks `prev_kv`.
    pub(super) fn push(&mut self, event: &Event, revision: i64, sub: u32, with_prev: bool) {
        if with_prev && event.lacks_prev {
            self.push_gap(revision, sub);
        }
        let encoded = match with_prev {
            true => event.with_prev(),
            false => event.without_prev(),
        };
        self.bytes += encoded.len();
        self.events.push(encoded);
    }

    /// Adds an event that is only in the store. Adjacent ones share one placeholder.
    pub(super) fn push_stored(&mut self, revision: i64, sub: u32) {
        if let Some(EventGap { run, .. }) = self.gaps.last_mut()
            && run.revision == revision
            && run.subs.end == sub
        {
            run.subs.end += 1;
            return;
        }
        self.push_gap(revision, sub);
        self.events.push(Bytes::new());
    }

    /// The total length of the events as they are sent. It is unknown if any must still be read.
    pub(super) fn sent_bytes(&self) -> Option<usize> {
        self.gaps.is_empty().then_some(self.bytes)
    }

    /// Moves the events of `later`, which must have no gaps, to the end of this batch.
    pub(super) fn append(&mut self, later: &mut EventBatch) {
        assert!(later.gaps.is_empty(), "a gap would lose its position");
        self.events.append(&mut later.events);
        self.bytes += std::mem::take(&mut later.bytes);
    }

    /// The number of events, including those that share a placeholder.
    pub(super) fn count(&self) -> usize {
        let further = self.gaps.iter().map(|gap| gap.run.subs.len() - 1);
        self.events.len() + further.sum::<usize>()
    }

    /// The memory that the batch would take in a queue.
    pub(super) fn queued_bytes(&self) -> usize {
        let event_bytes = self.bytes + self.events.len() * EVENT_OVERHEAD_BYTES;
        match self.gaps.is_empty() {
            true => event_bytes,
            false => event_bytes + RESPONSE_OVERHEAD_BYTES,
        }
    }

    /// Gives the events one allocation of their own, so that they keep nothing else in memory.
    pub(super) fn copy_events(&mut self) {
        let mut copy = Bytes::from(self.events.concat());
        for event in &mut self.events {
            *event = copy.split_to(event.len());
        }
    }

    fn push_gap(&mut self, revision: i64, sub: u32) {
        let subs = sub..sub + 1;
        self.gaps.push(EventGap {
            position: self.events.len(),
            run: EventRun { revision, subs },
        });
    }
}
