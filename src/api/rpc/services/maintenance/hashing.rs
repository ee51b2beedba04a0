//! Computes hashes of the store, one at a time.
//!
//! A hash reads the whole store and uses tens of megabytes. Concurrent requests wait for the one
//! permit, so they cannot exhaust memory or the threads that long reads need.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::Result;

use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::responses::{run_blocking, run_with_permit};
use crate::api::rpc::status::log_storage_error;
use crate::cluster::space::hash_in_background;
use crate::metrics;
use crate::proto::etcdserverpb::HashKvResponse;
use crate::state::mvcc::{Changes, HashKv, Store};

/// Serves both clients and peers. All clones share one permit.
#[derive(Clone)]
pub(crate) struct Hashing {
    pub(crate) store: Store,
    pub(crate) header: HeaderSource,
    pub(crate) permits: Arc<Semaphore>,
}

impl Hashing {
    /// The Hash call (MNT-18).
    pub(crate) async fn hash(&self) -> Result<u32> {
        let store = self.store.clone();
        let hash = move || {
            let _timer = metrics::MVCC_HASH_DURATION_SECONDS.start_timer();
            store.hash().map_err(log_storage_error)
        };
        run_with_permit(&self.permits, hash).await
    }

    /// The HashKV call (MNT-19).
    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        self.hash_changes(revision, |changes| changes).await
    }

    /// See [`PeerCalls::hash_of_keys`](crate::cluster::peers::PeerCalls::hash_of_keys).
    pub(crate) async fn hash_of_keys(&self, revision: i64) -> Result<HashKvResponse> {
        self.hash_changes(revision, Changes::without_bump_row).await
    }

    /// Like [`Hashing::hash_of_keys`], with pauses. This takes no permit, or a client's hash would wait
    /// for minutes. A peer asks for one such hash at a time, and the work ends with its call.
    pub(crate) async fn hash_in_background(&self, revision: i64) -> Result<HashKvResponse> {
        let store = self.store.clone();
        let changes = run_blocking(move || store.changes().map_err(log_storage_error)).await?;
        let found = hash_in_background(&self.store, changes, revision).await;
        Ok(self.response(found.map_err(log_storage_error)?))
    }

    async fn hash_changes(
        &self,
        revision: i64,
        select: fn(Changes) -> Changes,
    ) -> Result<HashKvResponse> {
        let store = self.store.clone();
        let hash = move || {
            let _timer = metrics::MVCC_HASH_REV_DURATION_SECONDS.start_timer();
            let changes = store.changes().map_err(log_storage_error)?;
            select(changes).hash_kv(revision).map_err(log_storage_error)
        };
        Ok(self.response(run_with_permit(&self.permits, hash).await?))
    }

    fn response(&self, found: HashKv) -> HashKvResponse {
        HashKvResponse {
            header: self.header.at(found.revision),
            hash: found.hash,
            compact_revision: found.compact_revision,
            hash_revision: found.hash_revision,
        }
    }
}
