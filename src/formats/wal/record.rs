//! The encoding of a record on disk.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | little-endian: `n` in the low 56 bits; the top byte is `0x80 + p` if `p > 0` |
//! | `n` | protobuf: type = 1, crc = 2, data = 3 |
//! | `p` | zeros up to a multiple of 8, so that a length never spans two sectors |
//!
//! These three parts form a *frame*. The crc is the CRC-32C of this record's data, with the
//! previous record's crc as the initial value. It covers neither the length nor the type.

use bytes::Bytes;
use crc32c::crc32c_append;
use prost::Message;
use prost::encoding::{self, WireType, decode_varint, encode_key, encode_varint, uint64};
use raft::eraftpb::{Entry, EntryType, HardState};

use crate::proto::peer::RaftConfState;
use crate::state::log_id::LogId;

pub(super) const LENGTH_BYTES: usize = 8;
const MAX_CRC_BYTES: usize = 5;
/// No frame of a state is larger, and no frame of an entry adds more to its data and context.
pub(super) const MAX_FRAMING_BYTES: usize = 72;

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CRC: u64 = 4;
const SNAPSHOT: u64 = 5;

#[derive(Debug, PartialEq)]
pub(super) enum Record {
    /// The first record of a segment. It repeats the last checksum of the previous segment.
    Crc,
    /// The second record of a segment.
    Metadata(Metadata),
    Entry(Entry),
    State(HardState),
    /// The last entry of a snapshot.
    Snapshot(LogId),
}

/// Identifies the member and the cluster that a log belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Metadata {
    #[prost(uint64, required, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, required, tag = "2")]
    pub cluster_id: u64,
    /// True if the entries contain stele's commands, some of which differ from etcd's.
    #[prost(bool, tag = "100")]
    pub is_stele: bool,
}

/// etcd's `walpb.Record`.
#[derive(Message)]
pub(super) struct Envelope {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint32, tag = "2")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct StoredEntry {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
    /// The proposal's id. The proposing member uses it to find the waiting caller.
    #[prost(bytes = "bytes", tag = "6")]
    context: Bytes,
}

/// The fields are `required` so that zero values are encoded too, as etcd's tools expect.
#[derive(Message)]
struct StoredState {
    #[prost(uint64, required, tag = "1")]
    term: u64,
    #[prost(uint64, required, tag = "2")]
    vote: u64,
    #[prost(uint64, required, tag = "3")]
    commit: u64,
}

#[derive(Message)]
struct StoredSnapshot {
    #[prost(uint64, required, tag = "1")]
    index: u64,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    /// Only etcd needs this. stele takes the members from its state.
    #[prost(message, optional, tag = "3")]
    members: Option<RaftConfState>,
}

/// Decodes the length field at the start of `bytes`. Returns the record's and the frame's size.
pub(super) fn frame_sizes(bytes: &[u8]) -> Option<(usize, usize)> {
    let field = u64::from_le_bytes(*bytes.first_chunk()?);
    let record = usize::try_from(field & (u64::MAX >> 8)).ok()?;
    let padding = if field >> 63 == 1 {
        (field >> 56) & 7
    } else {
        0
    };
    let frame = record.checked_add(LENGTH_BYTES + padding as usize)?;
    Some((record, frame))
}

impl Envelope {
    /// Parses the frame at `offset`, and returns its record and the frame's size.
    pub(super) fn parse(bytes: &Bytes, offset: usize) -> Option<(Envelope, usize)> {
        let rest = bytes.get(offset..)?;
        let (record, frame) = frame_sizes(rest)?;
        if record == 0 || frame > rest.len() || !frame.is_multiple_of(LENGTH_BYTES) {
            return None;
        }
        let start = offset + LENGTH_BYTES;
        let envelope = Envelope::decode(bytes.slice(start..start + record)).ok()?;
        Some((envelope, frame))
    }

    /// Parses the record at the start of `bytes` without its length field, and returns its size.
    pub(super) fn parse_unframed(bytes: &Bytes) -> Option<(Envelope, usize)> {
        let mut rest = &bytes[..];
        // Each of the three fields is a key and a number. The last number is the data's length.
        let data_bytes = (0..6).try_fold(0, |_, _| decode_varint(&mut rest).ok())?;
        let size = bytes.len() - rest.get(usize::try_from(data_bytes).ok()?..)?.len();
        Some((Envelope::decode(bytes.slice(..size)).ok()?, size))
    }

    pub(super) fn is_state(&self) -> bool {
        self.kind == STATE
    }

    /// Whether this record's checksum is correct, given the previous record's checksum.
    pub(super) fn follows(&self, previous_crc: u32) -> bool {
        crc32c_append(previous_crc, &self.data) == self.crc
    }

