//! Serves calls from other members: requests that only the leader can handle, and this member's
//! hash and version. The transport exposes them on the peer port. The background task
//! that promotes learners uses this service too.

use std::sync::Arc;

use tonic::Result;

use super::cluster::ClusterService;
use super::lease::time::LeaseTimes;
use super::maintenance::hashing::Hashing;
use crate::api::rpc::SERVER_VERSION;
use crate::cluster::peers::PeerCalls;
use crate::proto::etcdserverpb::{
    HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member,
};
use crate::proto::peer::VersionResponse;

pub(crate) struct LocalPeerCalls {
    pub(in crate::api::rpc) times: Arc<LeaseTimes>,
    pub(in crate::api::rpc) cluster: Arc<ClusterService>,
    pub(in crate::api::rpc) hashing: Hashing,
}

impl LocalPeerCalls {
    /// Promotes a learner if it has caught up and the quorum is safe. Returns whether it was
    /// promoted. Called by a background task on the leader.
    pub(crate) async fn promote_learner(&self, id: u64) -> bool {
        let promoted = self.cluster.promote_unasked(id).await;
        if let Err(error) = &promoted {
            tracing::debug!(reason = error.text(), "cannot promote the learner yet");
        }
        promoted.is_ok()
    }
}

#[tonic::async_trait]
impl PeerCalls for LocalPeerCalls {
    async fn lease_keep_alive(&self, id: i64) -> Result<i64> {
        Ok(self.times.renew_as_leader(&[id]).await?[0])
    }

    async fn renew_leases(&self, ids: &[i64]) -> Result<Vec<i64>> {
        self.times.renew_as_leader(ids).await
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        self.times.time_to_live_as_leader(request).await
    }

    async fn member_promote(&self, id: u64) -> Result<Vec<Member>> {
        Ok(self.cluster.promote_as_leader(id).await?)
    }

    async fn require_root(&self, token: Option<&[u8]>) -> Result<()> {
        self.cluster.require_root(token).await
    }

    async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        self.hashing.hash_kv(revision).await
    }

    async fn hash_in_background(&self, revision: i64) -> Result<HashKvResponse> {
        self.hashing.hash_in_background(revision).await
    }

    async fn hash_of_keys(&self, revision: i64) -> Result<HashKvResponse> {
        self.hashing.hash_of_keys(revision).await
    }

    fn applied_index(&self) -> u64 {
        self.cluster.consensus.status().applied_index
    }

    fn version(&self) -> VersionResponse {
        let cluster = self.cluster.published.cluster_version();
        VersionResponse {
            server: SERVER_VERSION.to_owned(),
            cluster: cluster.map(|version| version.text()).unwrap_or_default(),
        }
    }

    fn is_downgrading(&self) -> bool {
        self.cluster.published.downgrade().is_some()
    }
}
