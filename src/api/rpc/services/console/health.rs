//! Reports the members and their applied indexes to the web console. A browser may not be able to
//! reach the other members, so this member asks them over the peer connections.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Result};

use super::ConsoleService;
use crate::api::rpc::access::{Call, Right};
use crate::api::rpc::timing::request_totals;
use crate::metrics;
use crate::proto::console::{HealthRequest, HealthResponse, MemberHealth};
use crate::proto::etcdserverpb::Member;

/// A peer that takes longer than this counts as unreachable. Equals the default election timeout.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl ConsoleService {
    pub(crate) async fn health(&self, call: Call<HealthRequest>) -> Result<HealthResponse> {
        self.require(Right::User, &call.caller).await?;
        let published = &self.cluster.published;
        let members = published.members().to_vec();
        let (requests, request_seconds) = request_totals();
        Ok(HealthResponse {
            stele_version: env!("CARGO_PKG_VERSION").to_owned(),
            requests,
            request_microseconds: (request_seconds * 1e6) as u64,
            members: join_all(members.into_iter().map(|member| self.probe(member))).await,
            alarms: published.alarms().to_vec(),
            has_archive: metrics::STELE_ARCHIVE_ENABLED.get() == 1,
            archive_age_seconds: metrics::STELE_ARCHIVE_AGE_SECONDS.get() as i64,
        })
    }

    async fn probe(&self, member: Member) -> MemberHealth {
        let cluster = &self.cluster;
        let (is_reachable, applied_index) = if member.id == cluster.header.member_id {
            (true, cluster.consensus.status().applied_index)
        } else {
            match timeout(PEER_TIMEOUT, cluster.peers.applied_index(member.id)).await {
                Ok(Ok(index)) => (true, index),
                // A peer on an earlier release does not implement this call, but it is reachable.
                Ok(Err(status)) => (status.code() == Code::Unimplemented, 0),
                Err(_) => (false, 0),
            }
        };
        MemberHealth {
            runs_etcd: cluster.peers.etcd_link(member.id).is_some(),
            member: Some(member),
            is_reachable,
            applied_index,
        }
    }
}
