//! Measures the disks of a member.
//!
//! A member's *room* is the free space plus the size of its own files. The room changes when
//! another program writes or the volume is resized, but not when the member writes.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use crate::state::storage::{MIN_FREE_BYTES, free_bytes, used_bytes};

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
