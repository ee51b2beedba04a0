//! Reports the members, their applied indexes and their damage to the web console. A browser may
//! not be able to reach the other members, so this member asks them on their peer ports.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Result};

use super::ConsoleService;
use crate::api::rpc::access::{Call, Right};
use crate::api::rpc::timing::request_totals;
use crate::cluster::peers::requests::PeerState;
use crate::proto::console::{HealthRequest, HealthResponse, MemberHealth};
use crate::proto::damage::{DamageRequest, DamageResponse};
use crate::proto::etcdserverpb::Member;

/// A peer that takes longer than this counts as unreachable. Equals the default election timeout.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl ConsoleService {
    pub(crate) async fn health(&self, call: Call<HealthRequest>) -> Result<HealthResponse> {
        self.require(Right::User, &call.caller).await?;
        let published = &self.cluster.published;
        let members = published.members().to_vec();
        let (requests, request_seconds) = request_totals();
        let archive_age = self.archive_age.as_ref().map(|age| *age.borrow());
        Ok(HealthResponse {
            stele_version: env!("CARGO_PKG_VERSION").to_owned(),
            requests,
            request_microseconds: (request_seconds * 1e6) as u64,
            members: join_all(members.into_iter().map(|member| self.probe(member))).await,
            alarms: published.alarms().to_vec(),
            has_archive: archive_age.is_some(),
            archive_age_seconds: archive_age.unwrap_or_default().as_secs() as i64,
        })
    }

    pub(crate) async fn damage(&self, call: Call<DamageRequest>) -> Result<DamageResponse> {
        self.require(Right::User, &call.caller).await?;
        let all = self.cluster.published.members().to_vec();
        let asking = all
            .into_iter()
            .map(|member| async move { self.is_damaged(&member).await.then_some(member.id) });
        let damaged_ids = join_all(asking).await.into_iter().flatten().collect();
        Ok(DamageResponse {
            members: damaged_ids,
        })
    }

    /// Returns false for a peer that does not answer, which [`Self::health`] reports as unreachable.
    async fn is_damaged(&self, member: &Member) -> bool {
        if member.id == self.cluster.header.member_id {
            return self.cluster.consensus.damage().is_some();
        }
        let inquiry = self.cluster.peers.inquiry();
        match timeout(PEER_TIMEOUT, inquiry.peer_state(&member.peer_ur_ls)).await {
            Ok(Ok((_, PeerState::Member(report)))) => report.is_damaged,
            Ok(Ok((_, PeerState::Lost))) => true,
            _ => false,
        }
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
