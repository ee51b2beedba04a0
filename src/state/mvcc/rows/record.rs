//! Records: the state of a key after one change, encoded as `mvccpb.KeyValue` with fields
//! in number order and defaults left out.
//!
//! The same bytes are stored, sent and hashed. A list can therefore copy records without parsing
//! them, and `keys_only` just cuts the value out of each record.
//!
//! # Stubs
//!
//! A record with a large value is stored once, in `Values`, under the revision of its put.
//! All other rows hold a *stub*, which has every field except the value:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | 0, which no record begins with |
//! | 4 | the put's sub-revision (u32, big-endian) |
//! | 4 | length of the whole record (u32, big-endian) |
//! | rest | the record without its value |
//!
//! Throughout `mvcc`, a variable called `stored` holds either a record or a stub.
//! [`Values`](crate::state::mvcc::reading::values::Values) turns stubs into whole records.

use bytes::{BufMut, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint, encode_varint, encoded_len_varint};

use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::revision::{FIRST_MAIN, Revision};
use crate::state::storage::{Column, Columns, StorageError, keys};

/// The first byte of a stub.
const STUB_MARK: u8 = 0;
const STUB_HEAD_LEN: usize = 9;

/// A record or stub, parsed in place.
///
/// Invariant of a stored record: the key is not empty, and either
/// `1 <= version` and `create_revision <= mod_revision` (a put), or all of
/// version, create revision, value and lease are absent (a tombstone).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fields<'a> {
    /// The encoded record. For a stub, it lacks the value.
    pub(crate) record: &'a [u8],
    pub(crate) stub: Option<StubHead>,
    pub(crate) key: &'a [u8],
    pub(crate) create_revision: i64,
    pub(crate) mod_revision: i64,
    pub(crate) version: i64,
    pub(crate) value: &'a [u8],
    pub(crate) lease: i64,
    /// Length of the part before the value: key, revisions and version.
    pub(crate) before_value: usize,
    /// Length of the part up to the end of the value.
    pub(crate) after_value: usize,
    /// Length of the part up to the end of the key.
    pub(crate) after_key: usize,
}

/// The fields that only a stub has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StubHead {
    /// The sub-revision of the put.
    pub(crate) sub: u32,
    pub(crate) whole_len: usize,
}

/// A put, as a row of `Current` or of `Log` has it.
#[derive(Clone, Copy)]
pub(in crate::state::mvcc) struct StoredPut<'a> {
    pub(in crate::state::mvcc) at: Revision,
    /// The record or its stub.
    pub(in crate::state::mvcc) stored: &'a [u8],
    pub(in crate::state::mvcc) create_revision: i64,
}

impl<'a> StoredPut<'a> {
    #[inline(always)]
    pub(in crate::state::mvcc) fn new(sub: u32, stored: &'a [u8], fields: &Fields<'a>) -> Self {
        StoredPut {
            at: Revision::new(fields.mod_revision, sub),
            stored,
            create_revision: fields.create_revision,
        }
    }
}

pub(crate) fn is_stub(stored: &[u8]) -> bool {
    stored.first() == Some(&STUB_MARK)
}

// The first byte of each field: its number and wire type.
pub(crate) const KEY_FIELD: u8 = 0x0a;
const CREATE_REVISION_FIELD: u8 = 0x10;
const MOD_REVISION_FIELD: u8 = 0x18;
const VERSION_FIELD: u8 = 0x20;
const VALUE_FIELD: u8 = 0x2a;
const LEASE_FIELD: u8 = 0x30;

/// The key of a record or stub. The other fields are not checked.
pub(crate) fn key_of(stored: &[u8]) -> Option<&[u8]> {
    let mut record = if is_stub(stored) {
        stored.get(STUB_HEAD_LEN..)?
    } else {
        stored
    };
    let key = take_bytes(&mut record, KEY_FIELD).ok()?;
    (!key.is_empty()).then_some(key)
}

