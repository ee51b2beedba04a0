//! Asks a cluster for its newest write, which `archive verify` then looks for.

use super::error::CallError;
use super::{ClientOptions, Link};
use crate::cli::failure::Failure;
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{HashKvRequest, MemberListRequest, StatusRequest};

/// Only a compaction between two calls needs another attempt.
const ATTEMPTS: usize = 5;

pub(in crate::cli) struct NewestWrite {
    pub(in crate::cli) cluster_id: u64,
    /// An entry after which the store has this hash at this revision.
    pub(in crate::cli) index: u64,
    pub(in crate::cli) revision: i64,
    /// With the compacted revision, on which it depends.
    pub(in crate::cli) hash: (u32, i64),
}

impl ClientOptions {
    pub(in crate::cli) async fn newest_write(&self) -> Result<NewestWrite, Failure> {
        Ok(self.within_timeout(async |link, _| ask(link).await).await?)
    }
}

async fn ask(link: Link) -> Result<NewestWrite, CallError> {
    let (mut cluster, mut member) = (
        ClusterClient::new(link.clone()),
        MaintenanceClient::new(link),
    );
    // A linearizable call returns once the member counts every acknowledged write as applied.
    let barrier = MemberListRequest { linearizable: true };
    cluster.member_list(barrier).await?;
    let mut before = member.hash_kv(HashKvRequest::default()).await?.into_inner();
    for _ in 0..ATTEMPTS {
        cluster.member_list(barrier).await?;
        let status = member.status(StatusRequest {}).await?.into_inner();
        let after = member.hash_kv(HashKvRequest::default()).await?.into_inner();
        if before.compact_revision == after.compact_revision {
            return Ok(NewestWrite {
                cluster_id: status.header.unwrap_or_default().cluster_id,
                index: status.raft_applied_index,
                revision: before.hash_revision,
                hash: (before.hash, before.compact_revision),
            });
        }
        before = after;
    }
    Err(CallError::other(
        "the cluster compacts too often to compare its hash",
    ))
}
