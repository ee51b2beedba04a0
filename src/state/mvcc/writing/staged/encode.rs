//! Encodes one change in the forms in which it is stored and sent.
//!
//! With small values, the change is encoded once: the event is a slice of the log row, and the
//! record is a slice of the event. With a large value, the row has a stub that watchers must not
//! see. The event is then encoded a second time, with whole values, and the large record is a slice
//! of that event.

use std::ops::Range;

use bytes::Bytes;

use super::Staged;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::reading::events::{Event, EventKind};
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{self, Kv, Predecessor};
use crate::state::mvcc::rows::record;
use crate::state::mvcc::writing::key_state::KeyState;
use crate::state::storage::StorageError;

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
    ) -> Result<EncodedChange, StorageError> {
        let is_tombstone = kv.version == 0;
        let is_large = !is_tombstone && kv.value.len() >= self.shared.engine.large_value_bytes();
        // WAT-19: a put that creates a key has no `prev_kv`, even if the same revision deleted the
        // key first.
        let prev = state.stored_before(at.main).map(Bytes::as_ref);
        let prev = prev.filter(|_| kv.create_revision != at.main);
        // A large previous value is read only if a watcher has asked for previous values.
        let lacks_prev = prev.is_some_and(record::is_stub) && !self.shared.is_previous_wanted();
        let sent_prev = prev.filter(|_| !lacks_prev);

        let needs_whole = is_large || sent_prev.is_some_and(record::is_stub);
        let whole = needs_whole
            .then(|| self.whole_event(kv, sent_prev))
            .transpose()?;
        let large_record = whole.as_ref().filter(|_| is_large).map(EncodedEvent::kv);

        let mut stub = Vec::new();
        let in_row = match &large_record {
            Some(record) => {
                record::encode_stub(record, at.sub, &mut stub);
                Kv::Encoded(&stub, kv.version)
            }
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
        Ok(EncodedChange {
            row,
            live: (!is_tombstone).then_some(stored),
            large_record,
            event,
        })
    }

    /// Encodes an event without stubs. If `prev` is a stub, this reads its value.
    fn whole_event(
        &self,
        kv: &KeyValue,
        prev: Option<&[u8]>,
    ) -> Result<EncodedEvent, StorageError> {
        let prev = prev.map(|prev| self.values().whole(prev)).transpose()?;
        let mut bytes = Vec::new();
        let kv = log_row::encode_event(&mut bytes, Kv::Message(kv), prev.as_deref());
        let bytes = bytes.into();
        Ok(EncodedEvent { bytes, kv })
    }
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
