//! Opens an existing log: rebuilds the index, and removes a torn last write.
//!
//! If the log fails validation, its files are left unchanged.

use std::io;
use std::ops::Range;

use raft::eraftpb::HardState;

use super::disk::Directory;
use super::error::WalError;
use super::index::{Index, Location};
use super::record::{LENGTH_BYTES, Record};
use super::scan::{self, ENTRY_GAP, MALFORMED, Remainder};
use super::segment::{self, Segment, SegmentId};
use super::writer::{SegmentWriter, WalSettings};
use crate::state::log_id::LogId;

/// Startup reads up to this many segments (32 MB in all) that the member itself does not need, so
/// that it can send their entries to lagging peers.
const MAX_HISTORY_SEGMENTS: usize = 4;

/// How much of the log before the applied entry is read at startup.
#[derive(Debug, Clone, Copy)]
pub struct LogHistory {
    pub(crate) entries: u64,
    /// Counts if it is more than [`MAX_HISTORY_SEGMENTS`].
    pub(crate) segments: usize,
}

impl From<u64> for LogHistory {
    fn from(entries: u64) -> LogHistory {
        LogHistory {
            entries,
            segments: 0,
        }
    }
}

/// Whether a log may be opened if it shows that writes were lost. A crash leaves no such sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Losses {
    /// Clients and other voters rely on what this member has acknowledged.
    Refused,
    /// A copy of a running member has such signs, although it has lost nothing.
    Accepted,
}

impl Losses {
    /// `is_original` tells that the log was synced in this very place.
    pub(crate) fn of(is_original: bool) -> Losses {
        if is_original {
            Losses::Refused
        } else {
            Losses::Accepted
        }
    }
}

/// Recovers the log from the segments in `ids`, which must not be empty. The log must reach back to
/// the index `applied`. If possible, the entries of `history` are indexed too.
pub(super) fn recover(
    settings: &WalSettings,
    ids: &[SegmentId],
    member_id: u64,
    applied: u64,
    history: LogHistory,
    losses: Losses,
) -> Result<(SegmentWriter, Index, HardState), WalError> {
    let dir = &*settings.dir;
    let last = Segment::lock(dir, ids[ids.len() - 1])?;
    let metadata = scan::metadata(&last)?;
    if !metadata.is_stele {
        return Err(WalError::WrittenByEtcd(dir.path().to_owned()));
    }
    let owner = metadata.member_id;
    if owner != member_id {
        return Err(WalError::OtherMember { owner, member_id });
    }

    // Segment deletions are not synced, so a crash can leave gaps among the old, unneeded segments.
    let ids = &ids[segment::after_last_gap(ids)..];
    let needed = segment::first_needed(ids, applied);
    let needed = needed.ok_or_else(|| WalError::MissingSegment(ids[0].path(dir)))?;
    let oldest = applied.saturating_sub(history.entries);
    let wanted = segment::first_needed(ids, oldest).unwrap_or(0);
    let first = wanted.max(needed.saturating_sub(history.segments.max(MAX_HISTORY_SEGMENTS)));

    let mut replay = Replay::default();
    let earlier = &ids[first..ids.len() - 1];
    let scanned = scan::scan(dir, earlier, &last, metadata, |record, location, crc| {
        replay.add(record, location, crc)
    })?;
    if let (Some(loss), Losses::Refused) = (scanned.loss, losses) {
        return Err(last.damaged(scanned.end, loss.problem()));
    }
    let last_state = replay
        .last_state
        .filter(|(state, _)| state.sequence == last.id.sequence);
    let Some((end, crc)) = last_state.map(|(state, crc)| (state.end(), crc)) else {
        return Err(last.damaged(scanned.end, "the segment's first write is incomplete"));
    };
    let mut index = replay.index.unwrap_or_default();
    if index.base().index > applied {
        return Err(WalError::MissingEntry {
            dir: dir.path().to_owned(),
            index: applied + 1,
        });
    }
    index.trim(oldest);

    let remainder = match end < scanned.end {
        true => Remainder::TornWrite,
        false => scanned.remainder,
    };
    if scanned.loss.is_some() {
        tracing::warn!(
            file = %last.path.display(),
            offset = end,
            "the raft log ends abruptly; if this file was truncated or a later segment was \
             deleted, writes are lost"
        );
    }
    let last_write = replay.last_write_offset..end;
    repair(dir, &last, last_write, remainder).map_err(WalError::io("repair", &last.path))?;
    let writer = SegmentWriter::resume(settings.clone(), metadata, last, end, crc)?;
    Ok((writer, index, replay.hard_state))
}

