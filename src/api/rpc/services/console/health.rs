//! Reports the members, their applied indexes and their damage to the web console. A browser may
//! not be able to reach the other members, so this member asks them on their peer ports.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::Result;

use super::ConsoleService;
use crate::api::rpc::access::{Call, Right};
use crate::api::rpc::timing::request_totals;
use crate::cluster::peers::requests::PeerState;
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

    /// `None` for a peer that is unreachable, and 0 for one that runs etcd.
    async fn applied_index(&self, id: u64) -> Option<u64> {
        let cluster = &self.cluster;
        if id == cluster.header.member_id {
            return Some(cluster.consensus.status().applied_index);
        }
        match timeout(PEER_TIMEOUT, cluster.peers.applied_index(id)).await {
            Ok(Ok(index)) => Some(index.unwrap_or(0)),
            _ => None,
        }
    }

    async fn probe(&self, member: Member) -> MemberHealth {
        let (applied_index, is_damaged) =
            tokio::join!(self.applied_index(member.id), self.is_damaged(&member));
        MemberHealth {
            runs_etcd: self.cluster.peers.etcd_link(member.id).is_some(),
            member: Some(member),
            is_reachable: applied_index.is_some(),
            applied_index: applied_index.unwrap_or(0),
            is_damaged,
        }
    }
}
