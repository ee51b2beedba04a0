//! Members that apply committed entries before their own sync.

use super::*;
use crate::cluster::consensus::replica::early_apply::MAX_UNSYNCED_BYTES;

/// Member 1 leads, and the disk of the member `stalled` finishes no sync.
fn with_stalled_disk(voters: u64, stalled: u64) -> Group {
    let mut group = Group::led(voters);
    for member in &mut group.members {
        member.replica.enable_early_apply();
        member.replica.node.raft.max_msg_size = 1 << 20;
    }
    group.at(stalled).is_disk_fast = false;
    group
}

#[test]
fn a_member_answers_before_its_sync_but_acknowledges_after_it() {
    for id in [1, 3] {
        let mut group = with_stalled_disk(3, id);
        let durable = group.at(id).applied;
        group.at(id).propose(7, "x");
        group.settle();
        assert_eq!(group.at(id).answered(), [7]);
        assert_eq!(group.at(1).replica.matched(id).unwrap(), durable);
    }
}

#[test]
fn nothing_is_applied_before_a_majority_has_synced_it() {
    for (voters, stalled) in [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2)] {
        let mut group = with_stalled_disk(voters, stalled);
        group.cut = vec![3];
        group.write(1);
        assert!(
            group
                .members
                .iter()
                .all(|member| member.commands.is_empty())
        );
    }
}

#[test]
fn a_stalled_follower_keeps_serving_but_is_not_ready() {
    let mut group = with_stalled_disk(3, 3);
    for id in 0..10 * ELECTION_TICKS as u64 {
        group.at(3).propose(id, "x");
        group.tick_all(1);
        assert_eq!(group.at(3).answered().last(), Some(&id));
    }

    let stalled = ServingState {
        is_stalled: true,
        ..ServingState::default()
    };
    assert_eq!(group.at(3).replica.serving_state(), stalled);
}

#[test]
fn a_membership_change_waits_for_the_sync() {
    let mut group = with_stalled_disk(3, 3);
    group.write(1);
    group.at(1).propose_conf(7, AddLearnerNode, 4);
    group.settle();
    group.write(1);
    assert_eq!(group.at(3).texts(), ["x"]);

    group.sync(3);
    group.settle();
    assert_eq!(group.at(3).texts(), ["x", "change", "x"]);
}

#[test]
fn the_first_entry_of_a_term_waits_for_the_sync() {
    let mut group = with_stalled_disk(3, 3);
    let before = group.at(3).applied;
    group.at(1).replica.transfer_leadership(2);
    group.tick_all(ELECTION_TICKS / 2);
    assert!(group.at(3).replica.node.raft.raft_log.committed > before);
    assert_eq!(group.at(3).applied, before);
}

#[test]
fn the_store_is_ahead_by_a_limited_number_of_bytes() {
    let quarter: &str = "x".repeat(MAX_UNSYNCED_BYTES / 4).leak();
    let mut group = with_stalled_disk(3, 1);
    for id in 0..6 {
        group.at(1).propose(id, quarter);
        group.settle();
    }
    assert_eq!(group.at(1).answered(), [0, 1, 2]);

    group.sync(1);
    group.settle();
    assert_eq!(group.at(1).answered().len(), 6);
}

#[test]
fn a_stalled_follower_takes_a_limited_number_of_bytes_and_catches_up_later() {
    const LIMIT_BYTES: usize = 1 << 20;
    let quarter: &str = "x".repeat(LIMIT_BYTES / 4).leak();
    let mut group = with_stalled_disk(3, 3);
    group.at(3).replica.limit_append_backlog(LIMIT_BYTES);
    for id in 0..20 {
        group.at(1).propose(id, quarter);
        group.tick_all(1);
    }
    assert!(group.at(3).replica.backlog.bytes() < 2 * LIMIT_BYTES);

    group.tick_with_syncs(&[0, 0, 0], 5 * ELECTION_TICKS);
    assert_eq!(group.at(3).texts().len(), 20);
}

/// An etcd leader sends nothing more once its window is full, not even its commit index.
#[test]
fn a_stalled_follower_that_gets_no_entries_sends_its_clients_away() {
    let mut group = with_stalled_disk(3, 3);
    group.write(1);
    group.cut = vec![3];
    group.write(1);
    group.cut.clear();
    group.tick_all(2 * ELECTION_TICKS);
    assert!(group.at(3).replica.serving_state().redirects_clients);

    let ticket = group.at(3).propose(7, "kept");
    group.settle();
    assert!(ticket.withdraw());
}

#[test]
fn one_acknowledgement_follows_a_slow_sync() {
    let mut group = with_stalled_disk(3, 3);
    let written = group.write(100);
    let merged = group
        .at(3)
        .writes
        .drain(..)
        .reduce(LogWrite::merge)
        .unwrap();
    let indexes: Vec<_> = merged.messages.iter().map(Message::get_index).collect();
    assert_eq!(indexes, [written]);
}
