//! A command that was in flight during a change of leader is applied exactly once.

use super::*;

#[test]
fn a_command_that_was_lost_with_its_leader_is_proposed_again() {
    let mut group = Group::led(3);
    group.cut = vec![1];
    group.at(1).propose(7, "of the leader");
    group.at(3).propose(8, "of a follower");
    group.settle();
    group.elect(2);
    assert_eq!(group.at(3).answered(), [8]);
    group.cut.clear();
    group.ticks(2, 2);
    assert_eq!(group.at(1).answered(), [7]);
    assert_eq!(group.at(2).texts(), ["of a follower", "of the leader"]);
}

#[test]
fn a_command_that_the_next_leader_has_is_not_repeated() {
    let mut group = Group::led(3);
    group.lost = Some(MsgAppendResponse);
    group.at(3).propose(7, "once");
    group.settle();
    (group.cut, group.lost) = (vec![1], None);
    group.elect(2);
    group.tick_all(3);
    assert_eq!(group.at(3).texts(), ["once"]);
}

#[test]
fn a_late_attempt_is_neither_forwarded_nor_appended() {
    let mut group = Group::led(3);
    group.at(3).propose(7, "once");
    let late = group.at(3).carry_out();
    for (from, to) in [(1, 2), (2, 1)] {
        assert!(group.at(from).replica.transfer_leadership(to));
        group.settle();
        group.messages.extend(late.clone());
        group.tick_all(2);
        assert_eq!(group.at(3).texts(), ["once"]);
    }
}

#[test]
fn a_command_that_a_snapshot_may_contain_is_not_repeated() {
    let mut group = Group::led(3);
    let follower = group.at(3);
    let ticket = follower.propose(7, "unknown");
    follower.carry_out();
    follower.replica.step(snapshot(3, &conf(&[1, 2, 3], &[])));
    follower.carry_out();
    let mut append = with_entry(message(MsgAppend, 2, 3, 50), "next");
    (append.term, append.entries[0].term) = (3, 3);
    (append.log_term, append.commit) = (2, 51);
    follower.replica.step(append);
    follower.carry_out();
    assert_eq!(follower.texts(), ["next"]);
    assert!(!follower.replica.proposals.has_queued() && !ticket.withdraw());
}

#[test]
fn a_membership_change_is_not_repeated() {
    let mut group = Group::led(3);
    group.cut = vec![1];
    group.at(3).propose_conf(7, AddLearnerNode, 4);
    group.settle();
    group.elect(2);
    assert_eq!(group.at(3).texts(), [""; 0]);
}

#[test]
fn a_command_is_either_withdrawn_or_given_to_raft() {
    let mut group = Group::new(3);
    let withdrawn = group.at(2).propose(7, "withdrawn");
    let kept = group.at(2).propose(8, "kept");
    group.settle();
    assert!(withdrawn.withdraw());
    group.elect(1);
    assert!(!kept.withdraw());
    assert_eq!(group.at(2).texts(), ["kept"]);
}
