//! What the replica tells the drive loop about itself, when it asks for a write, and when it
//! accepts a handover.

use super::*;

/// An orderly stop waits while this is true.
#[test]
fn a_reader_counts_as_waiting_until_it_is_answered() {
    let mut group = Group::led(3);
    assert!(!group.at(2).replica.has_waiters());

    group.at(2).replica.read(vec![Name(7)]);
    assert!(group.at(2).replica.has_waiters(), "before its round");

    group.collect();
    assert!(group.at(2).replica.has_waiters(), "during its round");

    group.settle();
    assert!(!group.at(2).replica.has_waiters());
}

/// A member that is alone keeps no entries for peers.
#[test]
fn a_sole_voter_with_a_learner_is_not_alone() {
    let mut group = Group::led(1);
    assert!(group.at(1).replica.is_alone());

    group.at(1).propose_conf(1, AddLearnerNode, 2);
    group.settle();
    assert!(group.at(1).replica.is_sole_voter());
    assert!(!group.at(1).replica.is_alone());
}

#[test]
fn only_an_idle_leader_without_peers_needs_no_ticks() {
    let after_a_tick = |group: &mut Group| {
        group.tick(1);
        group.at(1).replica.needs_no_ticks()
    };
    assert!(!Group::new(1).at(1).replica.needs_no_ticks(), "no leader");
    assert!(!after_a_tick(&mut Group::led(3)), "heartbeats");

    let mut group = Group::led(1);
    assert!(after_a_tick(&mut group));

    group.at(1).is_disk_fast = false;
    group.write(1);
    assert!(!after_a_tick(&mut group), "a sync may hang");
    group.at(1).is_disk_fast = true;
    group.sync(1);
    group.settle();
    assert!(after_a_tick(&mut group));

    group.at(1).stuck_at = Some(group.at(1).applied);
    group.write(1);
    assert!(!after_a_tick(&mut group), "an entry is not applied");
    group.at(1).stuck_at = None;
    assert!(after_a_tick(&mut group));

    group.at(1).propose_conf(1, AddLearnerNode, 2);
    group.settle();
    assert!(!after_a_tick(&mut group), "a learner");
}

#[test]
fn a_member_that_waits_for_its_disk_asks_for_no_empty_write() {
    let mut group = Group::led(3);
    group.at(1).is_disk_fast = false;

    // The followers commit the entry, so the leader has further output while its write is pending.
    group.write(1);
    assert_eq!(group.at(2).texts(), ["x"]);
    assert_eq!(group.at(1).writes.len(), 1);
}

/// Raft ignores a handover while a committed membership change is not applied.
#[test]
fn a_handover_right_behind_the_commit_of_a_membership_change_takes_place() {
    let mut group = Group::led(2);
    group.at(1).propose_conf(1, AddLearnerNode, 3);
    for (from, to) in [(1, 2), (2, 1), (1, 2)] {
        let sent = group.at(from).carry_out();
        for message in sent.into_iter().filter(|message| message.to == to) {
            group.at(to).replica.step(message);
        }
    }

    group.at(2).replica.step(message(MsgTimeoutNow, 1, 2, 0));
    group.settle();
    assert_eq!(group.leader_at(1), (2, 3));
}
