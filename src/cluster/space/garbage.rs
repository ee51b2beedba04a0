//! Runs the collections of the store's garbage and the merges of its small files, with rests that
//! leave the disk to the clients.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::warn;

use super::cleanup::after_earlier_reads;
use super::limit::AnyError;
use crate::limits::tasks;
use crate::metrics;
use crate::state::mvcc::Store;
use crate::state::storage::{Collection, RewriteError};

/// Neither garbage nor small files are urgent.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// After each piece of work, the collector rests this many times as long. On a slow or busy disk
/// it thus slows down by itself.
const REST_PER_WORK: u32 = 4;

/// A failed collection may have moved its values in vain, so it is not repeated soon.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Runs until it is dropped.
pub(crate) async fn collect_garbage(store: Store) {
    loop {
        match collect(&store).await {
            Ok(true) => {}
            Ok(false) => sleep(CHECK_INTERVAL).await,
            Err(error) => {
                warn!(%error, "failed to free the space of deleted values or small files, will retry");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Merges some tables, and runs one collection. Returns false if neither is needed.
async fn collect(store: &Store) -> Result<bool, AnyError> {
    let began = Instant::now();
    let owned = store.clone();
    let begin = move || -> Result<_, RewriteError> {
        let engine = owned.engine();
        let has_merged = engine.merge_small_tables()?;
        Ok((has_merged, Collection::begin(engine)?))
    };
    let (has_merged, collection) = tasks::spawn_blocking(begin).await??;
    if has_merged {
        sleep(began.elapsed() * REST_PER_WORK).await;
    }
    let Some(mut collection) = collection else {
        return Ok(has_merged);
    };

    loop {
        let (store, began) = (store.clone(), Instant::now());
        let moved;
        let step = move || (collection.step(store.engine()), collection);
        (moved, collection) = tasks::spawn_blocking(step).await?;
        let Some(bytes) = moved? else { break };
        metrics::STELE_STORAGE_MOVED_VALUE_BYTES_TOTAL.inc_by(bytes);
        sleep(began.elapsed() * REST_PER_WORK).await;
    }
    let finish = |store: &Store| {
        let began = Instant::now();
        collection.finish(store.engine()).map(|()| began.elapsed())
    };
    sleep(after_earlier_reads(store, finish).await? * REST_PER_WORK).await;
    Ok(true)
}
