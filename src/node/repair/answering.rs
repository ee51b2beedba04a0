//! A running member's answers to a peer that is damaged or empty.

use std::sync::Arc;

use super::MemberData;
use crate::cluster::peers::Peers;
use crate::cluster::peers::requests::{
    self, MemberReport, PeerAnswer, PeerRequest, PeerState, SpaceReport, json,
};
use crate::cluster::peers::transfer::OutgoingSnapshots;
use crate::cluster::space::StoreLimit;
use crate::net::GrpcChannel;
use crate::node::auto::admitting::Admitter;
use crate::node::chores::full_disks;
use crate::proto::etcdserverpb::{AlarmMember, AlarmType};

pub(in crate::node) struct Answerer {
    pub(in crate::node) member: MemberData,
    pub(in crate::node) outgoing: OutgoingSnapshots,
    pub(in crate::node) admitter: Admitter,
    pub(in crate::node) peers: Peers,
    pub(in crate::node) limit: Arc<StoreLimit>,
}

impl Answerer {
    /// Serves the requests, and passes other requests to `others`.
    pub(in crate::node) fn before(self, others: GrpcChannel) -> GrpcChannel {
        let answerer = Arc::new(self);
        requests::service(move |question| answerer.clone().answer(question), others)
    }

    async fn answer(self: Arc<Self>, question: PeerRequest) -> PeerAnswer {
        let member = &self.member;
        match question {
            PeerRequest::Standing => {
                let space = full_disks::own_report(member, &self.peers, &self.limit);
                let report = member.blocking(|member| report(member, space)).await;
                Ok(json(&PeerState::Member(report)))
            }
            PeerRequest::State {
                cluster_id,
                member_id,
            } => {
                let is_peer = member.peers().iter().any(|seat| seat.id == member_id);
                if cluster_id != member.identity.cluster_id || !is_peer {
                    return Err(format!("member {member_id:x} is not a peer of this member"));
                }
                if is_unsound(member) {
                    return Err("this member is damaged too".to_owned());
                }
                if !member.blocking(|it| it.engine.has_room_to_flush()).await {
                    return Err("the disk of this member is full".to_owned());
                }
                self.outgoing.lend(member_id).await
            }
            PeerRequest::Verify => {
                member.engine.suspect();
                Ok(json(&()))
            }
            PeerRequest::Join(_) if is_corrupt(member, member.consensus.status().leader) => {
                Err("the leader has a CORRUPT alarm; run `etcdctl move-leader`".to_owned())
            }
            PeerRequest::Join(applicant) => {
                // If the applicant disconnects, its removal must still be followed by its addition.
                let answerer = self.clone();
                let admit =
                    async move { answerer.admitter.admit(&answerer.member, applicant).await };
                tokio::spawn(admit)
                    .await
                    .map_err(|error| error.to_string())??;
                Ok(json(&member.members()))
            }
        }
    }
}

/// A store whose keys differ from the majority's has valid checksums, but must not spread either.
fn is_unsound(member: &MemberData) -> bool {
    member.engine.damage().is_some() || is_corrupt(member, member.identity.member_id)
}

fn is_corrupt(member: &MemberData, member_id: u64) -> bool {
    let alarm = AlarmType::Corrupt.into();
    member
        .published
        .alarms()
        .contains(&AlarmMember { member_id, alarm })
}

fn report(member: &MemberData, space: SpaceReport) -> MemberReport {
    let status = member.consensus.status();
    MemberReport {
        cluster_id: member.identity.cluster_id,
        member_id: member.identity.member_id,
        leader: if member.consensus.sends_away() {
            0
        } else {
            status.leader
        },
        members: member.members(),
        is_damaged: is_unsound(member),
        applied_index: status.applied_index,
        state_bytes: member.engine.total_bytes(),
        space: Some(space),
    }
}