/// Appends the stub of a valid record that was put at sub-revision `sub`.
pub(crate) fn encode_stub(record: &[u8], sub: u32, out: &mut Vec<u8>) {
    let fields = Fields::parse(record).expect("only sound records have stubs");
    out.reserve(STUB_HEAD_LEN + record.len() - (fields.after_value - fields.before_value));
    out.put_u8(STUB_MARK);
    out.put_u32(sub);
    out.put_u32(u32::try_from(record.len()).expect("a command is smaller than 4 GiB"));
    out.put_slice(&record[..fields.before_value]);
    out.put_slice(&record[fields.after_value..]);
}

/// The length of the whole record, including its value, even if `stored` is a stub.
pub(crate) fn whole_len(stored: &[u8]) -> usize {
    match split_stub(stored) {
        Some((stub, _)) if is_stub(stored) => stub.whole_len,
        _ => stored.len(),
    }
}

fn split_stub(stored: &[u8]) -> Option<(StubHead, &[u8])> {
    let (head, record) = stored.split_first_chunk::<STUB_HEAD_LEN>()?;
    let [_, sub @ .., a, b, c, d] = *head;
    let stub = StubHead {
        sub: u32::from_be_bytes(sub),
        whole_len: u32::from_be_bytes([a, b, c, d]) as usize,
    };
    Some((stub, record))
}

impl<'a> Fields<'a> {
    /// Parses and validates a record or stub.
    pub(crate) fn parse(stored: &'a [u8]) -> Result<Fields<'a>, &'static str> {
        Fields::parse_inline(stored)
    }

    /// For scans: once inlined, the fields that the caller ignores cost nothing.
    #[inline(always)]
    fn parse_inline(stored: &'a [u8]) -> Result<Fields<'a>, &'static str> {
        let (stub, record) = if is_stub(stored) {
            let (stub, record) = split_stub(stored).ok_or("a stub is too short")?;
            (Some(stub), record)
        } else {
            (None, stored)
        };
        let mut rest = record;
        let key = take_bytes(&mut rest, KEY_FIELD)?;
        let after_key = record.len() - rest.len();
        let create_revision = take_int64(&mut rest, CREATE_REVISION_FIELD)?;
        let mod_revision = take_int64(&mut rest, MOD_REVISION_FIELD)?;
        let version = take_int64(&mut rest, VERSION_FIELD)?;
        let before_value = record.len() - rest.len();
        let value = take_bytes(&mut rest, VALUE_FIELD)?;
        let after_value = record.len() - rest.len();
        let lease = take_int64(&mut rest, LEASE_FIELD)?;
        if !rest.is_empty() {
            return Err(match decode_key(&mut rest) {
                Ok((1 | 5, WireType::LengthDelimited) | (2..=4 | 6, WireType::Varint)) => {
                    "fields are out of order"
                }
                Ok(_) => "a field is unknown",
                Err(_) => "a field's key is malformed",
            });
        }
        let fields = Fields {
            record,
            stub,
            key,
            create_revision,
            mod_revision,
            version,
            value,
            lease,
            before_value,
            after_value,
            after_key,
        };
        fields.check()?;
        Ok(fields)
    }

    /// The row of `Values` that holds this stub's record.
    pub(crate) fn put_at(&self) -> Revision {
        let sub = self.stub.map_or(0, |stub| stub.sub);
        Revision::new(self.mod_revision, sub)
    }

