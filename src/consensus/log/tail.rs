//! Tells a torn write at the end of the log from damage in its middle.
//!
//! raft-engine truncates a file at the first batch that it cannot read, however
//! many good ones follow. A batch is synced before the next is appended, so a
//! later batch or file proves that the unreadable one was complete and may have
//! been acknowledged. The member then refuses to start, as etcd does.
//!
//! raft-engine does not export its decoder. This is the layout of a batch:
//!
//! | bytes | content |
//! |---|---|
//! | 7 | length of the batch, big-endian |
//! | 1 | compression: 0 for none |
//! | 8 | offset of the index in the batch, big-endian |
//! | any | entries, with a checksum of their own |
//! | any | index: the number of items (varint), then the items, each beginning with its group |
//! | 4 | CRC32 of the index XOR the file's number, little-endian |
//!
//! A recycled file ends in old batches. They carry the file's former number.

use std::path::Path;
use std::{fs, io};

use super::{FILE_BYTES, GROUP};

const HEADER_BYTES: usize = 16;

/// The part of a file from its first unreadable batch on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// Preallocated zeros or the old content of a recycled file. Usual after a crash.
    Unused,
    /// The last write, incomplete.
    Torn,
    /// Later writes follow.
    Damaged,
}

/// Fails unless the file may be truncated at `offset`.
pub(super) fn check(path: &Path, offset: usize) -> io::Result<()> {
    let file = path.display();
    match classify(path, offset)? {
        Tail::Unused => Ok(()),
        Tail::Torn => {
            tracing::warn!(%file, offset, "cut an incomplete write off the end of the raft log");
            Ok(())
        }
        Tail::Damaged => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{file} is damaged at byte {offset}, and starting would lose the writes after \
                 it; remove this member and add it again with empty directories, or restore a \
                 snapshot"
            ),
        )),
    }
}

pub(super) fn classify(path: &Path, offset: usize) -> io::Result<Tail> {
    let number = path
        .file_stem()
        .and_then(|stem| stem.to_str()?.parse().ok());
    let number: u64 = number.ok_or(io::ErrorKind::InvalidFilename)?;
    let next_file = path
        .with_file_name(format!("{:016}", number + 1))
        .with_extension(path.extension().unwrap_or_default());
    if next_file.try_exists()? {
        return Ok(Tail::Damaged);
    }
    let content = fs::read(path)?;
    let tail = content.get(offset..).unwrap_or_default();
    let Some(last_used) = tail.iter().rposition(|byte| *byte != 0) else {
        return Ok(Tail::Unused);
    };
    // The damage may be in a length, so the next batch may begin at any byte.
    let number = number as u32;
    if (1..last_used).any(|start| file_number(&tail[start..]) == Some(number)) {
        return Ok(Tail::Damaged);
    }
    // A recycled file was full: it has no preallocated end.
    let is_recycled = content.len() as u64 >= FILE_BYTES && tail.len() - last_used < HEADER_BYTES;
    let is_old = header(tail).is_none() || file_number(tail).is_some_and(|found| found < number);
    Ok(match is_recycled && is_old {
        true => Tail::Unused,
        false => Tail::Torn,
    })
}

/// The offset of the index and the length, if `bytes` begin like a batch.
fn header(bytes: &[u8]) -> Option<(usize, usize)> {
    // No batch reaches 4 GB.
    let [0, 0, 0, a, b, c, d, 0, 0, 0, 0, 0, e, f, g, h, ..] = *bytes else {
        return None;
    };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    let index = u32::from_be_bytes([e, f, g, h]) as usize;
    (HEADER_BYTES..length)
        .contains(&index)
        .then_some((index, length))
}

/// The number of the file that the batch at the start of `bytes` was written to.
/// The number is random if the batch's index is damaged.
fn file_number(bytes: &[u8]) -> Option<u32> {
    let (index, length) = header(bytes)?;
    let (index, checksum) = bytes.get(index..length)?.split_last_chunk()?;
    // Values may look like headers; this saves the checksum for nearly all of them.
    let mut items = index;
    prost::decode_length_delimiter(&mut items).ok()?;
    (u64::from(*items.first()?) == GROUP)
        .then(|| crc32fast::hash(index) ^ u32::from_le_bytes(*checksum))
}
