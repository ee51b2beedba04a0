//! The two ways to make room: compacting history, and rewriting the store's files. Without a
//! rewrite, space is freed only slowly, and only on a disk with room to spare.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::{info, warn};

use super::limit::{AnyError, StoreLimit};
use crate::cluster::consensus::ProposeError;
use crate::limits::tasks;
use crate::metrics;
use crate::proto::etcdserverpb::CompactionRequest;
use crate::state::machine::CommandError;
use crate::state::machine::command::Origin;
use crate::state::mvcc::Store;
use crate::state::storage::workers;
use crate::state::storage::{DiskUse, RewriteError, RewriteScope};

/// The polling interval while a cleanup waits for a compaction to finish.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A client decides how long its read takes, so this wait must cost an idle member little.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(100);

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A snapshot of 20 GB takes a few minutes, so a longer read has probably stalled.
const LONG_READ: Duration = Duration::from_secs(600);

/// Drops the older half of the history. Returns the compacted revision, or `None` after a failure.
pub(super) async fn discard(limit: Arc<StoreLimit>) -> Option<i64> {
    if let Err(error) = try_discard(&limit).await {
        warn!(%error, "failed to compact the history, will retry");
        tokio::time::sleep(RETRY_PAUSE).await;
        return None;
    }
    Some(limit.store.compacted_revision())
}

async fn try_discard(limit: &StoreLimit) -> Result<(), AnyError> {
    let store = &limit.store;
    let advice = "--stele-compact-when-full=never keeps the history";
    metrics::STELE_SPACE_COMPACTIONS_TOTAL.inc();
    // Log before compacting, because an error or a shutdown may interrupt the work.
    warn!(advice, "the store is nearly full: halving its history");
    // We cannot tell in advance how many bytes a compaction will free. So compact half of the
    // remaining revisions, and measure again.
    let history_bytes = async || limit.measure_exactly().await.map(|(_, history)| history);
    let (goal_bytes, last) = (history_bytes().await? / 2, store.revision());
    while store.compacted_revision() < last && history_bytes().await? > goal_bytes {
        let first = store.compacted_revision().max(0);
        let revision = last - (last - first) / 2;
        compact(limit, revision).await?;
        while store.compaction_finished_revision() < revision {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn compact(limit: &StoreLimit, revision: i64) -> Result<(), AnyError> {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    match limit.consensus.propose(Origin::Member, request).await {
        // A client or another member may already have compacted this revision.
        Ok(_) | Err(ProposeError::Rejected(CommandError::Compacted)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the compacted revision up to which space was freed, or `None` after a failure.
pub(super) async fn rewrite(limit: Arc<StoreLimit>) -> Option<i64> {
    let store = &limit.store;
    let revision = store.compaction_finished_revision();
    let rewrite = |store: &Store| {
        store.rewrite_files(RewriteScope::Garbage)?;
        Ok(store.total_bytes())
    };
    let error = match after_earlier_reads(store, rewrite).await {
        Ok(store_bytes) => {
            info!(revision, store_bytes, "cleaned up after a compaction");
            return Some(revision);
        }
        Err(error) => error,
    };
    warn!(%error, "failed to make room in the store");
    // Another attempt makes sense only with more room, or with less to rewrite.
    let room_bytes = async || limit.disk_budget().await.room_for(DiskUse::Rewrite);
    let mut enough_bytes = (room_bytes().await / 4).saturating_mul(5);
    if let Some(RewriteError::NoRoom { needed_bytes, .. }) = error.downcast_ref() {
        enough_bytes = enough_bytes.min(*needed_bytes);
    }
    while store.compaction_finished_revision() == revision {
        tokio::time::sleep(RETRY_PAUSE).await;
        if room_bytes().await > enough_bytes {
            break;
        }
    }
    None
}

/// Runs a rewrite when all reads that are running now have ended. Their snapshots keep deleted rows
/// on disk, so an earlier rewrite would free nothing.
pub(super) async fn after_earlier_reads<T: Send + 'static>(
    store: &Store,
    rewrite: impl FnOnce(&Store) -> Result<T, RewriteError> + Send + 'static,
) -> Result<T, AnyError> {
    let mut ended = std::pin::pin!(earlier_reads(store));
    while tokio::time::timeout(LONG_READ, &mut ended).await.is_err() {
        warn!(
            "the space of deleted data cannot be freed until a long read ends; look for a client \
             that has stopped reading a snapshot or a large list"
        );
    }
    let (store, (done, finished)) = (store.clone(), oneshot::channel());
    workers::spawn("stele-cleanup", move || done.send(rewrite(&store)))?;
    Ok(finished.await??)
}

/// Waits until all reads that are running now have ended.
async fn earlier_reads(store: &Store) {
    let has_earlier_readers = Arc::new(store.engine().generation().earlier_readers());
    loop {
        let ask = has_earlier_readers.clone();
        // The task fails only at shutdown.
        if !tasks::spawn_blocking(move || ask()).await.unwrap_or(false) {
            return;
        }
        tokio::time::sleep(READ_POLL_INTERVAL).await;
    }
}