    /// The length of the value, even for a stub.
    pub(crate) fn value_len(&self) -> usize {
        let Some(stub) = self.stub else {
            return self.value.len();
        };
        // The stub lacks one field: a tag byte, the value's length, and the value.
        let missing = stub.whole_len.saturating_sub(self.record.len() + 1);
        let fits = |len: &usize| len + encoded_len_varint(*len as u64) <= missing;
        (0..missing).rfind(fits).unwrap_or(0)
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// Whether this put created its key (WAT-20).
    pub(crate) fn is_create(&self) -> bool {
        self.version == 1
    }

    #[inline(always)]
    fn check(&self) -> Result<(), &'static str> {
        let is_sound = if self.is_tombstone() {
            self.create_revision == 0
                && self.value.is_empty()
                && self.lease == 0
                && self.stub.is_none()
        } else {
            self.version > 0
                && (self.stub.is_none() || self.value.is_empty())
                && self.create_revision > 0
                && self.create_revision <= self.mod_revision
        };
        if self.key.is_empty() {
            Err("the key is empty")
        } else if self.mod_revision <= 0 || !is_sound {
            Err("the revisions contradict each other")
        } else {
            Ok(())
        }
    }
}

/// Consumes `field` if it comes next. An absent field is empty.
#[inline(always)]
fn take_bytes<'a>(rest: &mut &'a [u8], field: u8) -> Result<&'a [u8], &'static str> {
    let len = take_int64(rest, field).map_err(|_| "a length is malformed")?;
    rest.split_off(..len as usize)
        .ok_or("a field is longer than its record")
}

/// Consumes `field` if it comes next. An absent field is 0.
#[inline(always)]
fn take_int64(rest: &mut &[u8], field: u8) -> Result<i64, &'static str> {
    let Some(after) = rest.strip_prefix(&[field]) else {
        return Ok(0);
    };
    // Most numbers have up to three bytes. Decoding those here saves a call for each field.
    let bits = |byte: u8, index: u32| i64::from(byte & 0x7f) << (7 * index);
    let value;
    (value, *rest) = match *after {
        [a @ ..0x80, ref after @ ..] => (bits(a, 0), after),
        [a, b @ ..0x80, ref after @ ..] => (bits(a, 0) | bits(b, 1), after),
        [a, b, c @ ..0x80, ref after @ ..] => (bits(a, 0) | bits(b, 1) | bits(c, 2), after),
        _ => long_number(after).ok_or("a number is malformed")?,
    };
    Ok(value)
}

fn long_number(mut bytes: &[u8]) -> Option<(i64, &[u8])> {
    let value = decode_varint(&mut bytes).ok()?;
    Some((value as i64, bytes))
}

/// Like [`Fields::parse`], with an error that names the row.
pub(crate) fn parse_in<'a>(
    column: Column,
    row_key: &[u8],
    record: &'a [u8],
) -> Result<Fields<'a>, StorageError> {
    Fields::parse(record).map_err(|problem| StorageError::corrupt(column, row_key, problem))
}

/// Decodes the record of a live key without copying. A stub gives an empty value.
pub(crate) fn decode(key: &[u8], stored: &Bytes) -> Result<KeyValue, StorageError> {
    let fields = parse_in(Column::Current, key, stored)?;
    Ok(KeyValue {
        key: stored.slice_ref(fields.key),
        create_revision: fields.create_revision,
        mod_revision: fields.mod_revision,
        version: fields.version,
        value: stored.slice_ref(fields.value),
        lease: fields.lease,
    })
}

/// The record of a deletion in revision `main`.
pub(crate) fn tombstone(key: Bytes, main: i64) -> KeyValue {
    KeyValue {
        key,
        mod_revision: main,
        ..KeyValue::default()
    }
}

/// Appends the encoded [`tombstone`].
pub(crate) fn encode_tombstone(key: &[u8], main: i64, out: &mut Vec<u8>) {
    out.put_u8(KEY_FIELD);
    encode_varint(key.len() as u64, out);
    out.put_slice(key);
    out.put_u8(MOD_REVISION_FIELD);
    encode_varint(main as u64, out);
}

/// The length of the encoded [`tombstone`].
pub(crate) fn tombstone_len(key: &[u8], main: i64) -> usize {
    let key_field_len = 1 + encoded_len_varint(key.len() as u64) + key.len();
    key_field_len + 1 + encoded_len_varint(main as u64)
}

