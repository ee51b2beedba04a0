//! Deletions on a member that is short of space.
//!
//! A deletion frees nothing until a compaction, and first takes more space, because the history
//! records the deleted values. So a member refuses a deletion that would fill its disk. If root
//! (or anybody, without auth) deletes much during an alarm, the member also compacts the history.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::task::{JoinError, spawn_blocking};

use super::limit::StoreLimit;
use super::rules::{WORTHWHILE_PERCENT, percent};
use crate::state::mvcc::DeletionSize;
use crate::state::storage::{MIN_FREE_BYTES, StorageError};

/// A smaller deletion is never refused. It fits into the memtable.
const SMALL_BYTES: u64 = 1 << 20;

/// How often, and how many times, a deletion checks whether it has room, or has been applied.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS: u32 = 40;

/// A deletion must leave this much for the raft log.
const LOG_BYTES: u64 = MIN_FREE_BYTES / 4;

/// Pairs of key and range end.
type Ranges = Arc<[(Bytes, Bytes)]>;

/// Who deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleter {
    MayNotCompact,
    /// A transaction, whose deletions may not happen.
    MayCompactInTxn,
    MayCompact,
}

#[derive(Debug, Error)]
pub enum DeletionRefused {
    #[error(
        "recording this deletion takes about {0} bytes, which the member's disk does not have; \
         compact first, and then delete fewer keys at a time"
    )]
    NoRoom(u64),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Stopped(#[from] JoinError),
}

/// An admitted deletion, which holds its disk space. Drop it when the call ends. The deletion is
/// then counted in the background, because a large one often outlasts its caller.
pub struct Deleting {
    limit: Arc<StoreLimit>,
    ranges: Ranges,
    size: DeletionSize,
    counts: bool,
}

impl StoreLimit {
    /// Whether deletions must go through [`StoreLimit::admit_deletion`]. Usually they need not.
    pub fn watches_deletions(&self, has_range: bool) -> bool {
        let may_not_fit = || self.store.max_deletion_bytes() + LOG_BYTES > self.disk_free_bytes();
        self.is_nospace() || has_range && may_not_fit()
    }

    pub async fn admit_deletion(
        self: &Arc<Self>,
        ranges: Ranges,
        deleter: Deleter,
    ) -> Result<Deleting, DeletionRefused> {
        let (size, engine) = (self.measure(&ranges).await?, self.store.engine());
        let spare_bytes = || engine.spare_bytes().unwrap_or(u64::MAX);
        let missing_bytes = (size.written_bytes + LOG_BYTES).saturating_sub(spare_bytes());
        let fits = missing_bytes == 0 || size.written_bytes < SMALL_BYTES;
        // The history is lost after such a deletion anyway, so dropping it first may make the room.
        // The file with the latest revision stays.
        let counts = deleter != Deleter::MayNotCompact && self.is_nospace();
        let gives_up = counts && deleter == Deleter::MayCompact && self.costs_history(size.bytes);
        let kept_bytes = || engine.live_bytes(self.store.revision()) + MIN_FREE_BYTES;
        if !(fits || gives_up && kept_bytes() + missing_bytes < engine.total_bytes()) {
            return Err(DeletionRefused::NoRoom(size.written_bytes));
        }
        engine.promised_bytes.fetch_add(size.written_bytes, Relaxed);
        let (limit, live_bytes) = (self.clone(), self.store.key_value_bytes());
        self.peak_live_bytes.fetch_max(live_bytes, Relaxed);
        let deleting = Deleting {
            limit,
            ranges,
            size,
            counts,
        };
        if fits {
            return Ok(deleting);
        }
        self.give_up_history(self.store.revision());
        for _ in 0..POLLS {
            tokio::time::sleep(POLL_INTERVAL).await;
            if spare_bytes() >= LOG_BYTES {
                return Ok(deleting);
            }
        }
        Err(DeletionRefused::NoRoom(size.written_bytes))
    }

    async fn measure(&self, ranges: &Ranges) -> Result<DeletionSize, DeletionRefused> {
        let (store, ranges) = (self.store.clone(), ranges.clone());
        Ok(spawn_blocking(move || store.deletion_size(&ranges)).await??)
    }

    fn costs_history(&self, deleted_bytes: u64) -> bool {
        let is_enough = |quota| deleted_bytes >= percent(quota, WORTHWHILE_PERCENT);
        self.may_discard.load(Relaxed) && self.quota_bytes.is_some_and(is_enough)
    }

    pub(super) fn forget_deletions(&self) {
        self.deleted_bytes.store(0, Relaxed);
        (self.peak_live_bytes).store(self.store.key_value_bytes(), Relaxed);
    }

    fn give_up_history(&self, revision: i64) {
        self.given_up_revision.fetch_max(revision, Relaxed);
        self.changed.notify_one();
    }
}

impl Drop for Deleting {
    fn drop(&mut self) {
        let (limit, ranges) = (self.limit.clone(), self.ranges.clone());
        let (size, counts) = (self.size, self.counts);
        tokio::spawn(async move {
            for tries in 0..POLLS {
                if size.keys == 0 || limit.catch_up().await {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL * tries).await;
            }
            let (engine, revision) = (limit.store.engine(), limit.store.revision());
            engine.promised_bytes.fetch_sub(size.written_bytes, Relaxed);
            // The keeper logs a failure to measure the store.
            if counts && let Ok(left) = limit.measure(&ranges).await {
                let bytes = size.bytes.saturating_sub(left.bytes);
                let total_bytes = limit.deleted_bytes.fetch_add(bytes, Relaxed) + bytes;
                // Deletions that overlap count the same keys, but the store loses them only once.
                let peak_bytes = limit.peak_live_bytes.load(Relaxed);
                let lost_bytes = peak_bytes.saturating_sub(limit.store.key_value_bytes());
                if bytes > 0 && limit.costs_history(total_bytes.min(lost_bytes)) {
                    limit.forget_deletions();
                    // A compaction keeps the events of its own revision, so one more must follow.
                    limit.give_up_history(revision + 1);
                }
            }
        });
    }
}
