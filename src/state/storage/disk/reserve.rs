//! A member's reserve on one volume: when its ballast is given back, and when it is refilled.
//!
//! Ballast is given back just before a write that would fail without it, because another program
//! may take any free space. That program may be another member, so on a nearly full volume **a flush
//! counts only on its own ballast, and a refill only on space that has been free for a while.** Where
//! an allocation and `statfs` disagree, the allocation is right. All calls block.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

use super::ballast::{Ballast, PIECE_BYTES, allocate};
use super::failure::FailureKind;
use super::recent_space::RecentSpace;
use super::volume::{delete_and_wait, free_bytes, update_free_bytes};

/// A flush writes a table for each of five columns, and a start about as many files. The log and
/// RocksDB's options may take a few more meanwhile.
const FILES_PER_WRITE: u64 = 10;

/// Large values take one more file for this many bytes.
const BYTES_PER_FILE: u64 = 8 << 20;

/// Enough for a start.
const SMALL_TRIAL_BYTES: u64 = 2 << 20;

/// A member that sees no free space tries a piece anyway, and gets it if a peer releases ballast at
/// that moment. A flush therefore releases enough more for two such attempts by each of two peers.
const PEERS_PROBE_BYTES: u64 = 4 * PIECE_BYTES;

/// The time of this process's last flush that lacked space, and the pause after it. A program that has
/// taken the space of one flush may take the next one's too. This outlasts the restart that follows.
static FAILED_FLUSH: Mutex<Option<(Instant, Duration)>> = Mutex::new(None);

/// The pause grows fourfold with each failure.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// A program that deletes pieces may be removing the data directory, as kubeadm does under a running
/// member. A new piece would make that fail, so the refill pauses for longer than a removal takes.
const REMOVAL_TIME: Duration = Duration::from_secs(20);

/// The default has no ballast, and only keeps the accounts.
#[derive(Debug, Default)]
pub(crate) struct SpaceReserve {
    dir: PathBuf,
    ballast: Option<Ballast>,
    pub(super) accounts: Mutex<SpaceAccounts>,
    recent: Mutex<RecentSpace>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct SpaceAccounts {
    /// The size that the ballast should have.
    pub(super) target_bytes: u64,
    /// Reserved for deletions that are admitted, but not applied yet.
    pub(super) deletion_bytes: u64,
    /// Reserved for other work.
    pub(super) work_bytes: u64,
    /// The sum of all [`SpaceClaim`]s.
    claimed_bytes: u64,
    /// Whether a claim has ended since the last refill.
    has_written: bool,
    pub(super) statfs: StatfsCheck,
    was_statfs_too_high: bool,
    is_unsupported: bool,
    /// When a refill last found that another program had deleted pieces.
    pieces_deleted_at: Option<Instant>,
}

/// How the free space that `statfs` reports compares with the last refill.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatfsCheck {
    #[default]
    Agrees,
    /// A piece was refused, as it is without inodes or at a user's quota.
    TooHigh,
    /// A piece was granted, as it is from ext4's blocks for root.
    TooLow,
}

/// Free space that RocksDB is about to use. Until this is dropped, the member leaves it free.
#[derive(Debug)]
#[must_use]
pub(crate) struct SpaceClaim {
    reserve: Arc<SpaceReserve>,
    bytes: u64,
}

impl SpaceReserve {
    pub(crate) fn open(dir: &Path) -> io::Result<SpaceReserve> {
        Ok(SpaceReserve {
            dir: dir.to_owned(),
            ballast: Some(Ballast::open(dir)?),
            accounts: Mutex::default(),
            recent: Mutex::default(),
        })
    }

    pub(crate) fn ballast_bytes(&self) -> u64 {
        self.ballast.as_ref().map_or(0, Ballast::bytes)
    }

    /// The last target, or the ballast from before the start if that is more.
    pub(crate) fn whole_bytes(&self) -> u64 {
        self.ballast_bytes().max(self.accounts.lock().target_bytes)
    }

    /// The ballast that a flush may count on, if it can also be left out.
    pub(crate) fn flush_ballast_bytes(&self) -> u64 {
        match *FAILED_FLUSH.lock() {
            Some((at, pause)) if at.elapsed() < pause => 0,
            _ => self.ballast_bytes(),
        }
    }

