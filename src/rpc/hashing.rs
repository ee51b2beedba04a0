//! Computes hashes of the store, one at a time.
//!
//! A hash reads the whole store and uses tens of megabytes. Concurrent requests wait for their
//! turn, so they cannot exhaust memory or the threads that long reads need.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::Status;

use super::blocking::in_turn;
use super::header::HeaderSource;
use crate::metrics;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::HashKvResponse;

/// Serves both clients and peers. All clones share one permit.
#[derive(Clone)]
pub(super) struct Hashing {
    store: Store,
    header: HeaderSource,
    turn: Arc<Semaphore>,
}

impl Hashing {
    pub(super) fn new(store: Store, header: HeaderSource) -> Hashing {
        Hashing {
            store,
            header,
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// The Hash call (MNT-18).
    pub(super) async fn hash(&self) -> Result<u32, Status> {
        self.in_turn(|store| {
            let _timer = metrics::MVCC_HASH_DURATION_SECONDS.start_timer();
            Ok(store.hash()?)
        })
        .await
    }

    /// The HashKV call (MNT-19).
    pub(super) async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Status> {
        let found = self
            .in_turn(move |store| {
                let _timer = metrics::MVCC_HASH_REV_DURATION_SECONDS.start_timer();
                Ok(store.hash_kv(revision)?)
            })
            .await?;
        Ok(HashKvResponse {
            header: self.header.header(found.revision),
            hash: found.hash,
            compact_revision: found.compact_revision,
            hash_revision: found.hash_revision,
        })
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let store = self.store.clone();
        in_turn(&self.turn, move || work(&store)).await
    }
}
