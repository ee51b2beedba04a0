//! Divides RocksDB's manifest into records. What a record means is left to [`super::manifest`].
//!
//! The file consists of blocks. A record that does not fit into the rest of its block is split into
//! fragments, and a rest that is too small for a header is filled with zeros. RocksDB's
//! `db/log_format.h` describes the format. Unlike RocksDB's reader, this one never skips anything.

pub(super) const BLOCK_BYTES: usize = 32 << 10;

/// A fragment's header: checksum (4 bytes), length (2) and kind (1).
const HEADER_BYTES: usize = 7;

/// Which part of its record a fragment is.
mod kind {
    pub(super) const FULL: u8 = 1;
    pub(super) const FIRST: u8 = 2;
    pub(super) const MIDDLE: u8 = 3;
    pub(super) const LAST: u8 = 4;
}

/// Why no record can be read at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoRecord {
    /// The file ends before the record does.
    EndOfFile,
    /// A fragment has a wrong kind, length or checksum.
    Invalid,
}

/// Reassembles the record at `offset`, and returns the offset of its end.
pub(super) fn read_record(
    manifest: &[u8],
    mut offset: usize,
    record: &mut Vec<u8>,
) -> Result<usize, NoRecord> {
    record.clear();
    let mut expected = [kind::FULL, kind::FIRST];
    loop {
        if room_at(offset) < HEADER_BYTES {
            offset += room_at(offset);
        }
        let (kind, content) = read_fragment(manifest, offset, expected)?;
        record.extend_from_slice(content);
        offset += HEADER_BYTES + content.len();

        if matches!(kind, kind::FULL | kind::LAST) {
            return Ok(offset);
        }
        expected = [kind::MIDDLE, kind::LAST];
    }
}

/// The checksum of a fragment's kind and content.
pub(super) fn masked_crc(bytes: &[u8]) -> u32 {
    const MASK: u32 = 0xa282_ead8;
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(MASK)
}

/// The kind and the content of the fragment at `offset`.
fn read_fragment(
    manifest: &[u8],
    offset: usize,
    expected: [u8; 2],
) -> Result<(u8, &[u8]), NoRecord> {
    let bytes = manifest.get(offset..).unwrap_or_default();
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(NoRecord::EndOfFile)?;
    let [checksum @ .., low, high, kind] = *header;

    let end = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    if !expected.contains(&kind) || end > room_at(offset) {
        return Err(NoRecord::Invalid);
    }

    let kind_and_content = bytes.get(HEADER_BYTES - 1..end);
    let kind_and_content = kind_and_content.ok_or(NoRecord::EndOfFile)?;
    if masked_crc(kind_and_content) != u32::from_le_bytes(checksum) {
        return Err(NoRecord::Invalid);
    }
    Ok((kind, &kind_and_content[1..]))
}

/// The bytes from `offset` to the end of its block.
fn room_at(offset: usize) -> usize {
    BLOCK_BYTES - offset % BLOCK_BYTES
}
