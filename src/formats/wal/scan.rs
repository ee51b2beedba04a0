//! Reads segments in order, verifies every record, and distinguishes a torn write from damage.
//!
//! A power loss during a write leaves some of its sectors zero, or the file too short. So etcd
//! treats an unreadable record in the last segment as torn if it extends past the end of the file
//! or has a sector of zeros. Any other unreadable record is damage.
//!
//! That rule would mistake a zeroed page or a wrong length in the middle of a segment for a torn
//! write. For stele's own logs we are stricter, because each write is synced before the next one
//! begins. If a later write follows the unreadable record, that record must have been written
//! completely and damaged afterwards. And a file grows durably before it is written, so a power loss
//! never leaves it too short.

use bytes::{Buf as _, Bytes};

use super::disk::Directory;
use super::error::WalError;
use super::index::Location;
use super::record::{Envelope, LENGTH_BYTES, Metadata, Record, frame_sizes};
use super::segment::{Segment, SegmentId};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// The number of bytes read at a time. A chunk of this size fits in the CPU cache.
const CHUNK_BYTES: usize = 256 << 10;

pub(super) const CRC_MISMATCH: &str = "crc mismatch";
pub(super) const MALFORMED: &str = "malformed record";
pub(super) const ENTRY_GAP: &str = "entries are missing before this record";

/// What follows the last readable record of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remainder {
    Nothing,
    Zeros,
    TornWrite,
}

/// A sign that complete writes are gone. A copy of a log that was being written can have both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// The file does not end in zeros: it was truncated, or a later segment was deleted.
    End,
    /// Later writes follow some zeros.
    Hole,
}

impl Loss {
    pub(super) fn problem(self) -> &'static str {
        match self {
            Loss::End => "the raft log is truncated, or a later segment is missing",
            Loss::Hole => "incomplete record before later writes",
        }
    }
}

/// The result of a scan.
pub(super) struct Scanned {
    /// Where the last readable record of the last segment ends.
    pub(super) end: u64,
    pub(super) remainder: Remainder,
    pub(super) loss: Option<Loss>,
}

/// Passes the entries, states and snapshots of consecutive segments to `visit`, each with its
/// location and checksum. `visit` may refuse a record by returning a description of the problem.
/// Every segment must have the given `metadata`, which comes from the last segment.
pub(super) fn scan(
    dir: &dyn Directory,
    earlier: &[SegmentId],
    last: &Segment,
    metadata: Metadata,
    mut visit: impl FnMut(Record, Location, u32) -> Result<(), &'static str>,
) -> Result<Scanned, WalError> {
    let mut crc = None;
    let mut scan_one = |segment: &Segment| {
        let mut cursor = Cursor::new(segment, crc)?;
        if cursor.header()? != metadata {
            return Err(segment.damaged(0, "the last segment belongs to another member"));
        }
        while let Some((record, location, crc)) = cursor.next()? {
            let visited = match record {
                Record::Crc | Record::Metadata(_) => Err(MALFORMED),
                record => visit(record, location, crc),
            };
            visited.map_err(|problem| segment.damaged(location.offset, problem))?;
        }
        crc = cursor.crc;
        let (remainder, loss) = cursor.remainder(metadata.is_stele)?;
        Ok(Scanned {
            end: cursor.offset,
            remainder,
            loss,
        })
    };
    for id in earlier {
        let segment = Segment::open(dir, *id)?;
        let scanned = scan_one(&segment)?;
        if scanned.remainder == Remainder::TornWrite {
            return Err(segment.damaged(scanned.end, "incomplete record before the last segment"));
        }
    }
    scan_one(last)
}

