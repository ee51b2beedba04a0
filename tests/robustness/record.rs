//! The records of a trial: every request with its start and end time, and every watch response.
//!
//! All times come from one monotonic clock that starts with the trial, so they are comparable
//! across clients.

use std::time::{Duration, Instant};

use bytes::Bytes;
use stele::proto::client::mvccpb::{Event, KeyValue};

use crate::support::operation::Intent;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    pub fn start() -> Clock {
        Clock {
            start: Instant::now(),
        }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

/// A request, its outcome, and the times at which it was sent and its client stopped waiting.
#[derive(Clone, Debug)]
pub struct Operation {
    #[expect(dead_code, reason = "shown when something is wrong")]
    pub client: usize,
    #[expect(dead_code, reason = "shown when something is wrong")]
    pub member: usize,
    pub request: Request,
    pub invoked: Duration,
    pub returned: Duration,
    pub outcome: Outcome,
}

#[derive(Clone, Debug)]
pub enum Request {
    /// Changes keys or leases. No value is ever written twice.
    Write(Intent),
    Read(Read),
    KeepAlive {
        lease: i64,
    },
    Compact {
        revision: i64,
    },
}

#[derive(Clone, Debug)]
pub struct Read {
    pub key: Bytes,
    /// Empty for a single key.
    pub end: Bytes,
    /// 0 for the latest revision.
    pub revision: i64,
    /// A serializable read may be stale.
    pub is_serializable: bool,
}

impl Read {
    pub fn contains(&self, key: &Bytes) -> bool {
        is_in_range(key, &self.key, &self.end)
    }
}

/// As in etcd's API, an empty `end` means just `first`, and a zero byte means no upper bound.
pub fn is_in_range(key: &Bytes, first: &Bytes, end: &Bytes) -> bool {
    if end.is_empty() {
        key == first
    } else {
        key >= first && (key < end || end.as_ref() == [0])
    }
}

#[derive(Clone, Debug)]
pub enum Outcome {
    /// The request created this revision, unless it revoked a lease without keys.
    Wrote { revision: i64 },
    /// The request ran at this revision and changed nothing.
    Unchanged { revision: i64 },
    /// The keys returned at this revision by a read, or by a transaction whose compare failed.
    Shown { revision: i64, kvs: Vec<KeyValue> },
    /// The TTL after a grant or renewal. 0 means that the lease does not exist.
    Lives { ttl_seconds: i64 },
    /// A compaction was accepted.
    Compacted,
    /// The request definitely had no effect.
    Refused(#[expect(dead_code, reason = "shown when something is wrong")] String),
    /// The request may have been applied, may be applied later, or may be lost.
    Unknown(#[expect(dead_code, reason = "shown when something is wrong")] String),
}

/// The options of a watch.
#[derive(Clone, Debug)]
pub struct Spec {
    pub key: Bytes,
    pub end: Bytes,
    pub has_previous: bool,
    pub is_without_puts: bool,
    pub is_without_deletes: bool,
    pub is_fragmented: bool,
    pub is_notified: bool,
}

/// One watch, from its creation until its stream ended. A watcher that resumes
/// has several.
#[derive(Clone, Debug)]
pub struct Watch {
    pub watcher: usize,
    pub member: usize,
    pub spec: Spec,
    /// 0 starts after the current revision.
    pub start_revision: i64,
    pub responses: Vec<Response>,
}

#[derive(Clone, Debug)]
pub struct Response {
    pub received: Duration,
    /// The revision in the header.
    pub revision: i64,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    Created,
    /// `is_partial` marks a fragment that is not the last.
    Events {
        events: Vec<Event>,
        is_partial: bool,
    },
    /// Everything up to the header's revision has been sent.
    Progress,
    /// The watch was cancelled because its next revision is compacted.
    Compacted {
        compact_revision: i64,
    },
    /// The watch was cancelled for another reason, which is always a failure.
    Canceled {
        reason: String,
    },
}
