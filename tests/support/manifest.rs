//! Reads and writes the records of RocksDB's manifest, independently of the server's reader.

use std::fs;
use std::path::{Path, PathBuf};

use prost::encoding::encode_varint;

pub const BLOCK_BYTES: usize = 32 << 10;

/// A checksum, a length and a kind.
const HEADER_BYTES: usize = 7;

/// The manifest of a member that has never received a snapshot.
pub fn path_in(data_dir: &Path) -> PathBuf {
    let state = data_dir.join("member/snap/state");
    let name = fs::read_to_string(state.join("CURRENT")).unwrap();
    state.join(name.trim_end())
}

/// The complete records of a manifest of one block.
pub fn records(manifest: &[u8]) -> Vec<Vec<u8>> {
    assert!(manifest.len() < BLOCK_BYTES);
    let mut records = Vec::new();
    let mut rest = manifest;
    while let Some(header) = rest.split_off(..HEADER_BYTES) {
        let length = u16::from_le_bytes([header[4], header[5]]);
        let Some(record) = rest.split_off(..usize::from(length)) else {
            break;
        };
        records.push(record.to_vec());
    }
    records
}

pub fn encode(records: &[Vec<u8>]) -> Vec<u8> {
    let mut manifest = Vec::new();
    for record in records {
        append(&mut manifest, record);
    }
    manifest
}

/// Appends a record as RocksDB does, in one fragment for each block.
pub fn append(manifest: &mut Vec<u8>, mut record: &[u8]) {
    let mut is_first = true;
    loop {
        let room = BLOCK_BYTES - manifest.len() % BLOCK_BYTES;
        if room < HEADER_BYTES {
            manifest.resize(manifest.len() + room, 0);
            continue;
        }

        let (content, rest) = record.split_at(record.len().min(room - HEADER_BYTES));
        let kind: u8 = match (is_first, rest.is_empty()) {
            (true, true) => 1,
            (true, false) => 2,
            (false, false) => 3,
            (false, true) => 4,
        };
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), content);
        let masked = checksum.rotate_right(15).wrapping_add(0xa282_ead8);
        manifest.extend(masked.to_le_bytes());
        manifest.extend(u16::try_from(content.len()).unwrap().to_le_bytes());
        manifest.push(kind);
        manifest.extend(content);

        if rest.is_empty() {
            return;
        }
        record = rest;
        is_first = false;
    }
}

/// A record that takes `bytes` with its header, at least 17,000. It has only a field that a reader
/// may skip.
pub fn padding_record(bytes: usize) -> Vec<u8> {
    const UNUSED_OPTIONAL_TAG: u64 = (1 << 13) + 1000;
    const TAG_AND_LENGTH_BYTES: usize = 5;
    let mut record = Vec::new();
    let length = bytes - HEADER_BYTES - TAG_AND_LENGTH_BYTES;
    encode_varint(UNUSED_OPTIONAL_TAG, &mut record);
    encode_varint(length as u64, &mut record);
    assert_eq!(record.len(), TAG_AND_LENGTH_BYTES);

    record.resize(record.len() + length, 1);
    record
}

/// Whether the record is the last of an atomic group, such as a flush of several columns.
pub fn ends_group(record: &[u8]) -> bool {
    left_in_group(record) == Some(0)
}

/// How many records of the same atomic group follow. That field is a record's last.
pub fn left_in_group(record: &[u8]) -> Option<u8> {
    match record {
        [.., 0xac, 0x02, left] => Some(*left),
        _ => None,
    }
}
