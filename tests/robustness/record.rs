//! The records of a trial (one run of a cluster under faults): every request with its start and end
//! time, and every watch response.
//!
//! All times come from one monotonic clock that starts with the trial, so they are comparable
//! across clients.

use std::time::Duration;

use bytes::Bytes;
use stele::proto::client::mvccpb::{Event, KeyValue};

use crate::support::operation::Intent;
use crate::support::read_back::EVERYTHING;

/// A request and its outcome, with the time when it was sent and the time when its client stopped
/// waiting.
#[derive(Clone, Debug)]
pub struct Operation {
    pub client: usize,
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
    /// `None` for the latest revision.
    pub revision: Option<i64>,
    /// A serializable read may be stale.
    pub is_serializable: bool,
}

#[derive(Clone, Debug)]
pub enum Outcome {
    /// The request created this revision. The exception is revoking a lease that has no keys, which
    /// creates no revision.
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
    Unknown(String),
}

impl Outcome {
    pub fn revision(&self) -> Option<i64> {
        match self {
            Outcome::Wrote { revision }
            | Outcome::Unchanged { revision }
            | Outcome::Shown { revision, .. } => Some(*revision),
            _ => None,
        }
    }
}

/// The options of a watch.
#[derive(Clone, Debug, Default)]
pub struct Spec {
    pub key: Bytes,
    pub end: Bytes,
    pub has_previous: bool,
    pub is_without_puts: bool,
    pub is_without_deletes: bool,
    pub is_fragmented: bool,
    pub is_notified: bool,
}

impl Spec {
    /// All events of all keys, with their previous values.
    pub fn all() -> Spec {
        Spec {
            key: EVERYTHING,
            end: EVERYTHING,
            has_previous: true,
            ..Spec::default()
        }
    }
}

/// One watch, from its creation until its stream ended. A watcher starts a new watch each time it
/// resumes.
#[derive(Clone, Debug)]
pub struct Watch {
    pub watcher: usize,
    pub member: usize,
    pub spec: Spec,
    /// If this is 0, the watch starts after the current revision.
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