    pub(crate) fn record_failed_flush() {
        let mut failed = FAILED_FLUSH.lock();
        let pause = match *failed {
            Some((at, pause)) if at.elapsed() < 2 * MAX_PAUSE => MAX_PAUSE.min(4 * pause),
            _ => MIN_PAUSE,
        };
        *failed = Some((Instant::now(), pause));
    }

    /// The free space in `dir`, which must be on this reserve's volume.
    pub(crate) fn free_bytes_in(&self, dir: &Path) -> u64 {
        match self.statfs_check() {
            StatfsCheck::TooHigh => 0,
            StatfsCheck::Agrees | StatfsCheck::TooLow => free_bytes(dir),
        }
    }

    /// Grows the ballast towards `target_bytes`, but leaves `pending_bytes` and recently freed space
    /// free. A target of 0 deletes it.
    pub(crate) fn refill(&self, target_bytes: u64, pending_bytes: u64) -> io::Result<()> {
        let earlier_target =
            std::mem::replace(&mut self.accounts.lock().target_bytes, target_bytes);
        let Some(ballast) = &self.ballast else {
            return Ok(());
        };
        if ballast.forget_deleted()? > 0 {
            self.accounts.lock().pieces_deleted_at = Some(Instant::now());
        }
        if target_bytes == 0 {
            return self.release(u64::MAX).map(drop);
        }
        let has_written = std::mem::take(&mut self.accounts.lock().has_written);
        if has_written {
            update_free_bytes(&self.dir)?;
        }

        let (reported_bytes, recent_bytes) = self.measure_free_bytes();
        let old_bytes = reported_bytes - recent_bytes;

        let pieces_deleted_at = self.accounts.lock().pieces_deleted_at;
        if pieces_deleted_at.is_some_and(|at| at.elapsed() < REMOVAL_TIME) {
            return Ok(());
        }

        // A start waits for the first refill.
        let is_roomy = old_bytes.saturating_sub(pending_bytes) >= 2 * target_bytes;
        if earlier_target == 0 && is_roomy && self.accounts.lock().claimed_bytes == 0 {
            ballast.grow_in_parallel(target_bytes);
        }
        while ballast.bytes() + PIECE_BYTES <= target_bytes {
            if !self.try_piece(ballast, pending_bytes)? {
                return Ok(());
            }
        }

        // Only an attempt shows whether there is room beyond a whole ballast.
        let is_in_doubt =
            self.statfs_check() != StatfsCheck::Agrees || free_bytes(&self.dir) < PIECE_BYTES;
        if is_in_doubt && self.try_piece(ballast, pending_bytes)? {
            ballast.shrink()?;
        }
        Ok(())
    }

