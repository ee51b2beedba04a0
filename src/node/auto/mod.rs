//! `--initial-cluster-state auto`: a member without usable data creates or joins a cluster by itself.
//!
//! Two rules keep this safe: such a member never gets an old id, and no cluster is created while a
//! peer is unreachable. Only the member with the lowest URL, the *founder*, creates a cluster, and it
//! is the only member at first. So this needs no agreement, and the others join like any replacement.
//!
//! `opening` decides when to create or join. This file gets the new ids, `admitting` is the cluster's
//! side of a join, and `settling` makes the new member a voter.

pub(super) mod admitting;
pub(super) mod settling;

use tokio::sync::watch;
use tracing::info;

use super::StartError;
use super::discovery::first_start;
use super::opening::creation::NewMember;
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::requests::{
    JoinRequest, MemberInfo, MemberReport, PeerRequest, PeerState,
};
use crate::config::{Config, FirstStart};
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::FORMAT_VERSION;

/// The only member of a new cluster.
pub(super) fn founder(own: &MemberInfo) -> NewMember {
    let own = with_voter_id(own);
    NewMember {
        start: Start::NewCluster,
        identity: Identity {
            cluster_id: rand::random_range(1..=u64::MAX),
            member_id: own.id,
        },
        members: vec![own.into()],
    }
}

/// Asks one `serving` member after the other to add this one. That member calls back, and must find
/// the new id in `reply`. The error has each member's reason for refusing.
pub(super) async fn join(
    config: &Config,
    own: &MemberInfo,
    inquiry: &PeerInquiry,
    reply: &watch::Sender<Option<PeerState>>,
    serving: &[(String, MemberReport)],
) -> Result<NewMember, Vec<String>> {
    let mut refusals = Vec::new();
    for (url, report) in serving {
        let request = join_request(config, own, report);
        let id = request.member.id;
        reply.send_replace(Some(PeerState::Joining { id }));
        match inquiry
            .ask_json::<Vec<MemberInfo>>(url, &PeerRequest::Join(request))
            .await
        {
            Ok(members) => {
                info!(through = url, "joined the cluster as a learner");
                return Ok(NewMember {
                    start: Start::Joining,
                    identity: Identity {
                        cluster_id: report.cluster_id,
                        member_id: id,
                    },
                    members: members.into_iter().map(Into::into).collect(),
                });
            }
            Err(reason) => refusals.push(reason),
        }
    }
    reply.send_replace(None);
    Err(refusals)
}

fn join_request(config: &Config, own: &MemberInfo, cluster: &MemberReport) -> JoinRequest {
    let mut own = with_voter_id(own);
    let former = cluster
        .members
        .iter()
        .find(|member| member.shares_url(&own.urls));
    if former.is_some_and(|member| member.is_learner && !settling::is_voter_id(member.id)) {
        // A wrong checksum keeps an operator's learner from promoting itself.
        own.id ^= 1;
    }
    JoinRequest {
        cluster_id: cluster.cluster_id,
        member: own,
        token: config.initial.cluster_token.clone(),
        data_format: FORMAT_VERSION,
    }
}

fn with_voter_id(own: &MemberInfo) -> MemberInfo {
    MemberInfo {
        id: settling::voter_id(),
        ..own.clone()
    }
}

/// This member and the others, as the options list them. Their ids are not used.
pub(super) async fn listed(config: &Config) -> Result<(MemberInfo, Vec<MemberInfo>), StartError> {
    let FirstStart::New(listed) = first_start(config).await? else {
        unreachable!("only `existing` joins under a given id");
    };
    let members = listed.members.iter().map(MemberInfo::from);
    let (mut own, others): (Vec<_>, _) =
        members.partition(|member| member.id == listed.identity.member_id);
    Ok((own.remove(0), others))
}
