//! The disk budget, from which work gets the space that it writes to.
//!
//! A failed write of the raft log or a failed flush stops the member. So these two never ask, and
//! have a [`SpaceReserve`] for a full disk. **Other work reserves the bytes that it may write. It gets
//! them only if the free space and the ballast, less all reservations, keep the margin of its
//! [`DiskUse`].** The guard returns the bytes when it is dropped. Until then, the part that is already
//! written counts twice, which is safe.
//!
//! What the cluster has decided cannot be refused, so it reserves nothing: a snapshot from the
//! leader, the end of a lease, or a deletion that another member has admitted.

mod ballast;
pub(super) mod failure;
mod recent_space;
mod reserve;
mod volume;

use std::path::Path;
use std::sync::Arc;

pub(super) use ballast::FOLDER as BALLAST_FOLDER;
use reserve::{SpaceAccounts, StatfsCheck};
pub(crate) use reserve::{SpaceClaim, SpaceReserve};
pub(crate) use volume::{free_bytes, is_same_volume, may_share_space, used_bytes, volume_size};

/// Optional files of an unknown size are written only while this much is spare.
pub(super) const SPARE_BYTES: u64 = if cfg!(test) { 1 } else { 512 << 20 };

/// With this much spare, obsolete files may stay for a while, to be deleted slowly or reused.
pub(crate) const ROOMY_BYTES: u64 = 2 << 30;

/// The reserve of a small disk: room for the raft log, for deletions, and for the writes that arrive
/// before the member notices that it is full.
pub(crate) const MIN_FREE_BYTES: u64 = 64 << 20;

/// A slice of a rewrite normally takes this fraction of the room, which leaves the rest to concurrent
/// writes.
pub(super) const SLICES_PER_ROOM: u64 = 4;

/// A deletion leaves a quarter of the space, within these bounds. The least is for the raft log and a
/// flush, and the rest keeps the next deletion possible.
const MIN_LEFT_BYTES: u64 = 4 << 20;
const MAX_LEFT_BYTES: u64 = 16 << 20;

/// What space is needed for. Only work that frees space may use the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskUse {
    /// The history's record of deleted keys.
    Deletion,
    /// The second copy of files that are rewritten without their garbage, or merged because they are small.
    Rewrite,
    /// Work that can wait or be left out.
    Optional,
}

impl DiskUse {
    /// How many of `bytes` this use may take, on a disk whose reserve should have `reserve_bytes`.
    pub(crate) fn room_in(self, bytes: u64, reserve_bytes: u64) -> u64 {
        let full_bytes = reserve_bytes.max(MIN_FREE_BYTES);
        let margin_bytes = match self {
            DiskUse::Deletion => {
                (bytes / 4).clamp(MIN_LEFT_BYTES.min(reserve_bytes), MAX_LEFT_BYTES)
            }
            DiskUse::Rewrite => full_bytes.min(bytes / 2),
            DiskUse::Optional => 2 * full_bytes,
        };
        bytes.saturating_sub(margin_bytes)
    }

    fn account(self, accounts: &mut SpaceAccounts) -> &mut u64 {
        match self {
            DiskUse::Deletion => &mut accounts.deletion_bytes,
            DiskUse::Rewrite | DiskUse::Optional => &mut accounts.work_bytes,
        }
    }
}

/// One measurement of a volume. Measure again for each decision.
#[derive(Debug, Clone)]
pub(crate) struct DiskBudget {
    reserve: Arc<SpaceReserve>,
    /// The free space and the ballast, less `unasked_bytes`.
    bytes: u64,
    /// What RocksDB will write without asking.
    unasked_bytes: u64,
    ballast_bytes: u64,
}

/// Holds reserved space until it is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct DiskReservation {
    reserve: Arc<SpaceReserve>,
    purpose: DiskUse,
    bytes: u64,
    _claim: Option<SpaceClaim>,
}

impl DiskBudget {
    /// Measures the volume of `dir`. `Engine::disk_budget` also counts RocksDB's pending writes.
    pub(crate) fn of(dir: &Path, reserve: &Arc<SpaceReserve>) -> DiskBudget {
        let ballast_bytes = reserve.ballast_bytes();
        DiskBudget {
            reserve: reserve.clone(),
            bytes: reserve.free_bytes_in(dir).saturating_add(ballast_bytes),
            unasked_bytes: 0,
            ballast_bytes,
        }
    }

    /// The budget that is left after a write that does not ask.
    pub(super) fn after(mut self, bytes: u64) -> DiskBudget {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.unasked_bytes += bytes;
        self
    }

    /// The budget of a merge of small files, which may use the reserve only while that is whole.
    /// Otherwise a program that takes all free space would get more of it with each merge, until a
    /// merge fails and stops the member. In the pause after a failed flush, it is not whole.
    pub(super) fn for_small_files(mut self) -> DiskBudget {
        let target_bytes = self.accounts().target_bytes;
        if self.reserve.flush_ballast_bytes() < target_bytes {
            self.bytes = self.bytes.saturating_sub(target_bytes);
        }
        self
    }

