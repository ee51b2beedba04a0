//! Replies that `orders` lacks: other tokens, other clusters, and members that are not listed.

use super::{CLUSTER_ID, answer, empty, member_id, running, survey, urls};
use crate::cluster::peers::requests::PeerState;
use crate::node::opening::decision::ClusterState;
use crate::state::machine::members::Identity;

#[test]
fn founding_needs_the_same_reply_from_every_known_peer() {
    let mut founder = survey(0, "t");
    let mut state = |other| founder.evaluate(None, &[empty("t"), other]).state;
    for other in [
        Err("silence".to_owned()),
        empty("another token"),
        answer(PeerState::Lost),
        answer(PeerState::Joining { id: 1 }),
        answer(running(CLUSTER_ID, false, &[0, 3])),
    ] {
        assert_eq!(state(empty("t")), ClusterState::AllEmpty);
        assert_eq!(state(other), ClusterState::Unknown);
    }
    // The last reply has named a fourth member.
    assert_eq!(state(empty("t")), ClusterState::Unknown);
    assert_eq!(founder.peers(), [1, 2, 3].map(urls));
}

#[test]
fn a_member_joins_only_if_there_is_one_cluster() {
    let state = |own_cluster: Option<u64>, other_cluster| {
        let own = own_cluster.map(|cluster_id| Identity {
            cluster_id,
            member_id: member_id(2),
        });
        let replies = [
            running(7, true, &[0, 1, 2]),
            running(other_cluster, false, &[]),
        ];
        survey(2, "t").evaluate(own, &replies.map(answer)).state
    };
    assert_eq!(state(None, 7), ClusterState::ListsUrl);
    assert_eq!(state(Some(7), 7), ClusterState::ListsId);
    assert_eq!(state(Some(8), 7), ClusterState::Unknown);
    assert_eq!(state(None, 8), ClusterState::Unknown);
}