    /// Decodes the record. An entry's data is a slice of the parsed buffer, not a copy.
    pub(super) fn into_record(self) -> Option<Record> {
        Some(match self.kind {
            CRC => Record::Crc,
            METADATA => Record::Metadata(Metadata::decode(self.data).ok()?),
            ENTRY => {
                let stored = StoredEntry::decode(self.data).ok()?;
                Record::Entry(Entry {
                    entry_type: match stored.kind {
                        0 => EntryType::EntryNormal,
                        1 => EntryType::EntryConfChange,
                        // Neither etcd nor stele writes joint consensus changes.
                        _ => return None,
                    },
                    term: stored.term,
                    index: valid_index(stored.index)?,
                    data: stored.data,
                    context: stored.context,
                    ..Entry::default()
                })
            }
            STATE => {
                let stored = StoredState::decode(self.data).ok()?;
                Record::State(HardState {
                    term: stored.term,
                    vote: stored.vote,
                    commit: stored.commit,
                    ..HardState::default()
                })
            }
            SNAPSHOT => {
                let stored = StoredSnapshot::decode(self.data).ok()?;
                Record::Snapshot(LogId {
                    index: valid_index(stored.index)?,
                    term: stored.term,
                })
            }
            _ => return None,
        })
    }
}

/// Refuses the largest number, because the readers compute the next index.
fn valid_index(index: u64) -> Option<u64> {
    (index < u64::MAX).then_some(index)
}

/// Appends frames to a buffer.
#[derive(Default)]
pub(super) struct Encoder {
    pub(super) buffer: Vec<u8>,
    /// The checksum of the last record.
    pub(super) crc: u32,
}

impl Encoder {
    pub(super) fn segment_header(&mut self, metadata: &Metadata) {
        self.frame(CRC, 0, |_| {});
        self.message(METADATA, metadata);
    }

    /// Encodes the fields of [`StoredEntry`] directly. Building the struct would clone two `Bytes`
    /// per entry.
    pub(super) fn entry(&mut self, entry: &Entry) {
        // Always write the entry type. etcd 3.7 omits a type of 0, but `etcd-dump-logs` needs it.
        let numbers = [
            (1, entry.entry_type as u64),
            (2, entry.term),
            (3, entry.index),
        ];
        let strings = [(4, &entry.data), (6, &entry.context)];
        let strings = || strings.into_iter().filter(|(_, value)| !value.is_empty());
        let lengths = numbers
            .iter()
            .map(|(tag, value)| uint64::encoded_len(*tag, value))
            .chain(strings().map(|(tag, value)| encoding::bytes::encoded_len(tag, value)));
        self.frame(ENTRY, lengths.sum(), |buffer| {
            numbers
                .iter()
                .for_each(|(tag, value)| uint64::encode(*tag, value, buffer));
            for (tag, value) in strings() {
                encode_length(tag, value.len(), buffer);
                buffer.extend_from_slice(value);
            }
        });
    }

    pub(super) fn state(&mut self, state: &HardState) {
        let (term, vote, commit) = (state.term, state.vote, state.commit);
        self.message(STATE, &StoredState { term, vote, commit });
    }

    pub(super) fn snapshot(
        &mut self,
        LogId { index, term }: LogId,
        members: Option<RaftConfState>,
    ) {
        self.message(
            SNAPSHOT,
            &StoredSnapshot {
                index,
                term,
                members,
            },
        );
    }

    fn message(&mut self, kind: u64, message: &impl Message) {
        self.frame(kind, message.encoded_len(), |buffer| {
            message.encode_raw(buffer);
        });
    }

    fn frame(&mut self, kind: u64, data_bytes: usize, write_data: impl FnOnce(&mut Vec<u8>)) {
        let buffer = &mut self.buffer;
        let start = buffer.len();
        buffer.extend_from_slice(&[0; LENGTH_BYTES]);
        uint64::encode(1, &kind, buffer);
        encode_key(2, WireType::Varint, buffer);
        let crc_end = buffer.len() + MAX_CRC_BYTES;
        buffer.resize(crc_end, 0);
        if data_bytes > 0 {
            encode_length(3, data_bytes, buffer);
            write_data(buffer);
            self.crc = crc32c_append(self.crc, &buffer[buffer.len() - data_bytes..]);
        }

        // The checksum is a varint that precedes the data, so space for the longest possible varint
        // was reserved. One checksum in 16 needs fewer bytes, and the gap must then be closed.
        let mut space = &mut buffer[crc_end - MAX_CRC_BYTES..crc_end];
        encode_varint(self.crc.into(), &mut space);
        let unused = space.len();
        buffer.drain(crc_end - unused..crc_end);

        let record = buffer.len() - start - LENGTH_BYTES;
        let padding = record.next_multiple_of(LENGTH_BYTES) - record;
        buffer.resize(buffer.len() + padding, 0);
        let top_byte = if padding > 0 {
            0x80 | padding as u64
        } else {
            0
        };
        let field = top_byte << 56 | record as u64;
        buffer[start..start + LENGTH_BYTES].copy_from_slice(&field.to_le_bytes());
    }
}

fn encode_length(tag: u32, length: usize, buffer: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, buffer);
    encode_varint(length as u64, buffer);
}
