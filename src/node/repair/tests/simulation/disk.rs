//! A disk with one data directory: its ids, its writes, its defects and its space.
//!
//! Each entry of the log takes one MiB, so the difference of two indexes is also a size.

use crate::state::machine::members::Identity;
use crate::state::storage::{DamageMark, FailureKind};

/// Room for the largest store twice, as a fetch needs.
const CAPACITY_MIB: u64 = 600;
/// The reserve holds a whole flush. Tiny volumes, whose reserve is smaller, are not simulated.
pub(super) const RESERVE_MIB: u64 = 64;
pub(super) const SEGMENT_MIB: u64 = 8;
pub(super) const FLUSH_MIB: u64 = 32;

#[derive(Default)]
pub(super) struct Disk {
    /// `None` while the directory is empty.
    pub(super) owner: Option<Identity>,
    /// The directory has its cluster's acknowledged writes up to this index.
    pub(super) last: u64,
    pub(super) flushed: u64,
    pub(super) trimmed: u64,
    pub(super) store_mib: u64,
    pub(super) ballast_mib: u64,
    /// The files of another program.
    pub(super) foreign_mib: u64,
    /// The latest defects, which may have ended.
    pub(super) store_defect: Option<Defect>,
    pub(super) log_defect: Option<Defect>,
    pub(super) mark: DamageMark,
}

#[derive(Clone, Copy)]
pub(super) struct Defect {
    pub(super) kind: FailureKind,
    pub(super) since: u64,
    pub(super) until: u64,
}

/// How a read of a file with this defect fails.
pub(super) fn read_failure(defect: Option<Defect>, now: u64) -> Option<FailureKind> {
    let defect = defect?;
    (now < defect.until).then_some(defect.kind)
}

impl Disk {
    pub(super) fn memtable_mib(&self) -> u64 {
        self.last - self.flushed
    }

    /// The space that the other program leaves to the member.
    pub(super) fn share_mib(&self) -> u64 {
        CAPACITY_MIB - self.foreign_mib
    }

    /// The free space and the ballast.
    pub(super) fn usable_mib(&self) -> u64 {
        self.share_mib() - self.store_mib - (self.last - self.trimmed)
    }

    /// The usable space after the pending writes.
    pub(super) fn left_mib(&self) -> u64 {
        self.usable_mib().saturating_sub(self.memtable_mib())
    }

    /// Writes take from the ballast, and free space refills it.
    pub(super) fn refill(&mut self) {
        let affordable_mib = self.left_mib().min(RESERVE_MIB);
        self.ballast_mib = self.ballast_mib.clamp(affordable_mib, self.usable_mib());
    }

    /// The other program takes the free space, except for `spared_mib`.
    pub(super) fn fill(&mut self, spared_mib: u64) {
        self.foreign_mib += self
            .usable_mib()
            .saturating_sub(self.ballast_mib + spared_mib);
    }

    pub(super) fn fits_flush(&self) -> bool {
        self.left_mib() > 1
    }

    /// Overwritten values are dropped at once, so the store is never larger than the keys.
    pub(super) fn flush(&mut self, keys_mib: u64) {
        assert!(self.fits_flush(), "a flush without room stops the member");
        self.store_mib = keys_mib.min(self.store_mib + self.memtable_mib());
        self.flushed = self.last;
    }

    /// Deletes the whole segments up to `index`.
    pub(super) fn trim(&mut self, index: u64) {
        assert!(index <= self.flushed, "a trim drops unflushed writes");
        self.trimmed = self.trimmed.max(index - index % SEGMENT_MIB);
    }

    pub(super) fn replace_store(&mut self) {
        self.store_defect = None;
        self.mark = DamageMark::default();
    }

    /// Creates a member. The data that it sets aside keeps its space, like another program's.
    pub(super) fn create(&mut self, owner: Identity) {
        *self = Disk {
            owner: Some(owner),
            foreign_mib: CAPACITY_MIB - self.usable_mib(),
            ballast_mib: self.ballast_mib,
            ..Disk::default()
        };
    }
}