/// The format of a row of `Current`: the sub-revision of the key's last put (u32,
/// big-endian), then its record or stub.
pub(crate) mod current_row {
    use super::*;

    pub(in crate::state::mvcc) const SUB_LEN: usize = 4;

    /// Returns the sub-revision and the record or stub.
    pub(in crate::state::mvcc) fn parse<'a>(
        user_key: &[u8],
        value: &'a [u8],
    ) -> Result<(u32, &'a [u8]), StorageError> {
        let (sub, stored) = split(user_key, value)?;
        // A plain list does not parse its records, so this is the list's only check for corruption.
        check_key(user_key, key_of(stored))?;
        Ok((sub, stored))
    }

    /// Like [`parse`], but checks the whole record and returns the revision of its put.
    pub(in crate::state::mvcc) fn parse_put<'a>(
        user_key: &[u8],
        value: &'a [u8],
    ) -> Result<(Revision, &'a [u8]), StorageError> {
        let put = parse_fields(user_key, value)?;
        Ok((put.at, put.stored))
    }

    /// Like [`parse_put`], with the record's fields.
    #[inline(always)]
    pub(in crate::state::mvcc) fn parse_fields<'a>(
        user_key: &[u8],
        value: &'a [u8],
    ) -> Result<StoredPut<'a>, StorageError> {
        let (sub, stored) = split(user_key, value)?;
        let fields = Fields::parse_inline(stored).map_err(|problem| corrupt(user_key, problem))?;
        check_key(user_key, Some(fields.key))?;
        Ok(StoredPut::new(sub, stored, &fields))
    }

    #[inline(always)]
    fn split<'a>(user_key: &[u8], value: &'a [u8]) -> Result<(u32, &'a [u8]), StorageError> {
        match value.split_first_chunk::<SUB_LEN>() {
            Some((sub, stored)) => Ok((u32::from_be_bytes(*sub), stored)),
            None => Err(corrupt(user_key, "the row is too short")),
        }
    }

    #[inline(always)]
    fn check_key(user_key: &[u8], record_key: Option<&[u8]>) -> Result<(), StorageError> {
        if record_key != Some(user_key) {
            return Err(corrupt(user_key, "the record belongs to another key"));
        }
        Ok(())
    }

    #[cold]
    fn corrupt(user_key: &[u8], problem: &'static str) -> StorageError {
        StorageError::corrupt(Column::Current, user_key, problem)
    }

    /// The store's revision, from the row under the empty key.
    pub(in crate::state::mvcc) fn read_revision(columns: Columns<'_>) -> Result<i64, StorageError> {
        let problem = "the store's revision is missing";
        let missing = || StorageError::corrupt(Column::Current, keys::REVISION, problem);
        let row = columns.get(Column::Current, keys::REVISION)?;
        parse_revision(&row.ok_or_else(missing)?)
    }

    pub(in crate::state::mvcc) fn parse_revision(value: &[u8]) -> Result<i64, StorageError> {
        let revision = value.try_into().map(i64::from_be_bytes).unwrap_or(0);
        if revision < FIRST_MAIN {
            return Err(StorageError::corrupt(
                Column::Current,
                b"",
                "the store's revision is malformed",
            ));
        }
        Ok(revision)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    fn any_put() -> impl Strategy<Value = KeyValue> {
        let bytes = |min| prop::collection::vec(any::<u8>(), min..300).prop_map(Bytes::from);
        (
            bytes(1),
            bytes(0),
            1..i64::MAX,
            0..1000i64,
            1..i64::MAX,
            any::<i64>(),
        )
            .prop_map(
                |(key, value, create_revision, age, version, lease)| KeyValue {
                    key,
                    value,
                    create_revision,
                    mod_revision: create_revision.saturating_add(age),
                    version,
                    lease,
                },
            )
    }

    proptest! {
        #[test]
        fn parsing_returns_the_encoded_fields(kv in any_put()) {
            let record = kv.encode_to_vec();
            let fields = Fields::parse(&record).unwrap();
            prop_assert_eq!(fields.key, &kv.key[..]);
            prop_assert_eq!(fields.value, &kv.value[..]);
            prop_assert_eq!(
                (fields.create_revision, fields.mod_revision, fields.version, fields.lease),
                (kv.create_revision, kv.mod_revision, kv.version, kv.lease)
            );
            let keys_only = KeyValue { value: Bytes::new(), lease: 0, ..kv.clone() };
            prop_assert_eq!(&record[..fields.before_value], keys_only.encode_to_vec());
            let without_lease = KeyValue { lease: 0, ..kv.clone() };
            prop_assert_eq!(&record[..fields.after_value], without_lease.encode_to_vec());
            let key_alone = KeyValue { key: kv.key.clone(), ..KeyValue::default() };
            prop_assert_eq!(&record[..fields.after_key], key_alone.encode_to_vec());
        }

        #[test]
        fn a_stub_has_every_field_except_the_value(kv in any_put(), sub in any::<u32>(), cut in any::<prop::sample::Index>()) {
            let record = kv.encode_to_vec();
            let mut stub = Vec::new();
            encode_stub(&record, sub, &mut stub);
            prop_assert!(is_stub(&stub) && !is_stub(&record));
            let (whole, fields) = (Fields::parse(&record).unwrap(), Fields::parse(&stub).unwrap());
            prop_assert_eq!(fields.stub, Some(StubHead { sub, whole_len: record.len() }));
            prop_assert_eq!(fields.value_len(), kv.value.len());
            prop_assert_eq!(
                (fields.key, fields.create_revision, fields.mod_revision, fields.version, fields.lease),
                (whole.key, whole.create_revision, whole.mod_revision, whole.version, whole.lease)
            );
            prop_assert_eq!(&fields.record[..fields.before_value], &record[..whole.before_value]);
            let _ = Fields::parse(&stub[..cut.index(stub.len())]);
        }

        #[test]
        fn cut_or_changed_records_never_panic(kv in any_put(), cut in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let mut record = kv.encode_to_vec();
            let at = cut.index(record.len());
            let _ = Fields::parse(&record[..at]);
            record[at] = byte;
            let _ = Fields::parse(&record);
        }
    }

    #[test]
    fn numbers_of_every_length_are_decoded() {
        for number in (0..64).flat_map(|bits| [1_u64 << bits, (1 << bits) - 1]) {
            let mut field = vec![LEASE_FIELD];
            encode_varint(number, &mut field);
            assert!(take_int64(&mut &field[..field.len() - 1], LEASE_FIELD).is_err());
            field.push(7);
            let mut rest = &field[..];
            assert_eq!(take_int64(&mut rest, LEASE_FIELD), Ok(number as i64));
            assert_eq!(rest, [7]);
        }
    }

    #[test]
    fn invalid_records_are_refused() {
        let record = |kv: KeyValue| kv.encode_to_vec();
        let key = Bytes::from_static(b"k");
        let tombstone = KeyValue {
            key: key.clone(),
            mod_revision: 7,
            ..KeyValue::default()
        };
        assert!(
            Fields::parse(&record(tombstone.clone()))
                .unwrap()
                .is_tombstone()
        );
        assert!(Fields::parse(&[]).is_err());
        assert!(
            Fields::parse(&record(KeyValue {
                key,
                ..KeyValue::default()
            }))
            .is_err()
        );
        assert!(
            Fields::parse(&record(KeyValue {
                lease: 1,
                ..tombstone.clone()
            }))
            .is_err()
        );
        let reversed = KeyValue {
            create_revision: 8,
            version: 1,
            ..tombstone
        };
        assert!(Fields::parse(&record(reversed)).is_err());
    }
}