/// Verifies a segment of an open log, and returns its last checksum. `crc` is that of the previous
/// segment. For the segment that is being written, `end` is where its last complete write ends.
pub(super) fn verify(
    segment: &Segment,
    crc: Option<u32>,
    end: Option<u64>,
) -> Result<Option<u32>, WalError> {
    let mut cursor = Cursor::new(segment, crc)?;
    cursor.size = end.unwrap_or(cursor.size);
    cursor.header()?;
    while cursor.next()?.is_some() {}
    match cursor.offset == cursor.size || end.is_none() && cursor.is_rest_zero()? {
        true => Ok(cursor.crc),
        false => Err(segment.damaged(cursor.offset, CRC_MISMATCH)),
    }
}

/// Reads the metadata from a segment's header, without scanning the rest.
pub(super) fn metadata(segment: &Segment) -> Result<Metadata, WalError> {
    Cursor::new(segment, None)?.header()
}

struct Cursor<'a> {
    segment: &'a Segment,
    size: u64,
    offset: u64,
    /// Buffered bytes of the file, starting at `offset`.
    buffer: Bytes,
    /// The checksum of the previous record; `None` at the start of a scan.
    crc: Option<u32>,
}

impl<'a> Cursor<'a> {
    fn new(segment: &'a Segment, crc: Option<u32>) -> Result<Cursor<'a>, WalError> {
        Ok(Cursor {
            segment,
            size: segment.size()?,
            offset: 0,
            buffer: Bytes::new(),
            crc,
        })
    }

    /// Reads the header. It is never torn: a segment is synced before it gets its final name.
    fn header(&mut self) -> Result<Metadata, WalError> {
        if let Some((Record::Crc, ..)) = self.next()?
            && let Some((Record::Metadata(metadata), ..)) = self.next()?
        {
            return Ok(metadata);
        }
        let problem = match self.offset == 0 && self.crc.is_some() {
            true => "it does not continue the previous segment",
            false => "unreadable header",
        };
        Err(self.segment.damaged(self.offset, problem))
    }

    /// Returns the next record with its location and checksum, or `None` if it is unreadable.
    fn next(&mut self) -> Result<Option<(Record, Location, u32)>, WalError> {
        self.fill(LENGTH_BYTES)?;
        if let Some((_, frame_bytes)) = frame_sizes(&self.buffer) {
            self.fill(frame_bytes)?;
        }
        let Some((envelope, frame_bytes)) = Envelope::parse(&self.buffer, 0) else {
            return Ok(None);
        };
        let crc = envelope.crc;
        let location = Location {
            sequence: self.segment.id.sequence,
            offset: self.offset,
            frame_bytes: frame_bytes as u32,
            previous_crc: self.crc.unwrap_or(crc),
        };
        if !envelope.follows(location.previous_crc) {
            return Ok(None);
        }
        let record = envelope.into_record();
        let record = record.ok_or_else(|| self.segment.damaged(self.offset, MALFORMED))?;
        self.buffer.advance(frame_bytes);
        (self.offset, self.crc) = (location.end(), Some(crc));
        Ok(Some((record, location, crc)))
    }

    /// Reads until the buffer's length is at least `bytes`, or the file ends.
    fn fill(&mut self, bytes: usize) -> Result<(), WalError> {
        if self.buffer.len() < bytes {
            let end = self.offset + bytes.max(CHUNK_BYTES) as u64;
            self.buffer = self.segment.read(self.offset, end.min(self.size))?;
        }
        Ok(())
    }

    /// Classifies the rest of the file, after `next` has returned `None`.
    fn remainder(&self, is_strict: bool) -> Result<(Remainder, Option<Loss>), WalError> {
        let rest_bytes = self.size - self.offset;
        let fits = frame_sizes(&self.buffer).is_some_and(|(_, frame)| frame as u64 <= rest_bytes);
        let loss = (!fits).then_some(Loss::End);
        if rest_bytes == 0 {
            return Ok((Remainder::Nothing, loss));
        }
        if self.is_rest_zero()? {
            return Ok((Remainder::Zeros, loss));
        }
        let rest = self.segment.read(self.offset, self.size)?;
        if !looks_torn(&rest, self.offset) {
            let problem = Envelope::parse(&rest, 0).map_or(MALFORMED, |_| CRC_MISMATCH);
            return Err(self.segment.damaged(self.offset, problem));
        }
        if is_strict && self.has_wrong_length(&rest) {
            return Err(self.segment.damaged(self.offset, "wrong record length"));
        }
        if is_strict && has_later_write(&rest) {
            return match may_be_overtaken_copy(&rest, self.offset) {
                true => Ok((Remainder::TornWrite, Some(Loss::Hole))),
                false => Err(self.segment.damaged(self.offset, Loss::Hole.problem())),
            };
        }
        Ok((Remainder::TornWrite, loss))
    }

    /// Whether `rest` begins with an intact record whose length field is wrong. Treating the record
    /// as torn would discard a write that was complete.
    fn has_wrong_length(&self, rest: &Bytes) -> bool {
        let record = Envelope::parse_unframed(&rest.slice(LENGTH_BYTES.min(rest.len())..));
        // A zeroed length field at the end of a sector is not damage: a torn write can lose that
        // sector and keep the record in the next one.
        !is_zero(split_at_sector(rest, self.offset).0)
            && record.zip(self.crc).is_some_and(|((record, size), crc)| {
                let frame = LENGTH_BYTES + size.next_multiple_of(LENGTH_BYTES);
                record.follows(crc) && frame_sizes(rest) != Some((size, frame))
            })
    }

    /// Whether the rest of the file is all zeros. Reads in chunks, because etcd preallocates 64 MB.
    fn is_rest_zero(&self) -> Result<bool, WalError> {
        for start in (self.offset..self.size).step_by(CHUNK_BYTES) {
            let end = self.size.min(start + CHUNK_BYTES as u64);
            if !is_zero(&self.segment.read(start, end)?) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// etcd's rule (`isTornEntry`) for the frame at the start of `rest`.
fn looks_torn(rest: &[u8], offset: u64) -> bool {
    let record = frame_sizes(rest).and_then(|(_, frame)| rest.get(LENGTH_BYTES..frame));
    record.is_none_or(|record| {
        let (first, others) = split_at_sector(record, offset + LENGTH_BYTES as u64);
        is_zero(first) || others.chunks(SECTOR_BYTES as usize).any(is_zero)
    })
}

/// Whether `rest` contains a state record, which ends a write, and a valid record after it.
fn has_later_write(rest: &Bytes) -> bool {
    (0..rest.len()).step_by(LENGTH_BYTES).any(|offset| {
        let state = Envelope::parse(rest, offset).filter(|(envelope, _)| envelope.is_state());
        state.is_some_and(|(state, frame_bytes)| {
            let next = Envelope::parse(rest, offset + frame_bytes);
            next.is_some_and(|(next, _)| next.follows(state.crc))
        })
    })
}

/// Whether the zeros at `offset` may result from copying a log that was being written. The copier
/// may read preallocated zeros just before the writer fills them, and then read newer records
/// further on. Such zeros begin at a frame boundary, but so do those of a write that the disk lost.
fn may_be_overtaken_copy(rest: &[u8], offset: u64) -> bool {
    let (sector, _) = split_at_sector(rest, offset);
    // The zeros must extend past the length field, because one flipped bit could zero that field.
    !offset.is_multiple_of(SECTOR_BYTES) && sector.len() > LENGTH_BYTES && is_zero(sector)
}

/// Splits `bytes` at the next sector boundary. `offset` is their position in the file.
fn split_at_sector(bytes: &[u8], offset: u64) -> (&[u8], &[u8]) {
    bytes.split_at(
        bytes
            .len()
            .min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize),
    )
}

/// Whether all bytes are zero. Comparing slices is many times faster than testing each byte.
fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: &[u8] = &[0; SECTOR_BYTES as usize];
    bytes
        .chunks(ZEROS.len())
        .all(|chunk| ZEROS.starts_with(chunk))
}
