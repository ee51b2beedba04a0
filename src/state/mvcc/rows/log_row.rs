//! The format of a log row: one change and its predecessor.
//!
//! The change is stored as an encoded `mvccpb.Event`, so a watcher catches up by copying
//! bytes. Large values are replaced by [stubs](super::record). The predecessor lets a read
//! walk back to an old revision.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | bits 0-1 kind of predecessor, bit 2 tombstone, bit 3 creation |
//! | 4 | length of the event without `prev_kv` (u32, big-endian) |
//! | 0, 4 or 12 | the predecessor, if any: its sub (u32) if inline, otherwise its revision |
//! | rest | the event: type, `kv`, and finally `prev_kv` if there is one |
//!
//! An *inline* predecessor is the event's `prev_kv`. The row then contains the previous record, so
//! reads and watches still work after the predecessor's own row is compacted. The predecessor and
//! `prev_kv` differ only if a transaction changes a key twice (TXN-23, TXN-24). In that case
//! `prev_kv` is the record from before the transaction (WAT-19), and the predecessor is another row
//! of the same revision.

use std::ops::Range;

use bytes::BufMut;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};

use super::record::{self, Fields};
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::revision::{self, Revision};
use crate::state::storage::{Column, StorageError};

/// The previous change of the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predecessor<'a> {
    /// The key is new, or its deletion is compacted.
    None,
    /// The key was deleted at this revision.
    Tombstone(Revision),
    /// An earlier put in the same main revision. It has its own log row.
    Put(Revision),
    /// A put in an earlier revision, with its sub-revision and its record or stub.
    Inline { sub: u32, stored: &'a [u8] },
}

/// A parsed row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogRow<'a> {
    pub(crate) predecessor: Predecessor<'a>,
    /// The encoded event. It may contain stubs; see [`LogRow::whole_event`].
    pub(crate) event: &'a [u8],
    pub(crate) without_prev_len: usize,
    /// The event's `kv`: a record or stub.
    pub(crate) stored: &'a [u8],
    pub(crate) fields: Fields<'a>,
    /// The event's `prev_kv`.
    pub(crate) prev: Option<&'a [u8]>,
    pub(crate) is_tombstone: bool,
    pub(crate) is_create: bool,
}

const KIND_NONE: u8 = 0;
const KIND_TOMBSTONE: u8 = 1;
const KIND_PUT: u8 = 2;
const KIND_INLINE: u8 = 3;
const KIND_MASK: u8 = 3;
const IS_TOMBSTONE: u8 = 1 << 2;
const IS_CREATE: u8 = 1 << 3;

/// The maximum size of a row, excluding its two records: flags, length, predecessor, type and two
/// field headers.
const MAX_FRAME_LEN: usize = 1 + 4 + revision::ENCODED_LEN + 2 + 2 * 11;

/// Field `type` with value DELETE; a put leaves the field out.
const TYPE_DELETE: &[u8] = &[0x08, 0x01];
const KV_FIELD: u8 = 0x12;
const PREV_KV_FIELD: u8 = 0x1a;

