//! Measures how large a store the disk can hold.
//!
//! A member's *room* is the free space plus the size of its own files. The room changes when
//! another program writes or the volume is resized, but not when the member writes.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Space reserved mainly for the raft log, which keeps the entries of up to three flushes (32 MiB
/// per flush). The rest of this space is for the next flush, and for writes that arrive before an
/// alarm takes effect.
const LOG_RESERVE_BYTES: u64 = 256 << 20;

/// Writes are refused below this much free space. It leaves room for one flush and for deletions.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// The part of the room that the store must leave unused (`--stele-disk-reserve-bytes`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskReserve {
    /// Reserves room for the raft log and a second copy of the store. Rewriting the files,
    /// receiving a snapshot and deleting all keys each need such a copy.
    Automatic,
    Bytes(u64),
    /// Disk space does not limit the store.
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

/// One measurement of the store's disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpace {
    pub(super) size_bytes: u64,
    pub(super) free_bytes: u64,
    /// The maximum size that the store can reach without using the reserve.
    pub(super) limit_bytes: u64,
    /// True if the store's disk or the raft log's disk has almost no free space.
    pub(super) is_low: bool,
}

impl DiskSpace {
    pub(super) const UNLIMITED: DiskSpace = DiskSpace {
        size_bytes: u64::MAX,
        free_bytes: u64::MAX,
        limit_bytes: u64::MAX,
        is_low: false,
    };
}

impl Disks {
    pub(super) fn measure(&self) -> io::Result<DiskSpace> {
        let state_bytes = used_bytes(&self.snap_dir)?;
        let log_bytes = used_bytes(&self.wal_dir)?;
        if self.snap_dir.metadata()?.dev() == self.wal_dir.metadata()?.dev() {
            return self.measure_one(&self.snap_dir, state_bytes + log_bytes);
        }
        let mut space = self.measure_one(&self.snap_dir, state_bytes)?;
        space.is_low |= self.measure_one(&self.wal_dir, log_bytes)?.is_low;
        Ok(space)
    }

    fn measure_one(&self, dir: &Path, own_bytes: u64) -> io::Result<DiskSpace> {
        let disk = rustix::fs::statvfs(dir)?;
        // Some file systems report no sizes.
        if disk.f_blocks == 0 {
            return Ok(DiskSpace::UNLIMITED);
        }
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(self
            .reserve
            .apply(bytes(disk.f_blocks), bytes(disk.f_bavail), own_bytes))
    }
}

impl DiskReserve {
    /// Computes the limit. The fixed reserves are scaled down on a tiny volume, so that the volume
    /// can still hold a small store.
    fn apply(self, size_bytes: u64, free_bytes: u64, own_bytes: u64) -> DiskSpace {
        let room = free_bytes.saturating_add(own_bytes);
        let limit_bytes = match self {
            DiskReserve::Automatic => (room - LOG_RESERVE_BYTES.min(room / 3)) / 2,
            DiskReserve::Bytes(bytes) => room.saturating_sub(bytes),
            DiskReserve::Off => u64::MAX,
        };
        DiskSpace {
            size_bytes,
            free_bytes,
            limit_bytes,
            is_low: self != DiskReserve::Off && free_bytes < MIN_FREE_BYTES.min(room / 4),
        }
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
    fn the_limit_depends_on_the_room_and_not_on_how_much_of_it_is_used() {
        use DiskReserve::{Automatic, Bytes, Off};
        // All sizes are in MiB.
        for (reserve, free, own, limit, is_low) in [
            (Automatic, 1024, 0, 384, false),
            (Automatic, 524, 500, 384, false),
            (Automatic, 24, 1000, 384, true),
            (Automatic, 50, 10, 20, false),
            (Bytes(100 << 20), 500, 500, 900, false),
            (Bytes(100 << 20), 50, 0, 0, false),
            (Off, 0, 1000, u64::MAX >> 20, false),
        ] {
            let space = reserve.apply(1 << 30, free << 20, own << 20);
            assert_eq!((space.limit_bytes >> 20, space.is_low), (limit, is_low));
        }
    }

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
