//! How many messages a read and a write take, and when the short way is not allowed.

use super::*;

/// Settles the group, and returns how many messages that took.
fn messages_until_idle(group: &mut Group) -> usize {
    group.delivered = 0;
    group.settle();
    group.delivered
}

#[test]
fn a_followers_read_needs_no_heartbeats_among_three_voters() {
    for (voters, messages) in [(2, 2), (3, 2), (4, 2 + 2 * 3), (5, 2 + 2 * 4)] {
        let mut group = Group::led(voters);
        let written = group.write(1);
        group.at(2).replica.read(vec![Name(7)]);
        assert_eq!(messages_until_idle(&mut group), messages, "{voters} voters");
        assert_eq!(group.at(2).reads, [(written, Name(7))]);
    }
}

#[test]
fn only_a_voters_request_of_the_leaders_term_confirms_the_leader() {
    // Member 4 is a learner, and 5 is unknown. etcd leaves the term at 0.
    let others = [(2, 0), (2, 1), (2, 3), (1, 2), (4, 2), (5, 2)];
    for (from, term) in others.into_iter().chain([(2, 2)]) {
        let mut group = Group::led(3);
        group.at(1).propose_conf(1, AddLearnerNode, 4);
        group.settle();
        group.at(2).replica.read(vec![Name(7)]);
        let mut request = group.at(2).carry_out().remove(0);
        (request.from, request.log_term) = (from, term);
        group.at(1).replica.step(request);
        let expected = match others.contains(&(from, term)) {
            true => MsgHeartbeat,
            false => MsgReadIndexResp,
        };
        let sent = group.at(1).carry_out();
        assert_eq!(sent[0].msg_type, expected, "from {from} in term {term}");
        assert_eq!(sent[0].from, 1);
    }
}

#[test]
fn a_commit_notice_is_not_answered() {
    let mut group = Group::led(3);
    group.at(2).propose(7, "x");
    // The proposal, and for each follower an append, its response and the notice.
    assert_eq!(messages_until_idle(&mut group), 1 + 2 * 3);
    assert_eq!(group.at(3).texts(), ["x"]);
}

#[test]
fn a_lost_acknowledgement_is_repeated_after_one_heartbeat() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    let written = group.write(1);
    assert_eq!(group.at(3).sync().len(), 1, "the response that is lost");
    let matched = |group: &mut Group| group.at(1).replica.matched(3).unwrap();
    assert_eq!(matched(&mut group), written - 1);
    group.tick(1);
    assert_eq!(matched(&mut group), written);
}