    /// The writes that are under way or have reserved their space.
    pub(crate) fn pending_bytes(&self) -> u64 {
        let accounts = self.accounts();
        self.unasked_bytes + accounts.deletion_bytes + accounts.work_bytes
    }

    /// Whether allocations succeed although the volume reports no free space.
    pub(crate) fn has_unreported_space(&self) -> bool {
        self.accounts().statfs == StatfsCheck::TooLow
    }

    /// For a rewrite, this blocks while it gives back ballast. A deletion gets that with its flush.
    pub(crate) fn reserve(&self, purpose: DiskUse, bytes: u64) -> Option<DiskReservation> {
        let mut accounts = self.reserve.accounts.lock();
        if bytes > purpose.room_in(self.unreserved_bytes(&accounts), accounts.target_bytes) {
            return None;
        }
        *purpose.account(&mut accounts) += bytes;
        drop(accounts);
        Some(DiskReservation {
            reserve: self.reserve.clone(),
            purpose,
            bytes,
            _claim: (purpose == DiskUse::Rewrite).then(|| self.reserve.claim(bytes)),
        })
    }

    /// The most that [`DiskBudget::reserve`] would grant now.
    pub(crate) fn room_for(&self, purpose: DiskUse) -> u64 {
        let accounts = self.accounts();
        purpose.room_in(self.unreserved_bytes(&accounts), accounts.target_bytes)
    }

    /// The most that it would grant once the running work has ended.
    pub(crate) fn lasting_room_for(&self, purpose: DiskUse) -> u64 {
        purpose.room_in(self.lasting_bytes(), self.accounts().target_bytes)
    }

    /// The free space that is not reserved. The ballast does not count.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.unreserved_bytes(&self.accounts())
            .saturating_sub(self.ballast_bytes)
    }

    /// The free space and the ballast after the admitted deletions, which decides whether the disk
    /// is full. The other uses give their space back, so their reservations must not raise an alarm.
    pub(crate) fn lasting_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.deletion_bytes())
    }

    /// The space that admitted deletions have reserved.
    pub(crate) fn deletion_bytes(&self) -> u64 {
        self.accounts().deletion_bytes
    }

    fn unreserved_bytes(&self, accounts: &SpaceAccounts) -> u64 {
        self.bytes
            .saturating_sub(accounts.deletion_bytes + accounts.work_bytes)
    }

    fn accounts(&self) -> SpaceAccounts {
        *self.reserve.accounts.lock()
    }
}

impl Drop for DiskReservation {
    fn drop(&mut self) {
        *self.purpose.account(&mut self.reserve.accounts.lock()) -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    impl DiskBudget {
        pub(crate) fn with_free(bytes: u64) -> DiskBudget {
            let budget = DiskBudget {
                bytes,
                reserve: Arc::default(),
                unasked_bytes: 0,
                ballast_bytes: 0,
            };
            budget.reserve.refill(MIN_FREE_BYTES, 0).unwrap();
            budget
        }
    }

    #[test]
    fn room_is_never_promised_twice() {
        let budget = DiskBudget::with_free(200 * MIB);
        let rewriting = budget.reserve(DiskUse::Rewrite, 136 * MIB).unwrap();
        assert!(budget.reserve(DiskUse::Deletion, 49 * MIB).is_none());
        assert_eq!(budget.room_for(DiskUse::Deletion), 48 * MIB);
        assert_eq!(budget.lasting_bytes(), 200 * MIB);
        assert_eq!(DiskBudget::with_free(MIB).spare_bytes(), MIB);

        drop(rewriting);
        let _deleting = budget.reserve(DiskUse::Deletion, 100 * MIB).unwrap();
        assert_eq!(budget.lasting_bytes(), 100 * MIB);
        assert_eq!(budget.room_for(DiskUse::Rewrite), 50 * MIB);
        assert_eq!(budget.room_for(DiskUse::Optional), 0);
    }

    #[test]
    fn on_a_full_disk_only_a_whole_reserve_is_lent_to_small_files() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Arc::new(SpaceReserve::open(dir.path()).unwrap());
        let room_without_free_space = || {
            let mut budget = DiskBudget::of(dir.path(), &reserve);
            budget.bytes = budget.ballast_bytes;
            budget.for_small_files().room_for(DiskUse::Rewrite)
        };
        reserve.refill(4 * MIB, 0).unwrap();
        // A file system that cannot allocate ahead has no ballast to lend.
        assert_eq!(room_without_free_space(), reserve.ballast_bytes() / 2);

        reserve.accounts.lock().target_bytes = 5 * MIB;
        assert_eq!(room_without_free_space(), 0);
    }

    #[test]
    fn deletions_leave_room_for_a_flush() {
        let budget = DiskBudget::with_free(8 * MIB);
        let small: Vec<_> = (0..28)
            .filter_map(|_| budget.reserve(DiskUse::Deletion, MIB / 2))
            .collect();
        assert_eq!(small.len(), 8);
        assert!(
            DiskBudget::with_free(0)
                .reserve(DiskUse::Rewrite, 0)
                .is_some()
        );
    }
}