/// The `kv` of an event that is being encoded.
#[derive(Clone, Copy)]
pub(crate) enum Kv<'a> {
    Message(&'a KeyValue),
    /// A valid record or stub, and its version.
    Encoded(&'a [u8], i64),
    /// A key, and the main revision of its deletion. As a message, it would take several times as
    /// long to encode, because prost compares its empty value with `memcmp`.
    Tombstone(&'a [u8], i64),
}

impl Kv<'_> {
    fn len_and_version(self) -> (usize, i64) {
        match self {
            Kv::Message(kv) => (kv.encoded_len(), kv.version),
            Kv::Encoded(stored, version) => (stored.len(), version),
            Kv::Tombstone(key, main) => (record::tombstone_len(key, main), 0),
        }
    }
}

/// Appends an encoded log row to `row`. Returns the event's offset and the byte range of `kv`.
/// `prev` is the event's `prev_kv`, and must equal the record of an inline predecessor.
pub(crate) fn encode(
    row: &mut Vec<u8>,
    kv: Kv<'_>,
    predecessor: Predecessor<'_>,
    prev: Option<&[u8]>,
) -> (usize, Range<usize>) {
    if let Predecessor::Inline { stored, .. } = predecessor {
        // `stored` and `prev` are usually the same slice, so compare pointers before bytes.
        let is_prev = |prev: &[u8]| std::ptr::eq(stored, prev) || stored == prev;
        assert!(
            prev.is_some_and(is_prev),
            "an inline predecessor is the event's prev_kv"
        );
    }
    let kind_of_predecessor = match predecessor {
        Predecessor::None => KIND_NONE,
        Predecessor::Tombstone(_) => KIND_TOMBSTONE,
        Predecessor::Put(_) => KIND_PUT,
        Predecessor::Inline { .. } => KIND_INLINE,
    };
    let (len, version) = kv.len_and_version();
    let (flags, type_len) = match version {
        0 => (IS_TOMBSTONE, TYPE_DELETE.len()),
        1 => (IS_CREATE, 0),
        _ => (0, 0),
    };
    row.reserve(MAX_FRAME_LEN + len + prev.map_or(0, <[u8]>::len));
    row.put_u8(kind_of_predecessor | flags);
    let without_prev_len = type_len + field_len(len);
    row.put_u32(u32::try_from(without_prev_len).expect("a command is smaller than 4 GiB"));
    match predecessor {
        Predecessor::None => {}
        Predecessor::Tombstone(revision) | Predecessor::Put(revision) => {
            row.put_slice(&revision.to_bytes());
        }
        Predecessor::Inline { sub, .. } => row.put_u32(sub),
    }
    (row.len(), encode_event(row, kv, prev))
}

/// Appends an `mvccpb.Event` to `out`. Returns the byte range of `kv` within `out`.
pub(crate) fn encode_event(out: &mut Vec<u8>, kv: Kv<'_>, prev: Option<&[u8]>) -> Range<usize> {
    let (len, version) = kv.len_and_version();
    let prev_len = prev.map_or(0, |prev| field_len(prev.len()));
    out.reserve(TYPE_DELETE.len() + field_len(len) + prev_len);
    if version == 0 {
        out.put_slice(TYPE_DELETE);
    }
    out.put_u8(KV_FIELD);
    encode_varint(len as u64, out);
    let start = out.len();
    match kv {
        Kv::Message(kv) => kv.encode_raw(out),
        Kv::Encoded(stored, _) => out.put_slice(stored),
        Kv::Tombstone(key, main) => record::encode_tombstone(key, main, out),
    }
    if let Some(prev) = prev {
        out.put_u8(PREV_KV_FIELD);
        encode_varint(prev.len() as u64, out);
        out.put_slice(prev);
    }
    start..start + len
}

/// The encoded length of a field whose content is `len` bytes long.
fn field_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

impl<'a> LogRow<'a> {
    /// Reads the row stored at `revision`.
    pub(crate) fn parse(revision: Revision, row: &'a [u8]) -> Result<LogRow<'a>, StorageError> {
        let corrupt = |problem| StorageError::corrupt(Column::Log, &revision.to_bytes(), problem);
        let parsed = LogRow::split(row).ok_or_else(|| corrupt("the row is malformed"))?;
        let fields = &parsed.fields;
        if fields.mod_revision != revision.main
            || fields.is_tombstone() != parsed.is_tombstone
            || fields.is_create() != parsed.is_create
        {
            return Err(corrupt("the row contradicts its record"));
        }
        Ok(parsed)
    }

    /// The encoded event, unless it contains a stub.
    pub(crate) fn whole_event(&self, with_prev: bool) -> Option<&'a [u8]> {
        if record::is_stub(self.stored) {
            return None;
        }
        match self.prev.filter(|_| with_prev) {
            None => Some(&self.event[..self.without_prev_len]),
            Some(prev) if record::is_stub(prev) => None,
            Some(_) => Some(self.event),
        }
    }

    /// The length of the encoded event, once its stubs are replaced by whole records.
    pub(crate) fn whole_event_len(&self, with_prev: bool) -> usize {
        let whole_field_len = |stored| field_len(record::whole_len(stored));
        let type_len = self.without_prev_len - field_len(self.stored.len());
        let prev_len = self.prev.filter(|_| with_prev).map_or(0, whole_field_len);
        type_len + whole_field_len(self.stored) + prev_len
    }

    fn split(row: &'a [u8]) -> Option<LogRow<'a>> {
        let (&flags, rest) = row.split_first()?;
        let (len, mut rest) = rest.split_first_chunk::<4>()?;
        let without_prev_len = u32::from_be_bytes(*len) as usize;
        let mut revision = Revision::new(0, 0);
        let mut inline_sub = 0;
        match flags & KIND_MASK {
            KIND_TOMBSTONE | KIND_PUT => {
                let (bytes, after) = rest.split_at_checked(revision::ENCODED_LEN)?;
                (revision, rest) = (Revision::from_bytes(bytes)?, after);
            }
            KIND_INLINE => {
                let (sub, after) = rest.split_first_chunk::<4>()?;
                (inline_sub, rest) = (u32::from_be_bytes(*sub), after);
            }
            _ => {}
        }
        let event = rest;
        let (mut body, prev) = event.split_at_checked(without_prev_len)?;
        let is_tombstone = flags & IS_TOMBSTONE != 0;
        if is_tombstone {
            body = body.strip_prefix(TYPE_DELETE)?;
        }
        let stored = take_field(body, KV_FIELD)?;
        let prev = if prev.is_empty() {
            None
        } else {
            Some(take_field(prev, PREV_KV_FIELD)?)
        };
        let predecessor = match flags & KIND_MASK {
            KIND_TOMBSTONE => Predecessor::Tombstone(revision),
            KIND_PUT => Predecessor::Put(revision),
            KIND_INLINE => Predecessor::Inline {
                sub: inline_sub,
                stored: prev?,
            },
            _ => Predecessor::None,
        };
        let is_create = flags & IS_CREATE != 0;
        Some(LogRow {
            predecessor,
            event,
            without_prev_len,
            stored,
            fields: Fields::parse(stored).ok()?,
            prev,
            is_tombstone,
            is_create,
        })
    }
}

/// Returns a field's content, or `None` unless `bytes` is exactly one field with this tag.
pub(super) fn take_field(bytes: &[u8], tag: u8) -> Option<&[u8]> {
    let mut rest = bytes.strip_prefix(&[tag])?;
    let len = prost::encoding::decode_varint(&mut rest).ok()?;
    (rest.len() as u64 == len).then_some(rest)
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::proto::client::mvccpb::{Event, KeyValue, event::EventType};

    fn put(mod_revision: i64, version: i64) -> KeyValue {
        KeyValue {
            key: "key".into(),
            create_revision: mod_revision - version + 1,
            mod_revision,
            version,
            value: "value".into(),
            lease: -1,
        }
    }

    fn round_trip(kv: &KeyValue, predecessor: Predecessor<'_>, prev: Option<&KeyValue>) -> Event {
        let (record, prev_record) = (kv.encode_to_vec(), prev.map(Message::encode_to_vec));
        let (mut row, encoded) = (Vec::new(), Kv::Encoded(&record, kv.version));
        let (start, place) = encode(&mut row, encoded, predecessor, prev_record.as_deref());
        let parsed = LogRow::parse(Revision::new(kv.mod_revision, 3), &row).unwrap();
        assert_eq!(parsed.predecessor, predecessor);
        assert_eq!(parsed.stored, record);
        assert_eq!(parsed.whole_event(true), Some(parsed.event));
        assert_eq!(parsed.whole_event_len(true), parsed.event.len());
        assert_eq!(parsed.whole_event_len(false), parsed.without_prev_len);
        assert_eq!(parsed.prev, prev_record.as_deref());
        for cut in 0..row.len() {
            let _ = LogRow::parse(Revision::new(kv.mod_revision, 3), &row[..cut]);
        }
        let short = Event::decode(&parsed.event[..parsed.without_prev_len]).unwrap();
        let event = Event::decode(parsed.event).unwrap();
        let server_kv = crate::proto::mvccpb::KeyValue::decode(&record[..]).unwrap();
        assert_eq!((&row[start..], &row[place]), (parsed.event, parsed.stored));
        let mut alone = Vec::new();
        let place = encode_event(&mut alone, Kv::Message(&server_kv), parsed.prev);
        if parsed.is_tombstone {
            let mut tombstone = Vec::new();
            let kv = Kv::Tombstone(&kv.key, kv.mod_revision);
            assert_eq!(encode_event(&mut tombstone, kv, parsed.prev), place);
            assert_eq!(tombstone, alone);
        }
        assert_eq!(place.end, parsed.without_prev_len);
        assert_eq!((&alone[..], &alone[place]), (parsed.event, parsed.stored));
        assert_eq!(
            short,
            Event {
                prev_kv: None,
                ..event.clone()
            }
        );
        event
    }

    #[test]
    fn rows_hold_the_event_and_the_predecessor() {
        let (old, new) = (put(5, 1), put(6, 2));
        let old_record = old.encode_to_vec();
        let event = round_trip(
            &new,
            Predecessor::Inline {
                sub: 9,
                stored: &old_record,
            },
            Some(&old),
        );
        assert_eq!(
            event,
            Event {
                r#type: EventType::Put.into(),
                kv: Some(new.clone()),
                prev_kv: Some(old.clone())
            }
        );

        let tombstone = KeyValue {
            key: "key".into(),
            mod_revision: 7,
            ..KeyValue::default()
        };
        let event = round_trip(
            &tombstone,
            Predecessor::Put(Revision::new(7, 0)),
            Some(&old),
        );
        assert_eq!(
            event,
            Event {
                r#type: EventType::Delete.into(),
                kv: Some(tombstone),
                prev_kv: Some(old)
            }
        );

        let event = round_trip(
            &put(8, 1),
            Predecessor::Tombstone(Revision::new(7, 0)),
            None,
        );
        assert_eq!(event.prev_kv, None);
        round_trip(&put(8, 1), Predecessor::None, None);
    }

    #[test]
    fn a_row_under_another_revision_is_corrupt() {
        let record = put(5, 1).encode_to_vec();
        let mut row = Vec::new();
        encode(&mut row, Kv::Encoded(&record, 1), Predecessor::None, None);
        assert!(LogRow::parse(Revision::new(6, 0), &row).is_err());
    }
}
