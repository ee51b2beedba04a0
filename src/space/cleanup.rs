//! A cleanup optionally compacts the older half of the history, then rewrites the store's files.
//! The rewrite is needed because RocksDB by itself frees space only as new writes arrive, and a
//! NOSPACE alarm blocks those writes.

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};
use tracing::warn;

use super::disk::Disks;
use super::limit::StoreLimit;
use crate::consensus::ProposeError;
use crate::machine::CommandError;
use crate::machine::command::Origin;
use crate::metrics;
use crate::proto::etcdserverpb::CompactionRequest;
use crate::proto::space::Usage;
use crate::storage::{Engine, StorageError};

/// The polling interval while a cleanup waits for a compaction or for running reads to finish.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The bytes that a stored record needs for its revisions, lease and framing.
const RECORD_OVERHEAD_BYTES: i64 = 64;

#[derive(Debug, Error)]
pub(super) enum CleanupError {
    #[error("compacting: {0}")]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Read(#[from] StorageError),
    #[error("rewriting the store's files needs {needed} bytes, but the disk has {free} free")]
    NoRoom { needed: u64, free: u64 },
    #[error(transparent)]
    Interrupted(#[from] JoinError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the thread that rewrites the files has panicked")]
    Panicked(#[from] oneshot::error::RecvError),
}

/// How much history a cleanup discards.
#[derive(Debug, Clone, Copy)]
pub(super) enum Discard {
    Nothing,
    UpTo(i64),
    OlderHalf { reason: &'static str },
}

pub(super) struct Cleanup {
    pub(super) limit: Arc<StoreLimit>,
    pub(super) engine: Arc<Engine>,
    pub(super) disks: Disks,
}

impl Cleanup {
    /// Runs the cleanup. Returns the compacted revision up to which space was reclaimed.
    pub(super) async fn run(self, discard: Discard) -> Result<i64, CleanupError> {
        let store = &self.limit.store;
        match discard {
            Discard::Nothing => {}
            Discard::UpTo(revision) => self.compact(revision).await?,
            Discard::OlderHalf { reason } => {
                let usage = self.usage().await?;
                self.check_room(usage.keys, usage.bytes).await?;
                // Log before compacting, because an error or a shutdown may interrupt the work.
                warn!(
                    reason,
                    store_bytes = store.total_bytes(),
                    advice = "--stele-compact-when-full=never keeps history and refuses writes",
                    "the store is nearly full: compacting the older half of its history"
                );
                metrics::STELE_SPACE_COMPACTIONS_TOTAL.inc();
                self.halve_history().await?;
            }
        }
        let revision = store.compaction_finished_revision();
        self.rewrite_files().await?;
        let store_bytes = store.total_bytes();
        tracing::info!(revision, store_bytes, "cleaned up after a compaction");
        Ok(revision)
    }

    /// Compacts until half of the history's bytes are gone. We cannot tell in advance how many
    /// bytes a compaction will free, so this repeatedly compacts half of the remaining revisions
    /// and measures again.
    async fn halve_history(&self) -> Result<(), CleanupError> {
        let store = &self.limit.store;
        let (goal_bytes, last) = (self.usage().await?.history_bytes / 2, store.revision());
        while store.compacted_revision() < last && self.usage().await?.history_bytes > goal_bytes {
            let first = store.compacted_revision().max(0);
            self.compact(last - (last - first) / 2).await?;
        }
        Ok(())
    }

    async fn compact(&self, revision: i64) -> Result<(), ProposeError> {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        match self.limit.consensus.propose(Origin::Member, request).await {
            // A client or another member may already have compacted this revision.
            Ok(_) | Err(ProposeError::Rejected(CommandError::Compacted)) => {}
            Err(error) => return Err(error),
        }
        while self.limit.store.compaction_finished_revision() < revision {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn rewrite_files(&self) -> Result<(), CleanupError> {
        // Wait for reads that began before the compacted rows were deleted. Their snapshots keep
        // those rows on disk, so the rewrite would free nothing, and the next cleanup would discard
        // even more history.
        let has_earlier_readers = self.engine.generation().earlier_readers();
        while has_earlier_readers() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let usage = self.usage().await?;
        self.check_room(
            usage.keys + usage.history_versions,
            usage.bytes + usage.history_bytes,
        )
        .await?;
        let (engine, (done, finished)) = (self.engine.clone(), oneshot::channel());
        // Use a plain thread, because the runtime would wait for a blocking task at shutdown.
        std::thread::Builder::new()
            .name("stele-cleanup".into())
            .spawn(move || {
                engine.compact_all();
                done.send(())
            })?;
        Ok(finished.await?)
    }

    /// Fails if the disk has no room for the rewrite. Columns are rewritten one at a time, so room
    /// for one copy of the records is enough. Another 25 % is added for concurrent writes.
    async fn check_room(&self, records: i64, bytes: i64) -> Result<(), CleanupError> {
        let copy_bytes = (bytes + records * RECORD_OVERHEAD_BYTES) as u64;
        let needed = copy_bytes.min(self.engine.total_bytes()) / 4 * 5;
        let disks = self.disks.clone();
        match spawn_blocking(move || disks.measure()).await??.free_bytes {
            free if free <= needed => Err(CleanupError::NoRoom { needed, free }),
            _ => Ok(()),
        }
    }

    async fn usage(&self) -> Result<Usage, CleanupError> {
        let store = self.limit.store.clone();
        Ok(spawn_blocking(move || store.usage(b"")).await??)
    }
}
