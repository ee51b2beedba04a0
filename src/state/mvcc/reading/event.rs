//! The changes that watchers get.

use bytes::Bytes;

use crate::state::mvcc::writing::sweep::ChangedKeys;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

impl EventKind {
    pub(in crate::state::mvcc) fn of(is_tombstone: bool) -> EventKind {
        if is_tombstone {
            EventKind::Delete
        } else {
            EventKind::Put
        }
    }
}

/// One change, as the encoded `mvccpb.Event`. `prev_kv` is its last field, so truncating the bytes
/// gives the event without `prev_kv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub key: Bytes,
    pub kind: EventKind,
    pub encoded: Bytes,
    pub without_prev_len: usize,
    /// True if the event's `prev_kv` was left out, because it is large or was not requested.
    /// The log has the complete event.
    pub lacks_prev: bool,
}

impl Event {
    /// The event including its `prev_kv`, if it has one (WAT-19).
    pub fn with_prev(&self) -> Bytes {
        self.encoded.clone()
    }

    pub fn without_prev(&self) -> Bytes {
        self.encoded.slice(..self.without_prev_len)
    }
}

/// The changes of one revision, in the order they were made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    pub revision: i64,
    pub events: Vec<Event>,
    /// Set if there are too many events to keep in memory. `events` is then empty, and watchers of
    /// these keys read the events from the log.
    pub in_log: Option<ChangedKeys>,
}

impl RevisionEvents {
    /// Whether any event's `prev_kv` was left out.
    pub fn lacks_prev(&self) -> bool {
        self.events.iter().any(|event| event.lacks_prev)
    }
}
