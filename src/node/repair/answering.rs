//! A running member's answers to each [`PeerRequest`].

use std::sync::Arc;

use super::{MemberData, comparing};
use crate::cluster::peers::Peers;
use crate::cluster::peers::requests::{
    self, BodyOrRefusal, LeaderReport, MemberReport, PeerRequest, PeerState, SpaceReport, json,
};
use crate::cluster::peers::transfer::OutgoingSnapshots;
use crate::cluster::space::StoreLimit;
use crate::limits::tasks;
use crate::net::GrpcChannel;
use crate::node::auto::admitting::Admitter;
use crate::node::chores::full_disks;
use crate::proto::etcdserverpb::{AlarmMember, AlarmType};

pub(in crate::node) struct PeerResponder {
    pub(in crate::node) member: MemberData,
    pub(in crate::node) outgoing: OutgoingSnapshots,
    pub(in crate::node) admitter: Admitter,
    pub(in crate::node) peers: Peers,
    pub(in crate::node) limit: Arc<StoreLimit>,
}

impl PeerResponder {
    /// Serves each [`PeerRequest`], and passes other HTTP requests to `others`.
    pub(in crate::node) fn into_service(self, others: GrpcChannel) -> GrpcChannel {
        let responder = Arc::new(self);
        requests::service(move |request| responder.clone().answer(request), others)
    }

    async fn answer(self: Arc<Self>, request: PeerRequest) -> BodyOrRefusal {
        let member = &self.member;
        match request {
            PeerRequest::GetState => {
                let space = full_disks::own_report(member, &self.peers, &self.limit);
                let report = member.blocking(|member| report(member, space)).await;
                Ok(json(&PeerState::Member(report)))
            }
            PeerRequest::FetchStore {
                cluster_id,
                member_id,
            } => self.send_store(cluster_id, member_id).await,
            PeerRequest::VerifyStore => {
                member.engine.suspect();
                Ok(json(&()))
            }
            PeerRequest::GetComparison { cluster_id } => {
                comparing::answer(member, cluster_id).await
            }
            PeerRequest::Join(_) if has_corrupt_alarm(member, member.consensus.status().leader) => {
                Err("the leader has a CORRUPT alarm; run `etcdctl move-leader`".to_owned())
            }
            PeerRequest::Join(join) => {
                // If the sender disconnects, its removal must still be followed by its addition.
                let responder = self.clone();
                let admit = async move { responder.admitter.admit(&responder.member, join).await };
                tasks::spawn(admit)
                    .await
                    .map_err(|error| error.to_string())??;
                Ok(json(&member.members()))
            }
        }
    }

    /// Sends a copy of the store to the member with these ids, if it is a peer and the store is sound.
    async fn send_store(&self, cluster_id: u64, member_id: u64) -> BodyOrRefusal {
        let member = &self.member;
        let is_peer = member.peers().iter().any(|peer| peer.id == member_id);
        if cluster_id != member.identity.cluster_id || !is_peer {
            return Err(format!("member {member_id:x} is not a peer of this member"));
        }
        if is_unsound(member) {
            return Err("this member is damaged too".to_owned());
        }
        let has_room = member
            .blocking(|member| member.engine.has_room_to_flush())
            .await;
        if !has_room {
            return Err("the disk of this member is full".to_owned());
        }
        self.outgoing.lend(member_id).await
    }
}

/// A store whose keys differ from the majority's has valid checksums, but must not spread either.
fn is_unsound(member: &MemberData) -> bool {
    member.engine.damage().is_some() || has_corrupt_alarm(member, member.identity.member_id)
}

fn has_corrupt_alarm(member: &MemberData, member_id: u64) -> bool {
    let alarm = AlarmType::Corrupt.into();
    member
        .published
        .alarms()
        .contains(&AlarmMember { member_id, alarm })
}

fn report(member: &MemberData, space: SpaceReport) -> MemberReport {
    // This comes first, so that the commit index is not from before that term.
    let leader_term = member.consensus.caught_up_leader_term();
    let status = member.consensus.status();
    let serving_state = member.consensus.serving_state();
    MemberReport {
        cluster_id: member.identity.cluster_id,
        member_id: member.identity.member_id,
        leader: if serving_state.redirects_clients || serving_state.is_unready() {
            0
        } else {
            status.leader
        },
        members: member.members(),
        is_damaged: is_unsound(member),
        applied_index: status.applied_index,
        state_bytes: member.engine.last_total_bytes(),
        space,
        history_id: member.published.history_id(),
        leadership: leader_term.map(|term| LeaderReport {
            term,
            committed_index: status.committed_index,
        }),
    }
}
