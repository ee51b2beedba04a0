//! The disk budget, from which work gets the space that it writes to.
//!
//! A full disk fails a write of the raft log or a flush, and that stops the member. So these two
//! never ask, and **other work reserves the bytes that it may write. It gets them only if the free
//! space, less all reservations, keeps the margin of its [`DiskUse`].** The guard returns the bytes
//! when it is dropped. Until then, the part that is already written counts twice, which is safe.
//!
//! Reservations belong to a volume, so a store, a raft log and an archive that share one see each
//! other's.
//!
//! What the cluster has decided cannot be refused, so it reserves nothing: a snapshot from the
//! leader, the end of a lease, or a deletion that another member has admitted.

mod volume;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use parking_lot::Mutex;
pub(crate) use volume::{free_bytes, used_bytes};

/// Optional files of an unknown size are written only while this much is spare.
pub(super) const SPARE_BYTES: u64 = if cfg!(test) { 1 } else { 512 << 20 };

/// With this much spare, obsolete files may stay for a while, to be deleted slowly or reused.
pub(crate) const ROOMY_BYTES: u64 = 2 << 30;

/// A disk with less free space counts as full. The rest is for the raft log, for deletions, and for
/// the writes that arrive before the member notices.
pub(crate) const MIN_FREE_BYTES: u64 = 64 << 20;

/// A smaller deletion may use the margin, except for [`FLUSH_BYTES`].
pub(crate) const SMALL_DELETION_BYTES: u64 = 1 << 20;

/// No space can be freed without a flush, so its room is never given away.
const FLUSH_BYTES: u64 = 4 << 20;

/// The reserved bytes, by device number and use.
type DiskLedger = BTreeMap<(u64, DiskUse), u64>;

static RESERVED: Mutex<DiskLedger> = Mutex::new(BTreeMap::new());

/// What space is needed for. The more a use helps a full disk, the smaller its margin is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskUse {
    /// The history's record of deleted keys. It leaves room for the raft log only.
    Deletion,
    /// The second copy of files that are rewritten without their garbage.
    Rewrite,
    /// A merge that keeps lists fast on a tight disk.
    Merge,
    /// A peer's store, beside the damaged one.
    Repair,
    /// Work that can wait or be left out.
    Optional,
}

impl DiskUse {
    /// How many of `spare_bytes` this use must leave.
    pub(crate) fn margin_bytes(self, spare_bytes: u64) -> u64 {
        match self {
            DiskUse::Deletion => MIN_FREE_BYTES / 4,
            // On a nearly full disk it may take half, because only a rewrite can make room there.
            DiskUse::Rewrite => MIN_FREE_BYTES.min(spare_bytes / 2),
            DiskUse::Merge => MIN_FREE_BYTES / 2 * 3,
            DiskUse::Repair => MIN_FREE_BYTES * 2,
            DiskUse::Optional => MIN_FREE_BYTES * 4,
        }
    }

    pub(crate) fn fits(self, bytes: u64, spare_bytes: u64) -> bool {
        match self == DiskUse::Deletion && bytes < SMALL_DELETION_BYTES {
            true => bytes <= spare_bytes.saturating_sub(FLUSH_BYTES),
            false => bytes <= self.room_in(spare_bytes),
        }
    }

    pub(crate) fn room_in(self, spare_bytes: u64) -> u64 {
        spare_bytes.saturating_sub(self.margin_bytes(spare_bytes))
    }
}

/// One measurement of a volume. Measure again for each decision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskBudget {
    device: u64,
    free_bytes: u64,
}

/// Holds reserved space until it is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct DiskReservation {
    account: (u64, DiskUse),
    bytes: u64,
}

impl DiskBudget {
    /// For a disk that cannot be measured.
    pub(crate) const UNLIMITED: DiskBudget = DiskBudget {
        device: 0,
        free_bytes: u64::MAX,
    };

    /// Measures the volume of `dir`. `Engine::disk_budget` also counts RocksDB's pending writes.
    pub(crate) fn of(dir: &Path) -> io::Result<DiskBudget> {
        Ok(DiskBudget {
            device: dir.metadata()?.dev(),
            free_bytes: free_bytes(dir)?,
        })
    }

    /// The budget that is left after a write that does not ask.
    pub(super) fn after(mut self, bytes: u64) -> DiskBudget {
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
        self
    }

    pub(crate) fn reserve(self, purpose: DiskUse, bytes: u64) -> Option<DiskReservation> {
        let mut ledger = RESERVED.lock();
        // Like a put, a small deletion waits for no other work unless the disk is full.
        let is_small = purpose == DiskUse::Deletion && bytes < SMALL_DELETION_BYTES;
        let is_exempt = is_small && self.less(&ledger, DiskUse::Deletion) >= MIN_FREE_BYTES;
        if !is_exempt && !purpose.fits(bytes, self.less(&ledger, DiskUse::Optional)) {
            return None;
        }
        let account = (self.device, purpose);
        *ledger.entry(account).or_default() += bytes;
        Some(DiskReservation { account, bytes })
    }

    /// The most that [`DiskBudget::reserve`] would grant now.
    pub(crate) fn room_for(self, purpose: DiskUse) -> u64 {
        purpose.room_in(self.spare_bytes())
    }

    /// The free space that is not reserved.
    pub(crate) fn spare_bytes(self) -> u64 {
        self.less(&RESERVED.lock(), DiskUse::Optional)
    }

    /// The free space after the admitted deletions, which decides whether the disk is full. The
    /// other uses give their space back, so their reservations must not raise an alarm.
    pub(crate) fn lasting_bytes(self) -> u64 {
        self.less(&RESERVED.lock(), DiskUse::Deletion)
    }

    /// The free space less the reservations of all uses up to `last`.
    fn less(self, ledger: &DiskLedger, last: DiskUse) -> u64 {
        let accounts = ledger.range((self.device, DiskUse::Deletion)..=(self.device, last));
        self.after(accounts.map(|(_, bytes)| bytes).sum())
            .free_bytes
    }
}

impl Drop for DiskReservation {
    fn drop(&mut self) {
        *RESERVED.lock().entry(self.account).or_default() -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    impl DiskBudget {
        /// A volume that no other test uses.
        pub(crate) fn with_free(free_bytes: u64) -> DiskBudget {
            let device = rand::random();
            DiskBudget { device, free_bytes }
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
        assert_eq!(budget.room_for(DiskUse::Repair), 0);
    }

    #[test]
    fn a_rewrite_delays_small_deletions_only_on_a_full_disk() {
        let budget = DiskBudget::with_free(1000 * MIB);
        let _rewriting = budget.reserve(DiskUse::Rewrite, 936 * MIB).unwrap();
        let fits = |written_mib: u64, bytes| {
            let budget = budget.after(written_mib * MIB);
            budget.reserve(DiskUse::Deletion, bytes).is_some()
        };
        assert!(fits(300, 100));
        assert!(!fits(300, MIB));
        assert!(!fits(950, 100));
    }

    #[test]
    fn small_deletions_use_the_margin_but_leave_room_for_a_flush() {
        let budget = DiskBudget::with_free(8 * MIB);
        assert!(budget.reserve(DiskUse::Deletion, MIB).is_none());
        let small = (0..28).filter_map(|_| budget.reserve(DiskUse::Deletion, MIB / 2));
        assert_eq!(Vec::from_iter(small).len(), 8);
        assert!(
            DiskBudget::with_free(0)
                .reserve(DiskUse::Rewrite, 0)
                .is_some()
        );
    }
}
