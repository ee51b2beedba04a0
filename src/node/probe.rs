//! The HTTP endpoints' view of the node: health, alarms, and gauges that are updated per scrape.

use std::sync::Arc;

use bytes::Bytes;

use crate::api::rpc::status;
use crate::api::web;
use crate::api::web::BoxFuture;
use crate::cluster::consensus::{Consensus, ProposeError, ServingState};
use crate::limits::tasks;
use crate::metrics;
use crate::proto::etcdserverpb::{AlarmMember, AlarmType, Member, RangeRequest};
use crate::state::machine::Published;
use crate::state::mvcc::{ReadError, Store};
use crate::state::storage::if_cached;

pub(super) struct Probe {
    pub(super) consensus: Consensus,
    pub(super) store: Store,
    pub(super) published: Arc<Published>,
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
}

impl web::MemberProbe for Probe {
    fn status(&self) -> web::MemberStatus {
        let status = self.consensus.status();
        web::MemberStatus {
            member_id: self.member_id,
            leader: status.leader,
            term: status.term,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            is_learner: status.is_learner,
        }
    }

    fn alarms(&self) -> Vec<AlarmType> {
        let alarms = self.published.alarms();
        alarms.iter().map(AlarmMember::alarm).collect()
    }

    fn read_local(&self) -> Result<(), String> {
        read_any_key(&self.store)
    }

    fn read_linearizable(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            if self.consensus.is_quarantined() {
                return Err(status::QUARANTINED.to_string());
            }
            let passed = tokio::select! {
                biased;
                // etcd gives this error too, but only after the request timeout.
                () = self.consensus.wait_for_serving_state(ServingState::is_unready) => Err(ProposeError::Timeout),
                passed = self.consensus.read_barrier() => passed,
            };
            passed.map_err(status::text)?;
            if let Some(outcome) = if_cached(|| self.read_local()) {
                return outcome;
            }

            let store = self.store.clone();
            let read = tasks::spawn_blocking(move || read_any_key(&store));
            read.await.map_err(|error| error.to_string())?
        })
    }

    fn is_auth_enabled(&self) -> bool {
        self.published.permissions().is_enabled()
    }

    fn members(&self) -> (u64, Vec<Member>) {
        (self.cluster_id, self.published.members().to_vec())
    }

    fn cluster_version(&self) -> Option<String> {
        let version = self.published.cluster_version();
        version.map(|version| version.text())
    }

    fn refresh_metrics(&self) {
        let gauge = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        metrics::MVCC_DB_TOTAL_SIZE_IN_BYTES.set(gauge(self.store.total_bytes()));
        metrics::MVCC_DB_TOTAL_SIZE_IN_USE_IN_BYTES.set(gauge(self.store.live_bytes()));
        let figures = self.store.engine_figures();
        metrics::MVCC_DB_OPEN_READ_TRANSACTIONS.set(gauge(figures.snapshots));
        metrics::STELE_STORAGE_TABLE_BYTES.set(gauge(figures.table_bytes));
        metrics::STELE_STORAGE_VALUE_BYTES.set(gauge(figures.value_bytes));
        metrics::STELE_STORAGE_MEMTABLE_BYTES.set(gauge(figures.memtable_bytes));
        metrics::STELE_STORAGE_COMPACTION_BACKLOG_BYTES
            .set(gauge(figures.compaction_backlog_bytes));
        metrics::STELE_STORAGE_RUNNING_COMPACTIONS.set(gauge(figures.running_compactions));
        metrics::STELE_STORAGE_RUNNING_FLUSHES.set(gauge(figures.running_flushes));
        metrics::STELE_STORAGE_WRITES_STOPPED.set(gauge(figures.stopped_writes));
        metrics::STELE_STORAGE_BACKGROUND_ERRORS.set(gauge(figures.background_errors));
        metrics::DEBUGGING_AUTH_REVISION.set(gauge(self.published.permissions().revision()));
        metrics::DEBUGGING_MVCC_KEYS_TOTAL.set(self.store.keys_total());
        metrics::DEBUGGING_MVCC_CURRENT_REVISION.set(self.store.revision());
        metrics::DEBUGGING_MVCC_COMPACT_REVISION.set(self.store.compacted_revision());
        super::size_metrics::refresh(&self.store);
    }
}

/// Looks up one key, as etcd does. It need not exist.
fn read_any_key(store: &Store) -> Result<(), String> {
    let any_key = RangeRequest {
        key: Bytes::from_static(&[0]),
        keys_only: true,
        ..RangeRequest::default()
    };
    match store.range(&any_key) {
        // The check `data_corruption` reports this. A restart by the liveness probe would not help.
        Err(ReadError::Storage(error)) if error.is_damage() => Ok(()),
        outcome => outcome.map(drop).map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::*;
    use crate::api::web::MemberProbe as _;
    use crate::node::Node;
    use crate::node::tests::config;

    #[test]
    fn a_health_check_of_cached_data_needs_no_thread_of_the_pool() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let node = runtime.block_on(Node::start(config(dir.path(), "")));
        let node = node.unwrap();
        let probe = Probe {
            consensus: node.consensus.clone(),
            store: node.store.clone(),
            published: node.published.clone(),
            cluster_id: 0,
            member_id: node.member_id,
        };
        // After this flush, no other one empties the caches.
        node.engine.flush().unwrap();
        while if_cached(|| probe.read_local()).is_none() {
            probe.read_local().unwrap();
        }

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let busy = builder
            .max_blocking_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (end, has_ended) = sync_channel::<()>(1);
        busy.spawn_blocking(move || has_ended.recv());
        let checked = busy.block_on(async {
            // A generous timeout that only keeps the test from hanging.
            tokio::time::timeout(Duration::from_secs(60), probe.read_linearizable()).await
        });
        assert_eq!(checked, Ok(Ok(())));

        drop(end);
        drop(probe);
        runtime.block_on(node.stop());
    }
}