    /// Adds a piece, unless writes need its space or the file system refuses.
    fn try_piece(&self, ballast: &Ballast, pending_bytes: u64) -> io::Result<bool> {
        let accounts = *self.accounts.lock();
        if accounts.is_unsupported || accounts.claimed_bytes > 0 {
            return Ok(false);
        }
        // A peer may give back ballast between two pieces.
        let (reported_bytes, recent_bytes) = self.measure_free_bytes();
        if let Some(left_bytes) = reported_bytes.checked_sub(PIECE_BYTES)
            && left_bytes < pending_bytes.saturating_add(recent_bytes)
        {
            // Root's own release shows as free space, and root can still write beyond it.
            let is_still_too_low =
                accounts.statfs == StatfsCheck::TooLow && left_bytes >= pending_bytes;
            if !is_still_too_low {
                self.set_statfs_check(StatfsCheck::Agrees);
            }
            return Ok(false);
        }

        let is_granted = match ballast.grow() {
            Ok(()) => true,
            Err(error) if FailureKind::of(&error) == FailureKind::Full => false,
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                info!(
                    "the file system cannot allocate space ahead, so other programs can take the disk reserve"
                );
                self.accounts.lock().is_unsupported = true;
                self.set_statfs_check(StatfsCheck::Agrees);
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        if is_granted {
            self.recent.lock().record_taken(PIECE_BYTES);
        }

        // Other writes and deletions go on, so `statfs` must disagree before and after the attempt.
        let later_bytes = free_bytes(&self.dir);
        self.set_statfs_check(match is_granted {
            true if reported_bytes.max(later_bytes) < PIECE_BYTES => StatfsCheck::TooLow,
            false if reported_bytes.min(later_bytes) > 2 * PIECE_BYTES => StatfsCheck::TooHigh,
            _ => StatfsCheck::Agrees,
        });
        Ok(is_granted)
    }

    /// Returns the free space that `statfs` reports, and the part of it that was freed recently.
    fn measure_free_bytes(&self) -> (u64, u64) {
        let mut recent = self.recent.lock();
        let reported_bytes = free_bytes(&self.dir);
        let recent_bytes = recent.record(reported_bytes, Instant::now());
        (reported_bytes, recent_bytes)
    }

    fn set_statfs_check(&self, check: StatfsCheck) {
        let mut accounts = self.accounts.lock();
        accounts.statfs = check;
        accounts.was_statfs_too_high |= check == StatfsCheck::TooHigh;
    }

    fn statfs_check(&self) -> StatfsCheck {
        self.accounts.lock().statfs
    }

    /// Repeats `write` with less and less ballast, until the disk has room for it.
    pub(crate) fn with_room<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let error = match write() {
                Err(error) if FailureKind::of(&error) == FailureKind::Full => error,
                outcome => return outcome,
            };
            if self.statfs_check() == StatfsCheck::TooLow {
                self.set_statfs_check(StatfsCheck::Agrees);
            }
            if !self.release(PIECE_BYTES)? {
                return Err(error);
            }
        }
    }

    /// Gives back enough ballast that a write of `bytes` takes no claimed space.
    pub(crate) fn make_room(&self, bytes: u64) -> io::Result<()> {
        let claimed_bytes = self.accounts.lock().claimed_bytes;
        if claimed_bytes == 0 || self.ballast_bytes() == 0 {
            return Ok(());
        }
        self.release_for(bytes, claimed_bytes)
    }

    /// Makes room for a snapshot, but only if it then fits. Its arrival frees the old store.
    pub(crate) fn claim_if_fitting(self: &Arc<Self>, bytes: u64) -> Option<SpaceClaim> {
        // Opening it takes some space too.
        let bytes = bytes.saturating_add(SMALL_TRIAL_BYTES);
        let ballast_bytes = self.ballast_bytes();
        let fits = ballast_bytes > 0 && bytes < free_bytes(&self.dir).saturating_add(ballast_bytes);
        fits.then(|| self.claim(bytes))
    }

    /// Makes room for a write of RocksDB, which cannot be repeated. The write should be tried even if
    /// the ballast is too small, because `bytes` is an upper bound.
    pub(crate) fn claim(self: &Arc<Self>, bytes: u64) -> SpaceClaim {
        self.claim_beside(bytes, 0)
    }

    /// Like [`SpaceReserve::claim`]. The members of a cluster flush at about the same time, so this
    /// leaves the free space that two others on this volume might need.
    pub(crate) fn claim_for_flush(self: &Arc<Self>, bytes: u64) -> SpaceClaim {
        let bytes = bytes.saturating_add(PEERS_PROBE_BYTES);
        self.claim_beside(bytes, 2 * bytes)
    }

    /// Does not count on `others_bytes` of the free space.
    fn claim_beside(self: &Arc<Self>, bytes: u64, others_bytes: u64) -> SpaceClaim {
        let bytes = bytes.max(1);
        let mut accounts = self.accounts.lock();
        let claimed_before = accounts.claimed_bytes;
        accounts.claimed_bytes += bytes;
        drop(accounts);

        match self.prepare_write(bytes, claimed_before + others_bytes) {
            // The write itself reports a folder that was deleted.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => warn!(%error, bytes, "cannot make room on the disk from the reserve"),
            Ok(()) => {}
        }
        SpaceClaim {
            reserve: self.clone(),
            bytes,
        }
    }

    fn prepare_write(&self, bytes: u64, claimed_bytes: u64) -> io::Result<()> {
        if self.ballast_bytes() == 0 {
            return Ok(());
        }
        update_free_bytes(&self.dir)?;
        self.release_for(bytes, claimed_bytes)?;
        self.try_out(bytes)
    }

    fn release_for(&self, bytes: u64, claimed_bytes: u64) -> io::Result<()> {
        let unclaimed_bytes = free_bytes(&self.dir).saturating_sub(claimed_bytes);
        self.release(bytes.saturating_sub(unclaimed_bytes))
            .map(drop)
    }

    /// Returns whether any ballast was given back.
    fn release(&self, bytes: u64) -> io::Result<bool> {
        let Some(ballast) = self.ballast.as_ref().filter(|_| bytes > 0) else {
            return Ok(false);
        };
        let shrink = || {
            let mut pieces = 0;
            while pieces * PIECE_BYTES < bytes && ballast.shrink()? {
                pieces += 1;
            }
            Ok(pieces)
        };
        Ok(delete_and_wait(&self.dir, shrink)? > 0)
    }

    /// Allocates the files and bytes of a write, and frees them again. More than the ballast is not
    /// tried, because nothing could be done about it.
    fn try_out(&self, bytes: u64) -> io::Result<()> {
        let mut bytes = bytes.min(self.ballast_bytes());
        if bytes == 0 {
            return Ok(());
        }
        let mut files = Vec::new();
        for _ in 0..FILES_PER_WRITE + bytes / BYTES_PER_FILE {
            files.push(self.with_room(|| tempfile::tempfile_in(&self.dir))?);
        }
        // The whole size is costly, and is tried only once the reported free space has proved unusable.
        if !self.accounts.lock().was_statfs_too_high && FAILED_FLUSH.lock().is_none() {
            bytes = bytes.min(SMALL_TRIAL_BYTES);
        }
        self.with_room(|| allocate(&files[0], bytes))?;
        let count = files.len() as u64;
        let close = || {
            drop(files);
            Ok(count)
        };
        delete_and_wait(&self.dir, close).map(drop)
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        let mut accounts = self.reserve.accounts.lock();
        accounts.claimed_bytes -= self.bytes;
        accounts.has_written = true;
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn pieces_that_another_program_deletes_return_only_after_a_pause() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = SpaceReserve::open(dir.path()).unwrap();
        reserve.refill(3 * PIECE_BYTES, 0).unwrap();
        let whole_bytes = reserve.ballast_bytes();

        std::fs::remove_dir_all(dir.path().join(super::super::BALLAST_FOLDER)).unwrap();
        for _ in 0..2 {
            reserve.refill(3 * PIECE_BYTES, 0).unwrap();
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }

        reserve.accounts.lock().pieces_deleted_at = Instant::now().checked_sub(REMOVAL_TIME);
        reserve.refill(3 * PIECE_BYTES, 0).unwrap();
        assert_eq!(reserve.ballast_bytes(), whole_bytes);
    }

    /// Another member on the volume may have given that space back for its flush.
    #[test]
    fn a_refill_leaves_recently_freed_space_alone() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = SpaceReserve::open(dir.path()).unwrap();

        // A rise in the future stays recent, however long this test takes.
        let later = Instant::now() + Duration::from_secs(3600);
        reserve.recent.lock().record(0, later);
        reserve.recent.lock().record(u64::MAX, later);

        // The first refill of a roomy volume has a path of its own.
        reserve.refill(16 * PIECE_BYTES, 0).unwrap();
        assert_eq!(reserve.ballast_bytes(), 0);
    }

    #[test]
    fn ballast_goes_only_for_a_lack_of_space_and_returns_after_the_write() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Arc::new(SpaceReserve::open(dir.path()).unwrap());
        let refill = || reserve.refill(3 * PIECE_BYTES, 0).unwrap();
        refill();
        let pieces = if reserve.accounts.lock().is_unsupported {
            0
        } else {
            3
        };
        for (errno, released) in [
            (Errno::ACCESS, 0),
            (Errno::NOSPC, pieces),
            (Errno::DQUOT, pieces),
        ] {
            let claim = reserve.claim(1);
            let mut attempts = 0;
            let written: io::Result<()> = reserve.with_room(|| {
                attempts += 1;
                Err(errno.into())
            });
            assert_eq!(written.unwrap_err().kind(), errno.kind());
            assert_eq!(attempts, released + 1);
            refill();
            assert_eq!(reserve.ballast_bytes(), (pieces - released) * PIECE_BYTES);
            drop(claim);
            refill();
            assert_eq!(reserve.ballast_bytes(), pieces * PIECE_BYTES);
        }
    }
}
