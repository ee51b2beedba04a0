//! Runs the collections of the store's garbage and the merges of its small files, with rests that
//! leave the disk to the clients.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::warn;

use super::cleanup::after_earlier_reads;
use super::limit::AnyError;
use crate::limits::shared_timer::next_round;
use crate::limits::tasks;
use crate::metrics;
use crate::state::mvcc::Store;
use crate::state::storage::Collection;

/// Neither garbage nor small files are urgent.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// After each piece of work, the collector rests this many times as long. On a slow or busy disk
/// it thus slows down by itself.
const REST_PER_WORK: u32 = 4;

/// A failed collection may have moved its values in vain, so it is not repeated soon.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Runs until it is dropped. A collection can wait long for a read, so the tables do not wait for it.
pub(crate) async fn collect_garbage(store: Store) {
    tokio::join!(repeat(|| collect(&store)), repeat(|| merge_tables(&store)));
}

/// `work` returns false if it has found nothing to do.
async fn repeat<F: Future<Output = Result<bool, AnyError>>>(work: impl Fn() -> F) {
    loop {
        match work().await {
            Ok(true) => {}
            Ok(false) => next_round(CHECK_INTERVAL).await,
            Err(error) => {
                warn!(%error, "failed to free the space of deleted values or small files, will retry");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn merge_tables(store: &Store) -> Result<bool, AnyError> {
    let store = store.clone();
    let began = Instant::now();
    let has_merged = tasks::spawn_blocking(move || store.engine().merge_small_tables()).await??;
    if has_merged {
        sleep(began.elapsed() * REST_PER_WORK).await;
    }
    Ok(has_merged)
}

/// Runs one collection. Returns false if none is needed.
async fn collect(store: &Store) -> Result<bool, AnyError> {
    let begin = {
        let store = store.clone();
        move || Collection::begin(store.engine())
    };
    let Some(mut collection) = tasks::spawn_blocking(begin).await?? else {
        return Ok(false);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::tests::fixture::{open_engine, until};
    use crate::state::storage::{Batch, Column, keys};

    #[tokio::test]
    async fn the_tables_of_many_small_flushes_are_merged() {
        const FLUSHES: usize = 30;
        let dir = tempfile::tempdir().unwrap();
        let engine = open_engine(dir.path());
        let (store, _writer) = Store::open(engine.clone()).unwrap();
        // RocksDB never merges these tables, because their keys ascend.
        for revision in 1..=FLUSHES {
            let mut batch = Batch::new();
            batch.put(Column::Log, &keys::log(revision as i64, 0), b"row");
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        let count_files = || engine.files().unwrap().len();
        assert!(count_files() >= FLUSHES);

        tokio::spawn(collect_garbage(store));
        until("a merge", || count_files() < FLUSHES).await;
    }
}