/// Makes the segment durable, with nothing but zeros after its last complete write.
fn repair(
    dir: &dyn Directory,
    last: &Segment,
    last_write: Range<u64>,
    remainder: Remainder,
) -> io::Result<()> {
    let (file, offset) = (last.path.display(), last_write.end);
    let mut zeros = LENGTH_BYTES;
    match remainder {
        Remainder::Zeros | Remainder::Nothing => {}
        Remainder::TornWrite => {
            let copy = format!("{}.broken", last.id.name());
            let content = last.file.read(0, last.file.size()? as usize)?;
            let saved = dir.create(&copy)?;
            saved.write(0, &content)?;
            saved.sync()?;
            dir.sync()?;
            let torn = &content[offset as usize..];
            zeros +=
                torn.iter().rposition(|byte| *byte != 0).unwrap_or(0) / LENGTH_BYTES * LENGTH_BYTES;
            tracing::warn!(%file, offset, copy, "cut an incomplete write off the end of the raft log");
        }
    }
    // The previous process may not have synced its last write. If its sync has failed, Linux takes
    // the cached pages for clean, so they must be written again. The zeros replace a torn write:
    // after a crash, a truncation would look like a loss.
    let mut tail = last
        .file
        .read(last_write.start, (offset - last_write.start) as usize)?;
    tail.resize(tail.len() + zeros, 0);
    last.file.write(last_write.start, &tail)?;
    last.file.sync()?;
    dir.sync()
}

/// The log as of the last complete write.
#[derive(Default)]
struct Replay {
    /// `None` until the first entry or snapshot.
    index: Option<Index>,
    hard_state: HardState,
    /// The segment of the previous record.
    sequence: Option<u64>,
    /// The location and checksum of the last state record. `None` if that record is part of a
    /// segment's header, because such a record does not mark the end of a write.
    last_state: Option<(Location, u32)>,
    /// Where the write begins that ends with `last_state`.
    last_write_offset: u64,
    /// The id and location of each entry after the last state record.
    pending: Vec<(LogId, Location)>,
}

impl Replay {
    fn add(&mut self, record: Record, location: Location, crc: u32) -> Result<(), &'static str> {
        let is_header = self.sequence.replace(location.sequence) != Some(location.sequence);
        match record {
            Record::Entry(entry) => self.pending.push((LogId::from(&entry), location)),
            Record::Snapshot(base) => {
                self.index = Some(Index::after(base));
                // A snapshot is part of a segment's first write, which is never torn. So the log
                // is damaged unless a state follows.
                self.last_state = None;
            }
            Record::State(state) => {
                // No checksum covers the record type, so one flipped bit can turn an entry record
                // into a state record. The entry's type, 0 or 1, would then be read as the term. A
                // term that decreases reveals such damage.
                if state.term < self.hard_state.term {
                    return Err(MALFORMED);
                }
                let first = self.pending.first().map_or(location, |(_, first)| *first);
                self.last_write_offset = first.offset.min(location.offset);
                self.index_pending()?;
                self.hard_state = state;
                self.last_state = (!is_header).then_some((location, crc));
            }
            Record::Crc | Record::Metadata(_) => {}
        }
        Ok(())
    }

    fn index_pending(&mut self) -> Result<(), &'static str> {
        for (entry, location) in self.pending.drain(..) {
            match &mut self.index {
                Some(index) if entry.index > index.last_index() + 1 => return Err(ENTRY_GAP),
                Some(index) if entry.index > index.base().index => index.insert(entry, location),
                // The scan began in the middle of the log, so the lowest entry found becomes the
                // base: the entry just before the first indexed one.
                _ => self.index = Some(Index::after(entry)),
            }
        }
        Ok(())
    }
}
