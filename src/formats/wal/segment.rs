//! The segment files of a log: their names, and how to find the one that contains an entry.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::{Directory, SegmentFile};
use super::error::WalError;

/// The two numbers in a segment's file name.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    /// The segments of a log are numbered consecutively.
    pub(super) sequence: u64,
    /// All valid entries in earlier segments have a lower index than this.
    pub(super) first_index: u64,
}

impl SegmentId {
    pub(super) fn name(self) -> String {
        format!("{:016x}-{:016x}.wal", self.sequence, self.first_index)
    }

    pub(super) fn path(self, dir: &dyn Directory) -> PathBuf {
        dir.path().join(self.name())
    }

    fn parse(name: &str) -> Option<SegmentId> {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        let id = SegmentId {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            first_index: u64::from_str_radix(first_index, 16).ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

/// The segments in `dir`, oldest first.
pub(super) fn list(dir: &dyn Directory) -> Result<Vec<SegmentId>, WalError> {
    let names = dir.list().map_err(WalError::io("list", dir.path()))?;
    let mut ids: Vec<_> = names
        .iter()
        .filter_map(|name| SegmentId::parse(name))
        .collect();
    ids.sort_unstable();
    Ok(ids)
}

/// The position of the first segment that is needed to read the entries from `index` on.
pub(super) fn first_needed(ids: &[SegmentId], index: u64) -> Option<usize> {
    ids.iter().rposition(|id| id.first_index <= index)
}

/// The position in `ids` just after the last gap in the sequence numbers, or 0 if there is no gap.
pub(super) fn after_last_gap(ids: &[SegmentId]) -> usize {
    let gap = ids
        .windows(2)
        .rposition(|pair| pair[1].sequence - pair[0].sequence != 1);
    gap.map_or(0, |before| before + 1)
}

/// An open segment.
pub(super) struct Segment {
    pub(super) id: SegmentId,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn SegmentFile>,
}

impl Segment {
    pub(super) fn open(dir: &dyn Directory, id: SegmentId) -> Result<Segment, WalError> {
        let path = id.path(dir);
        let file = dir.open(&id.name()).map_err(WalError::io("open", &path))?;
        Ok(Segment { id, path, file })
    }

    /// Opens and locks a segment. etcd and stele both lock the last segment of a log in use.
    pub(super) fn lock(dir: &dyn Directory, id: SegmentId) -> Result<Segment, WalError> {
        let path = id.path(dir);
        match dir.lock(&id.name()) {
            Ok(file) => Ok(Segment { id, path, file }),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(WalError::Locked(path)),
            Err(error) => Err(WalError::io("open", path)(error)),
        }
    }

    pub(super) fn size(&self) -> Result<u64, WalError> {
        self.file.size().map_err(WalError::io("read", &self.path))
    }

    pub(super) fn read(&self, start: u64, end: u64) -> Result<Bytes, WalError> {
        let bytes = self.file.read(start, (end - start) as usize);
        Ok(bytes.map_err(WalError::io("read", &self.path))?.into())
    }

    pub(super) fn damaged(&self, offset: u64, problem: &'static str) -> WalError {
        WalError::Damaged {
            path: self.path.clone(),
            offset,
            problem,
        }
    }
}
