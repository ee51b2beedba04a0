//! Tests of what a start finds and decides. `tests/robustness/repair` runs real members.

mod files;
mod host;
mod manual;
mod orders;
mod passes;
mod replies;

use std::time::Duration;

use super::decision::{ClusterState, DiskState, PassFinding, PassHistory};
use super::survey::PeerSurvey;
use crate::cluster::peers::requests::{MemberInfo, MemberReport, PeerReply, PeerState};

const CLUSTER_ID: u64 = 7;

fn urls(member: usize) -> Vec<String> {
    vec![member.to_string()]
}

fn member_id(member: usize) -> u64 {
    member as u64 + 1
}

/// For one of three members.
fn survey(member: usize, token: &str) -> PeerSurvey {
    let others = (0..3).filter(|other| *other != member);
    PeerSurvey::new(urls(member), others.map(urls).collect(), token)
}

fn running(cluster_id: u64, has_leader: bool, listed: &[usize]) -> PeerState {
    let member_info = |&member: &usize| MemberInfo {
        id: member_id(member),
        name: member.to_string(),
        urls: urls(member),
        is_learner: false,
    };
    PeerState::Member(MemberReport {
        cluster_id,
        member_id: 1,
        leader: has_leader.into(),
        members: listed.iter().map(member_info).collect(),
        is_damaged: false,
        applied_index: 9,
        state_bytes: 0,
        space: Default::default(),
        history_id: 0.into(),
        leadership: None,
    })
}

fn answer(peer_state: PeerState) -> PeerReply {
    Ok((String::new(), peer_state))
}

fn empty(token: &str) -> PeerReply {
    let finding = PassFinding {
        disk: DiskState::Empty,
        cluster: ClusterState::Unknown,
        is_auto: true,
    };
    let mut history = PassHistory::default();
    history.add(finding, Duration::ZERO, Duration::ZERO);
    answer(survey(1, token).own_reply(&history).unwrap())
}
