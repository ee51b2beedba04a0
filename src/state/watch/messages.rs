//! The requests and responses of the *hub*, which delivers events to all watchers.
//!
//! The types mirror the Watch API without depending on its encoding. `rpc::watch` adds headers,
//! error texts and fragments.

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::batch::EVENT_OVERHEAD_BYTES;
use crate::state::mvcc::EventKind;

/// Decides whether a user may watch the given key and range end. The error is sent to the client.
pub(crate) type MayWatch<'a> = dyn Fn(Option<&str>, &[u8], &[u8]) -> Result<(), Arc<str>> + 'a;

/// Kinds of events a watcher does not want (WAT-27).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Filters {
    pub no_put: bool,
    pub no_delete: bool,
}

impl Filters {
    pub(super) fn passes(self, kind: EventKind) -> bool {
        match kind {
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
    /// With 0, the watcher starts after the current revision.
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

/// Why a watcher was not created. The error messages match etcd's.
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
pub(crate) const NO_WATCHER: i64 = -1;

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
    /// The events of one or more whole revisions, in order. Each is an encoded `mvccpb.Event`.
    Events {
        events: Vec<Bytes>,
        /// Whether a large response may be split into fragments.
        fragment: bool,
    },
    /// The user lacks permission for the watched keys. The string is the reason that is sent to the
    /// client. This response either cancels an existing watcher or is sent instead of `Created`.
    Denied(Arc<str>),
    /// Confirms the client's cancel request.
    Canceled,
    /// The watcher's next revision has been compacted. The header's revision is 0.
    Compacted {
        compact_revision: i64,
    },
    /// Every event up to the header's revision was sent before this response.
    Progress,
}

impl Response {
    pub(super) fn new(watch_id: i64, revision: i64, body: Body) -> Response {
        Response {
            watch_id,
            revision,
            body,
        }
    }

    /// Whether the response is queued regardless of the queue's limits.
    pub(super) fn is_control(&self) -> bool {
        match self.body {
            Body::Created | Body::Refused(_) | Body::Denied(_) | Body::Canceled => true,
            Body::Events { .. } | Body::Compacted { .. } | Body::Progress => false,
        }
    }

    /// The size charged against the queue's limit: the events plus overhead. Events count in full
    /// even if other queues share them.
    pub(super) fn queued_bytes(&self) -> usize {
        const PER_RESPONSE: usize = 64;
        PER_RESPONSE + Response::queued_bytes_of(self.events())
    }

    /// What these events add to [`Response::queued_bytes`].
    pub(super) fn queued_bytes_of(events: &[Bytes]) -> usize {
        let events = events.iter();
        events.map(|event| EVENT_OVERHEAD_BYTES + event.len()).sum()
    }

    pub(super) fn events(&self) -> &[Bytes] {
        match &self.body {
            Body::Events { events, .. } => events,
            _ => &[],
        }
    }
}

/// Why a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamEnd {
    /// The server is shutting down.
    Stopped,
    /// The history that a watcher needs could not be read.
    HistoryFailed,
    /// Authentication was enabled after an anonymous watcher began.
    LoginRequired,
}
