//! Encodes one change in the forms in which it is stored and sent.
//!
//! With a small value, the change is encoded once: the event is a slice of the log row, and the
//! record is a slice of the event. With a large value, the row has a stub that watchers must not
//! see. The event is then encoded a second time, and the large record is a slice of that event.
//!
//! A large previous value is never read here. The event lacks it, and a watch stream that needs it
//! reads it when it sends the event.

use std::ops::Range;

use bytes::Bytes;

use super::Staged;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::reading::event::{Event, EventKind};
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{self, Kv, Predecessor};
use crate::state::mvcc::rows::record;
use crate::state::mvcc::writing::key_state::KeyState;

/// In a change that is written ahead of its commit, a value of this size already counts as large.
/// Only its stub then stays in memory until the commit.
const MAX_STAGED_VALUE_BYTES: usize = 128;

pub(super) struct EncodedChange {
    /// The row of `Log`.
    pub(super) row: Bytes,
    /// The record or stub for `Current`, unless the change is a tombstone.
    pub(super) live: Option<Bytes>,
    /// The row of `Values`, if the value is large.
    pub(super) large_record: Option<Bytes>,
    pub(super) event: Event,
}

impl Staged<'_> {
    /// Encodes `kv` as the change at revision `at`. `state` is the key's state before it.
    pub(super) fn encode(
        &self,
        at: Revision,
        state: &KeyState,
        kv: &KeyValue,
        is_written_ahead: bool,
    ) -> EncodedChange {
        let is_tombstone = kv.version == 0;
        let mut large_value_bytes = self.shared.engine.large_value_bytes();
        if is_written_ahead {
            large_value_bytes = large_value_bytes.min(MAX_STAGED_VALUE_BYTES);
        }
        let is_large = !is_tombstone && kv.value.len() >= large_value_bytes;
        // WAT-19: a put that creates a key has no `prev_kv`, even if the same revision deleted the
        // key first.
        let prev = state.stored_before(at.main).map(Bytes::as_ref);
        let prev = prev.filter(|_| kv.create_revision != at.main);
        let lacks_prev = prev.is_some_and(record::is_stub);
        let whole = is_large.then(|| whole_event(kv, prev.filter(|_| !lacks_prev)));
        let large_record = whole.as_ref().map(EncodedEvent::kv);

        let mut stub = Vec::new();
        let in_row = match &large_record {
            Some(record) => {
                record::encode_stub(record, at.sub, &mut stub);
                Kv::Encoded(&stub, kv.version)
            }
            None if is_tombstone => Kv::Tombstone(&kv.key, at.main),
            None => Kv::Message(kv),
        };
        let (row, in_row) = encode_row(in_row, state.predecessor(at.main), prev);
        let stored = in_row.kv();

        let sent = match whole {
            Some(whole) => whole,
            None if lacks_prev => in_row.without_prev(),
            None => in_row,
        };
        let event = Event {
            // The request's key would keep the whole raft entry in memory, so take the row's.
            key: row.slice_ref(record::key_of(&stored).expect("keys are not empty")),
            kind: EventKind::of(is_tombstone),
            without_prev_len: sent.kv.end,
            encoded: sent.bytes,
            lacks_prev,
        };
        EncodedChange {
            row,
            live: (!is_tombstone).then_some(stored),
            large_record,
            event,
        }
    }
}

fn whole_event(kv: &KeyValue, prev: Option<&[u8]>) -> EncodedEvent {
    let mut bytes = Vec::new();
    let kv = log_row::encode_event(&mut bytes, Kv::Message(kv), prev);
    let bytes = bytes.into();
    EncodedEvent { bytes, kv }
}

/// Returns a log row, and the event within it.
fn encode_row(
    kv: Kv<'_>,
    predecessor: Predecessor<'_>,
    prev: Option<&[u8]>,
) -> (Bytes, EncodedEvent) {
    let mut row = Vec::new();
    let (start, kv) = log_row::encode(&mut row, kv, predecessor, prev);
    let row = Bytes::from(row);
    let event = EncodedEvent {
        bytes: row.slice(start..),
        kv: kv.start - start..kv.end - start,
    };
    (row, event)
}

/// An encoded `mvccpb.Event`. Only `prev_kv` follows its `kv`.
struct EncodedEvent {
    bytes: Bytes,
    kv: Range<usize>,
}

impl EncodedEvent {
    fn kv(&self) -> Bytes {
        self.bytes.slice(self.kv.clone())
    }

    fn without_prev(mut self) -> EncodedEvent {
        self.bytes.truncate(self.kv.end);
        self
    }
}
