//! The Maintenance service: status, alarms, hashes, snapshots, defragmentation and leader transfer.
//!
//! The table in `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs`
//! dispatches the calls.

mod downgrade;
pub(crate) mod hashing;
pub(crate) mod snapshot;

use std::sync::Arc;

use tokio::sync::Mutex;
use tonic::Result;

use crate::api::rpc::access::{Authorizer, Call, Right};
use crate::api::rpc::grpc::Streaming;
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::responses::{run_blocking, spawn_thread};
use crate::api::rpc::timing::RequestKind;
use crate::api::rpc::{SERVER_VERSION, STORAGE_VERSION, quota, status};
use crate::cluster::consensus::Consensus;
use crate::cluster::space::StoreLimit;
use crate::metrics;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, StatusRequest, StatusResponse,
};
use crate::state::machine::Published;
use crate::state::mvcc::Store;
use crate::state::storage::RewriteScope;
use hashing::Hashing;
use snapshot::Snapshots;

pub(crate) struct MaintenanceService {
    pub(crate) consensus: Consensus,
    pub(crate) store: Store,
    pub(crate) published: Arc<Published>,
    pub(crate) header: HeaderSource,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) hashing: Hashing,
    pub(crate) snapshots: Snapshots,
    /// Held while a defragmentation runs.
    pub(crate) defragmenting: Arc<Mutex<()>>,
    pub(crate) limit: Arc<StoreLimit>,
}

impl MaintenanceService {
    /// GET goes through the raft log like the other actions, so its result is linearizable.
    pub(crate) async fn alarm(&self, call: Call<AlarmRequest>) -> Result<AlarmResponse> {
        let Call { caller, message } = call;
        let is_get = message.action == AlarmAction::Get as i32;
        let right = if is_get { Right::User } else { Right::Root };
        self.authorizer.require(right, &caller).await?;
        let kind = RequestKind::Alarm;
        let mut reply = self.authorizer.propose(&caller, kind, message).await?;
        if message.action == AlarmAction::Activate as i32 {
            self.limit.leave_to_operator(&reply.alarms).await;
        }
        self.header.fill(&mut reply.header);
        Ok(reply)
    }

    pub(crate) async fn status(&self, _: Call<StatusRequest>) -> Result<StatusResponse> {
        let store = self.store.clone();
        let measure = move || Ok((store.total_bytes(), store.live_bytes()));
        let (total_bytes, live_bytes) = run_blocking(measure).await?;

        let consensus = self.consensus.status();
        let mut errors = errors(consensus.leader, &self.published.alarms());
        let damage = self.consensus.damage();
        errors.extend(damage.map(|finding| format!("stele: this member is damaged: {finding}")));
        if self.consensus.is_quarantined() {
            errors.push(status::QUARANTINED.to_string());
        }
        Ok(StatusResponse {
            header: self.header.current(),
            version: SERVER_VERSION.to_owned(),
            db_size: saturating(total_bytes),
            leader: consensus.leader,
            raft_index: consensus.committed_index,
            raft_term: consensus.term,
            raft_applied_index: consensus.applied_index,
            errors,
            db_size_in_use: saturating(live_bytes),
            is_learner: consensus.is_learner,
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: quota::shown(self.limit.quota_bytes),
            downgrade_info: Some(self.downgrade_info()),
        })
    }

    /// Starts the work in the background and responds at once, without a header (GEN-4).
    pub(crate) async fn defragment(
        &self,
        _: Call<DefragmentRequest>,
    ) -> Result<DefragmentResponse> {
        if let Ok(guard) = self.defragmenting.clone().try_lock_owned() {
            let store = self.store.clone();
            let work = move || {
                defragment(&store);
                drop(guard);
            };
            spawn_thread("stele-defrag", work)?;
        }
        Ok(DefragmentResponse { header: None })
    }

    pub(crate) async fn hash(&self, _: Call<HashRequest>) -> Result<HashResponse> {
        let hash = self.hashing.hash().await?;
        Ok(HashResponse {
            header: self.header.current(),
            hash,
        })
    }

    pub(crate) async fn hash_kv(&self, call: Call<HashKvRequest>) -> Result<HashKvResponse> {
        self.hashing.hash_kv(call.message.revision).await
    }

    pub(crate) async fn snapshot(&self, _: Call<SnapshotRequest>) -> Result<Streaming> {
        self.snapshots.begin().await.map(Streaming::forward)
    }

    /// Must be called on the leader, and the target must be a voter (MNT-27). As in etcd, the
    /// response has no header.
    pub(crate) async fn move_leader(
        &self,
        call: Call<MoveLeaderRequest>,
    ) -> Result<MoveLeaderResponse> {
        let target = call.message.target_id;
        if !self.consensus.status().is_leader {
            return Err(status::NOT_LEADER.into());
        }
        let members = self.published.members();
        if !members
            .iter()
            .any(|each| each.id == target && !each.is_learner)
        {
            return Err(status::BAD_LEADER_TRANSFEREE.into());
        }
        self.consensus.transfer_leadership(target).await?;
        Ok(MoveLeaderResponse { header: None })
    }
}

/// The `errors` field of a Status response (MNT-2).
fn errors(leader: u64, alarms: &[AlarmMember]) -> Vec<String> {
    let mut errors = Vec::new();
    if leader == 0 {
        errors.push(status::NO_LEADER.text.to_owned());
    }
    errors.extend(alarms.iter().map(|alarm| {
        let name = match AlarmType::try_from(alarm.alarm) {
            Ok(kind) => kind.as_str_name().to_owned(),
            Err(_) => alarm.alarm.to_string(),
        };
        format!("memberID:{} alarm:{name}", alarm.member_id)
    }));
    errors
}

fn saturating(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Rewrites the store's files to free the space of obsolete data.
///
/// etcd blocks the member during defragmentation (MNT-17), so callers use long timeouts. Here it is
/// an ordinary RocksDB compaction, and the member keeps serving.
fn defragment(store: &Store) {
    let timer = metrics::DISK_BACKEND_DEFRAG_DURATION_SECONDS.start_timer();
    metrics::DISK_DEFRAG_INFLIGHT.set(1);
    tracing::info!("defragmentation started");
    let outcome = store.rewrite_files(RewriteScope::All);
    metrics::DISK_DEFRAG_INFLIGHT.set(0);
    let seconds = timer.stop_and_record();
    match outcome {
        Ok(()) => tracing::info!(seconds, "defragmentation finished"),
        Err(error) => tracing::warn!(seconds, %error, "defragmentation failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers MNT-2.
    #[test]
    fn errors_name_what_is_wrong() {
        let alarm = |member_id, alarm| AlarmMember { member_id, alarm };
        let alarms = [alarm(5, 2), alarm(6, 1), alarm(7, 9)];
        assert_eq!(
            errors(0, &alarms),
            [
                "etcdserver: no leader",
                "memberID:5 alarm:CORRUPT",
                "memberID:6 alarm:NOSPACE",
                "memberID:7 alarm:9",
            ]
        );
        assert_eq!(errors(1, &[]), Vec::<String>::new());
    }
}
