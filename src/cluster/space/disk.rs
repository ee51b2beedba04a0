//! Measures the disks of a member, and refills their reserves. A disk is *full* if that is not possible.
//!
//! A member's *room* is the free space plus the size of its own files. The room changes when
//! another program writes or the volume is resized, but not when the member writes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::state::storage::{
    DiskBudget, Engine, MIN_FREE_BYTES, SpaceReserve, free_bytes, may_share_space, total_inodes,
    used_bytes,
};

/// Even a tiny volume must keep room for the next segment of the raft log.
const MIN_RESERVE_BYTES: u64 = 12 << 20;

/// Room for the largest flush, and for as much of the raft log as etcd allocates ahead.
const MAX_RESERVE_BYTES: u64 = 128 << 20;

/// The raft log grows in steps of this size, so the next one is always a pending write.
const LOG_STEP_BYTES: u64 = 2 << 20;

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
#[derive(Debug, Clone)]
pub(super) struct DiskSpace {
    pub(super) dir: PathBuf,
    /// Includes the ballast.
    pub(super) free_bytes: u64,
    pub(super) room_bytes: u64,
    pub(super) budget: DiskBudget,
    pub(super) ballast_bytes: u64,
    /// The size of a whole reserve. It does not shrink when another program takes the room.
    reserve_bytes: u64,
    is_refill_refused: bool,
}

impl DiskSpace {
    pub(super) fn unlimited() -> DiskSpace {
        DiskSpace {
            dir: PathBuf::new(),
            free_bytes: u64::MAX,
            room_bytes: u64::MAX,
            budget: DiskBudget::unlimited(),
            ballast_bytes: 0,
            reserve_bytes: 0,
            is_refill_refused: false,
        }
    }

    /// Whether `percent` of the reserve could not be refilled after the pending writes and `more_bytes`.
    pub(super) fn is_full(&self, percent: u64, more_bytes: u64) -> bool {
        self.spare_bytes(percent, more_bytes).is_none()
    }

    /// How much may be written before [`DiskSpace::is_full`] is true. `None` if it is true now.
    pub(super) fn spare_bytes(&self, percent: u64, more_bytes: u64) -> Option<u64> {
        let needed_bytes = self.reserve_bytes * percent / 100 + LOG_STEP_BYTES + more_bytes;
        let spare_bytes = self.budget.lasting_bytes().checked_sub(needed_bytes);
        spare_bytes.filter(|_| !self.is_refill_refused)
    }
}

impl Disks {
    /// Measures the store's disk, and then the raft log's if that is another one.
    pub(super) fn refill(
        &self,
        engine: &Engine,
        log_reserve: Option<Arc<SpaceReserve>>,
    ) -> io::Result<Vec<DiskSpace>> {
        let mut store_bytes = used_bytes(&self.snap_dir)?;
        let log_bytes = used_bytes(&self.wal_dir)?;
        let is_shared = may_share_space(&self.snap_dir, &self.wal_dir)?;
        if is_shared {
            store_bytes += log_bytes;
        }
        let budget = engine.disk_budget()?;
        let mut disks =
            vec![self.refill_one(&self.snap_dir, store_bytes, engine.reserve(), budget)?];
        if log_reserve.is_some() || !is_shared {
            let reserve = log_reserve.unwrap_or_default();
            let budget = DiskBudget::of(&self.wal_dir, &reserve)?;
            disks.push(self.refill_one(&self.wal_dir, log_bytes, &reserve, budget)?);
        }
        Ok(disks)
    }

    fn refill_one(
        &self,
        dir: &Path,
        own_bytes: u64,
        reserve: &SpaceReserve,
        budget: DiskBudget,
    ) -> io::Result<DiskSpace> {
        let free_bytes = free_bytes(dir)?;
        let room_bytes = free_bytes.saturating_add(own_bytes);
        let free_bytes = free_bytes.saturating_add(reserve.ballast_bytes());
        let target_bytes = match self.reserve {
            DiskReserve::Off => 0,
            _ => reserve_bytes(room_bytes, total_inodes(dir)?),
        };
        reserve.refill(target_bytes, budget.spare_bytes())?;
        let ballast_bytes = reserve.ballast_bytes();
        Ok(DiskSpace {
            dir: dir.to_owned(),
            free_bytes,
            room_bytes,
            budget,
            ballast_bytes,
            reserve_bytes: target_bytes.max(ballast_bytes),
            is_refill_refused: reserve.is_refill_refused(),
        })
    }
}

/// A sixteenth of the room, within bounds. A tiny volume gives at most a quarter of its room, or of its
/// inodes: each MiB takes one.
fn reserve_bytes(room_bytes: u64, inodes: Option<u64>) -> u64 {
    let usual_bytes = (room_bytes / 16).clamp(MIN_FREE_BYTES, MAX_RESERVE_BYTES);
    let inode_bytes = inodes.unwrap_or(u64::MAX).saturating_mul(1 << 20);
    let affordable_bytes = room_bytes.min(inode_bytes) / 4;
    usual_bytes.min(affordable_bytes).max(MIN_RESERVE_BYTES)
}
