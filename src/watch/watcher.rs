//! The hub's requests and responses, and its record of one watcher.
//!
//! The types mirror the Watch API without depending on its encoding. `rpc::watch` adds headers,
//! error texts and fragments.

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::outbox::Outbox;
use super::ranges::WatchRange;
use crate::mvcc::{Event, EventKind};

/// Kinds of events a watcher does not want (WAT-27).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Filters {
    pub no_put: bool,
    pub no_delete: bool,
}

impl Filters {
    pub(super) fn lets_pass(self, event: &Event) -> bool {
        match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// A request for a watcher; the fields are those of `WatchCreateRequest`.
#[derive(Debug, Clone, Default)]
pub struct CreateRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    /// 0 starts after the current revision.
    pub start_revision: i64,
    pub progress_notify: bool,
    pub filters: Filters,
    pub prev_kv: bool,
    /// 0 lets the server choose an id.
    pub watch_id: i64,
    pub fragment: bool,
    /// The authenticated user who creates the watcher, if any.
    pub owner: Option<Arc<str>>,
}

/// Why a watcher was not created. The texts are etcd's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CreateError {
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// A negative start revision is reported as compacted (WAT-9).
    #[error("etcdserver: mvcc: required revision has been compacted")]
    NegativeStart,
}

/// The watch id of responses that belong to no watcher: a refused creation,
/// or progress of the whole stream.
pub const NO_WATCHER: i64 = -1;

/// One response of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub watch_id: i64,
    /// The revision for the response header.
    pub revision: i64,
    pub body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Created,
    /// Sent instead of `Created`, with the watch id [`NO_WATCHER`].
    Refused(CreateError),
    /// Whole revisions, ascending. An event is an encoded `mvccpb.Event`.
    Events {
        events: Vec<Bytes>,
        /// Whether a large response may be split into fragments.
        fragment: bool,
    },
    /// The user lacks permission for the watched keys; contains the reason for the client. It
    /// either cancels an existing watcher or is sent instead of `Created`.
    Denied(Arc<str>),
    /// Confirms the client's cancel request.
    Canceled,
    /// The watcher's next revision has been compacted. The header's revision is 0.
    Compacted {
        compact_revision: i64,
    },
    /// Every event up to the header's revision was sent before this.
    Progress,
}

impl Response {
    /// The size charged against the queue's limit: the events plus overhead. Events count in full
    /// even if other queues share them.
    pub(super) fn queued_bytes(&self) -> usize {
        const PER_RESPONSE: usize = 64;
        const PER_EVENT: usize = 32;
        match &self.body {
            Body::Events { events, .. } => {
                PER_RESPONSE
                    + events
                        .iter()
                        .map(|event| PER_EVENT + event.len())
                        .sum::<usize>()
            }
            _ => PER_RESPONSE,
        }
    }

    pub(super) fn event_count(&self) -> usize {
        match &self.body {
            Body::Events { events, .. } => events.len(),
            _ => 0,
        }
    }
}

/// A watcher's delivery state. Every phase except `Synced` counts as behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Gets its events from `publish`.
    Synced,
    /// Waits for the catch-up thread.
    Queued,
    /// Claimed by the catch-up thread.
    Reading,
    /// Waits for room in its stream's queue.
    Parked,
    /// Gets nothing unless its owner's permission returns (`state/denials.rs`).
    Suspended,
}

/// The hub's record of a watcher.
pub(super) struct Watcher {
    /// Distinguishes this watcher from a later one in the same slot.
    pub(super) serial: u64,
    pub(super) id: i64,
    pub(super) stream: u64,
    pub(super) outbox: Arc<Outbox>,
    pub(super) range: WatchRange,
    pub(super) owner: Option<Arc<str>>,
    pub(super) filters: Filters,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    /// Whether events were sent since the last progress tick. If so, the next tick skips this
    /// watcher (WAT-37).
    pub(super) has_had_events: bool,
    /// No progress is reported to this watcher until this revision is published.
    pub(super) progress_from: i64,
    /// The next revision to deliver. For a synced watcher this is only a lower bound: it is not
    /// updated, so that publishing does no work for idle watchers.
    pub(super) next: i64,
    pub(super) phase: Phase,
}

/// A copy of the watcher's fields that the catch-up thread needs in order to read without the lock.
pub(super) struct Claim {
    pub(super) slot: u32,
    pub(super) serial: u64,
    pub(super) next: i64,
    pub(super) range: WatchRange,
    pub(super) filters: Filters,
    pub(super) prev_kv: bool,
}

impl Watcher {
    /// Returns the encoded event for this watcher, or `None` if its filters exclude the event.
    pub(super) fn select(&self, event: &Event) -> Option<Bytes> {
        if !self.filters.lets_pass(event) {
            return None;
        }
        Some(if self.prev_kv {
            event.with_prev()
        } else {
            event.without_prev()
        })
    }
}
