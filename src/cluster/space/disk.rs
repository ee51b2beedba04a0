//! Refills the reserves of a member's disks, and reads how much is left of them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::gauge::ReserveReading;
use crate::state::storage::{
    DiskBudget, Engine, MIN_FREE_BYTES, SpaceReserve, free_bytes, is_same_volume, may_share_space,
    used_bytes, volume_size,
};

/// Even a tiny volume must keep room for the next segment of the raft log.
const MIN_RESERVE_BYTES: u64 = 12 << 20;

/// Room for the largest flush, and for as much of the raft log as etcd allocates ahead.
const MAX_RESERVE_BYTES: u64 = 128 << 20;

/// `--stele-disk-reserve-bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskReserve {
    /// The store may grow until the disk is full.
    Automatic,
    /// The store must leave this much of the disk unused.
    Bytes(u64),
    /// Even a full disk refuses no write, as in etcd.
    Off,
}

/// The directories of a member, which may be on two disks.
#[derive(Debug, Clone)]
pub(crate) struct Disks {
    /// Contains the state, and any snapshots that are being sent or received.
    pub snap_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub reserve: DiskReserve,
}

/// One measurement of a disk.
#[derive(Debug)]
pub(super) struct DiskSpace {
    pub(super) dir: PathBuf,
    /// Includes the ballast.
    pub(super) free_bytes: u64,
    pub(super) ballast_bytes: u64,
    pub(super) budget: DiskBudget,
    pub(super) reading: ReserveReading,
    /// A refill's failure, other than a lack of space.
    pub(super) error: Option<io::Error>,
}

impl Disks {
    /// Call this before raft starts. No reserve grows during a flush, so the keeper could otherwise take
    /// one that was never filled for a spent one. The keeper repeats a failed refill, and logs it.
    pub(crate) fn fill_reserves(&self, engine: &Engine, log_reserve: Option<Arc<SpaceReserve>>) {
        self.refill(engine, log_reserve, 0);
    }

    /// Refills the store's disk, and then the raft log's if that is another one. The end of a lease
    /// cannot be refused, so its `expiry_bytes` count as pending writes.
    pub(super) fn refill(
        &self,
        engine: &Engine,
        log_reserve: Option<Arc<SpaceReserve>>,
        expiry_bytes: u64,
    ) -> Vec<DiskSpace> {
        let budget = || engine.disk_budget();
        let mut disks = vec![self.refill_one(
            &self.snap_dir,
            engine.reserve(),
            budget,
            engine.total_bytes(),
            expiry_bytes,
        )];

        // A member without a ballast still watches its log's disk.
        let is_separate =
            || is_same_volume(&self.snap_dir, &self.wal_dir).is_ok_and(|is_same| !is_same);
        if let Some(reserve) = log_reserve.or_else(|| is_separate().then(Arc::default)) {
            let budget = || DiskBudget::of(&self.wal_dir, &reserve);
            disks.push(self.refill_one(&self.wal_dir, &reserve, budget, 0, 0));
        }
        disks
    }

    fn refill_one(
        &self,
        dir: &Path,
        reserve: &SpaceReserve,
        measure: impl Fn() -> DiskBudget,
        store_bytes: u64,
        expiry_bytes: u64,
    ) -> DiskSpace {
        let whole_bytes = match self.reserve {
            DiskReserve::Off => 0,
            _ => reserve_bytes(dir, reserve, store_bytes),
        };
        let refilled = reserve.refill(whole_bytes, measure().pending_bytes());

        let budget = measure();
        let left_bytes = match budget.has_unreported_space() {
            true => whole_bytes,
            false => budget.lasting_bytes().saturating_sub(expiry_bytes),
        };
        let ballast_bytes = reserve.ballast_bytes();
        DiskSpace {
            dir: dir.to_owned(),
            free_bytes: free_bytes(dir).saturating_add(ballast_bytes),
            ballast_bytes,
            budget,
            reading: ReserveReading {
                left_bytes,
                whole_bytes,
            },
            error: refilled.err(),
        }
    }

    /// The free space of the store's disk plus the member's files on it, for [`DiskReserve::Bytes`].
    /// It changes when another program writes, but not when the member does.
    pub(super) fn room_bytes(&self) -> io::Result<u64> {
        let mut own_bytes = used_bytes(&self.snap_dir)?;
        if may_share_space(&self.snap_dir, &self.wal_dir)? {
            own_bytes += used_bytes(&self.wal_dir)?;
        }
        Ok(free_bytes(&self.snap_dir).saturating_add(own_bytes))
    }
}

/// A sixteenth of the room that other programs leave to the member, within bounds, in whole MiB. A tight
/// disk gives at most a quarter of that room, or of its inodes: each MiB takes one. The result never
/// falls while the member runs, because the gauge measures against it.
fn reserve_bytes(dir: &Path, reserve: &SpaceReserve, store_bytes: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    let room_bytes = free_bytes(dir).saturating_add(reserve.ballast_bytes() + store_bytes);
    if room_bytes == u64::MAX && reserve.whole_bytes() > 0 {
        // `statfs` has failed, which is no reason to grow.
        return reserve.whole_bytes();
    }

    let usual_bytes = (room_bytes / 16).clamp(MIN_FREE_BYTES, MAX_RESERVE_BYTES);
    let affordable_bytes = room_bytes.min(volume_size(dir).inodes.saturating_mul(MIB)) / 4;
    let wanted_bytes = usual_bytes.min(affordable_bytes).max(MIN_RESERVE_BYTES) / MIB * MIB;
    wanted_bytes.max(reserve.whole_bytes())
}
