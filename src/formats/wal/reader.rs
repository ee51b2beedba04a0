//! Reads a log that etcd wrote. It follows etcd's rules for reading, and never modifies the log.

use std::path::Path;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};

use super::disk::DiskDirectory;
use super::error::WalError;
use super::record::{Metadata, Record};
use super::scan::{self, ENTRY_GAP, Remainder};
use super::segment::{self, Segment, SegmentId};
use crate::state::log_id::LogId;

/// The metadata of the log in `dir`; `None` if there is no log.
///
/// Do not call this while this process has the log open: closing the file would release its lock.
pub fn metadata(dir: &Path) -> Result<Option<Metadata>, WalError> {
    let dir = DiskDirectory(dir.to_owned());
    let last = segment::list(&dir)?.pop();
    last.map(|id| scan::metadata(&Segment::open(&dir, id)?))
        .transpose()
}

/// The first index of the log, taken from a segment's file name. Segments before a gap are
/// ignored. A store whose applied index is below this index cannot start with this log. `None` if
/// there is no log.
pub fn first_index(dir: &Path) -> Result<Option<u64>, WalError> {
    let ids = segment::list(&DiskDirectory(dir.to_owned()))?;
    Ok(ids
        .get(segment::after_last_gap(&ids))
        .map(|id| id.first_index))
}

/// A reader of an etcd log. It holds the same file lock as etcd until it is dropped.
pub struct WalReader {
    dir: DiskDirectory,
    ids: Vec<SegmentId>,
    last: Segment,
}

/// The records that were read from a log. The oldest segments may have been skipped.
#[derive(Debug, Default)]
pub struct LogContents {
    pub hard_state: HardState,
    /// The index and term of each snapshot that the commit index covers, oldest first.
    pub snapshots: Vec<LogId>,
    /// Consecutive entries, normally starting at the requested index. They start later if etcd has
    /// purged the earlier entries, or has received a snapshot in their place.
    pub entries: Vec<Entry>,
}

impl WalReader {
    pub fn open(path: &Path) -> Result<WalReader, WalError> {
        let dir = DiskDirectory(path.to_owned());
        let ids = segment::list(&dir)?;
        let last = ids.last().ok_or_else(|| WalError::NoLog(path.to_owned()))?;
        let last = Segment::lock(&dir, *last)?;
        Ok(WalReader { dir, ids, last })
    }

    /// Reads the entries starting at index `from`. Skips a torn last write with a warning.
    pub fn read(&self, from: u64) -> Result<LogContents, WalError> {
        self.read_with(from, |_| true)
    }

    /// Like [`WalReader::read`], but saves memory by dropping the data of each entry for which
    /// `keep_data` returns false.
    pub fn read_with(
        &self,
        from: u64,
        keep_data: impl Fn(&Entry) -> bool,
    ) -> Result<LogContents, WalError> {
        let first = segment::first_needed(&self.ids, from).unwrap_or(0);
        let after_gap = segment::after_last_gap(&self.ids);
        if first < after_gap {
            return Err(WalError::MissingSegment(
                self.ids[after_gap].path(&self.dir),
            ));
        }
        let mut contents = LogContents::default();
        let earlier = &self.ids[first..self.ids.len() - 1];
        let owner = scan::metadata(&self.last)?;
        let scanned = scan::scan(&self.dir, earlier, &self.last, owner, |mut record, _, _| {
            if let Record::Entry(entry) = &mut record {
                // Copy the data, because a slice would keep the whole read buffer alive.
                entry.data = match entry.index >= from && keep_data(entry) {
                    true => Bytes::copy_from_slice(&entry.data),
                    false => Bytes::new(),
                };
            }
            contents.add(record, from)
        })?;
        if scanned.remainder == Remainder::TornWrite {
            let (file, offset) = (self.last.path.display(), scanned.end);
            tracing::warn!(%file, offset, "ignored an incomplete write at the end of the raft log");
        }
        let commit = contents.hard_state.commit;
        contents.snapshots.retain(|id| id.index <= commit);
        Ok(contents)
    }
}

impl LogContents {
    fn add(&mut self, record: Record, from: u64) -> Result<(), &'static str> {
        match record {
            Record::State(state) => self.hard_state = state,
            Record::Snapshot(snapshot) => self.snapshots.push(snapshot),
            Record::Entry(entry) => {
                while self
                    .entries
                    .pop_if(|last| last.index >= entry.index)
                    .is_some()
                {}
                if self
                    .entries
                    .last()
                    .is_some_and(|last| last.index + 1 < entry.index)
                {
                    if !self.snapshots.iter().any(|id| id.index == entry.index - 1) {
                        return Err(ENTRY_GAP);
                    }
                    self.entries.clear();
                }
                if entry.index >= from {
                    self.entries.push(entry);
                }
            }
            Record::Crc | Record::Metadata(_) => {}
        }
        Ok(())
    }
}
