//! Deletions on a member that is short of space.
//!
//! A deletion frees nothing until a compaction, and first takes more space, because the history
//! records the deleted values. So a member refuses a deletion that would fill its disk. And if a
//! caller who may compact deletes much during an alarm, the member gives up the history for it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::task::{JoinError, spawn_blocking};

use super::limit::StoreLimit;
use super::rules::{WORTHWHILE_PERCENT, percent};
use crate::mvcc::DeletionSize;
use crate::storage::{MIN_FREE_BYTES, StorageError};

/// A smaller deletion is never refused. It fits into the memtable.
const SMALL_BYTES: u64 = 1 << 20;

/// How often, and how many times, a deletion checks whether a compaction has made room for it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS: usize = 40;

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

impl StoreLimit {
    /// Whether deletions must go through [`StoreLimit::admit_deletion`]. Usually they need not.
    pub fn watches_deletions(&self, has_range: bool) -> bool {
        self.is_nospace() || has_range && !self.has_disk_for(self.store.max_deletion_bytes())
    }

    /// Admits a deletion of these pairs of key and range end, and returns its size.
    pub async fn admit_deletion(
        &self,
        ranges: Vec<(Bytes, Bytes)>,
        deleter: Deleter,
    ) -> Result<DeletionSize, DeletionRefused> {
        let store = self.store.clone();
        let size = spawn_blocking(move || store.deletion_size(&ranges)).await??;
        let fits = || size.written_bytes < SMALL_BYTES || self.has_disk_for(size.written_bytes);
        let would_fit = || {
            let kept_bytes = self.store.engine().live_bytes(self.store.revision());
            let freed_bytes = self.store.total_bytes().saturating_sub(kept_bytes);
            self.has_disk_for(size.written_bytes.saturating_sub(freed_bytes))
        };
        let is_given_up = deleter == Deleter::MayCompact && self.costs_history(size.bytes);
        if !fits() && is_given_up && would_fit() {
            // The history is lost after this deletion anyway. Dropping it first makes the room.
            self.give_up_history(self.store.revision());
            for _ in (0..POLLS).take_while(|_| !fits()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        fits()
            .then_some(size)
            .ok_or(DeletionRefused::NoRoom(size.written_bytes))
    }

    /// Counts an admitted deletion, which has removed `keys` keys at `revision`.
    pub fn deleted(&self, size: DeletionSize, deleter: Deleter, keys: u64, revision: i64) {
        if deleter == Deleter::MayNotCompact || keys == 0 {
            return;
        }
        let bytes = size.bytes / size.keys.max(1) * keys.min(size.keys);
        if self.costs_history(self.deleted_bytes.fetch_add(bytes, Relaxed) + bytes) {
            self.deleted_bytes.store(0, Relaxed);
            // A compaction keeps the events of its own revision, so one more must follow.
            self.give_up_history(revision + 1);
        }
    }

    fn costs_history(&self, deleted_bytes: u64) -> bool {
        let is_enough = |quota| deleted_bytes >= percent(quota, WORTHWHILE_PERCENT);
        self.may_discard.load(Relaxed)
            && self.is_nospace()
            && self.quota_bytes.is_some_and(is_enough)
    }

    fn give_up_history(&self, revision: i64) {
        self.given_up_revision.fetch_max(revision, Relaxed);
        self.changed.notify_one();
    }

    /// Leaves some space for the raft log.
    fn has_disk_for(&self, bytes: u64) -> bool {
        bytes + MIN_FREE_BYTES / 4 < self.free_bytes.load(Relaxed)
    }
}
