//! Measures the disks of a member.
//!
//! A member's *room* is the free space plus the size of its own files. The room changes when
//! another program writes or the volume is resized, but not when the member writes.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::storage::{MIN_FREE_BYTES, free_bytes};

/// Even a tiny volume must keep room for the next segment of the raft log.
const LOG_SEGMENT_ROOM_BYTES: u64 = 12 << 20;

/// `--stele-disk-reserve-bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskReserve {
    /// The store may grow until the disk is full.
    Automatic,
    /// The store must leave this much of the room unused.
    Bytes(u64),
    /// Even a full disk refuses no write, as in etcd.
    Off,
}

/// The directories of a member, which may be on two disks.
#[derive(Debug, Clone)]
pub struct Disks {
    /// Contains the state, and any snapshots that are being sent or received.
    pub snap_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub reserve: DiskReserve,
}

/// One measurement of a disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpace {
    pub(super) free_bytes: u64,
    pub(super) room_bytes: u64,
}

impl DiskSpace {
    pub(super) const UNLIMITED: DiskSpace = DiskSpace {
        free_bytes: u64::MAX,
        room_bytes: u64::MAX,
    };

    /// With less free space, the disk is full.
    pub(super) fn min_free_bytes(self) -> u64 {
        (self.room_bytes / 4).clamp(LOG_SEGMENT_ROOM_BYTES, MIN_FREE_BYTES)
    }
}

impl Disks {
    /// Measures the store's disk and the raft log's disk, which may be the same.
    pub(super) fn measure(&self) -> io::Result<[DiskSpace; 2]> {
        let (state_bytes, log_bytes) = (used_bytes(&self.snap_dir)?, used_bytes(&self.wal_dir)?);
        let disk = |dir, own_bytes: u64| {
            free_bytes(dir).map(|free_bytes| DiskSpace {
                free_bytes,
                room_bytes: free_bytes.saturating_add(own_bytes),
            })
        };
        let (state_dir, log_dir) = (&self.snap_dir, &self.wal_dir);
        let is_shared = state_dir.metadata()?.dev() == log_dir.metadata()?.dev();
        Ok(match is_shared {
            true => [disk(state_dir, state_bytes + log_bytes)?; 2],
            false => [disk(state_dir, state_bytes)?, disk(log_dir, log_bytes)?],
        })
    }
}

/// The space that the files below `dir` occupy. Hard links, as in a checkpoint, count once.
fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes_by_inode = HashMap::new();
    visit(dir, &mut bytes_by_inode)?;
    Ok(bytes_by_inode.values().sum())
}

fn visit(dir: &Path, bytes_by_inode: &mut HashMap<u64, u64>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let visited = entry.metadata().and_then(|file| {
            bytes_by_inode.insert(file.ino(), file.blocks() * 512);
            match file.is_dir() && entry.file_name() != "lost+found" {
                true => visit(&entry.path(), bytes_by_inode),
                false => Ok(()),
            }
        });
        match visited {
            // The server has deleted the file since the directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            visited => visited?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_link_takes_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state/table");
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::write(&file, vec![1; 1 << 20]).unwrap();
        fs::hard_link(file, dir.path().join("state/link")).unwrap();
        assert_eq!(used_bytes(dir.path()).unwrap() >> 20, 1);
    }
}
