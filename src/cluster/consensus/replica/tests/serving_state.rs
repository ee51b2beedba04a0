//! Members that are cut off, or whose disks have stalled.

use super::*;

#[test]
fn a_member_that_is_cut_off_keeps_commands_and_then_gives_up() {
    for id in [1, 3] {
        let mut group = Group::led(3);
        group.cut = vec![id];
        group.tick_all(3);
        let ticket = group.at(id).propose(7, "kept");
        group.tick_all(ELECTION_TICKS);
        assert!(!group.at(id).replica.serving_state().redirects_clients);
        group.tick_all(ELECTION_TICKS);
        let serving_state = group.at(id).replica.serving_state();
        assert!(serving_state.redirects_clients && !serving_state.is_unready());
        group.tick_all(ELECTION_TICKS);
        assert!(group.at(id).replica.serving_state().is_cut_off && ticket.withdraw());
    }
}

#[test]
fn a_member_is_fit_as_soon_as_it_knows_a_leader() {
    let mut group = Group::led(3);
    group.cut = vec![3];
    group.tick_all(4 * ELECTION_TICKS);
    group.cut.clear();
    group.tick(1);
    assert_eq!(group.at(3).replica.serving_state(), ServingState::default());
}

#[test]
fn after_a_lost_message_commands_wait_until_the_leader_responds() {
    let mut group = Group::led(3);
    group.lost = Some(MsgReadIndex);
    group.at(3).replica.unreachable(1);
    group.at(3).propose(7, "x");
    group.tick_all(3 * ELECTION_TICKS);
    assert!(group.at(3).replica.serving_state().is_cut_off && group.at(1).texts().is_empty());
    group.lost = None;
    group.tick_all(2);
    assert_eq!(group.at(3).answered(), [7]);
    assert_eq!(group.at(3).replica.serving_state(), ServingState::default());
}

#[test]
fn a_stalled_follower_is_unfit_but_still_confirms_reads() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    group.write(1);
    group.at(3).propose(7, "passes the disk");
    group.tick_all(ELECTION_TICKS);
    assert!(group.at(3).replica.serving_state().redirects_clients);
    group.at(3).propose(8, "kept");
    group.cut = vec![2];
    group.at(1).replica.read(vec![Name(9)]);
    group.tick_all(2 * ELECTION_TICKS);
    assert_eq!(group.at(1).texts(), ["x", "passes the disk"]);
    assert_eq!(group.at(1).reads.len(), 1);
    let serving_state = group.at(3).replica.serving_state();
    assert!(serving_state.is_stalled && !serving_state.is_cut_off);
    group.tick_with_syncs(&[0, 0, 0], 2);
    assert_eq!(group.at(3).answered(), [7, 8]);
    assert_eq!(group.at(3).replica.serving_state(), ServingState::default());
}

#[test]
fn a_full_backlog_refuses_entries_and_catches_up_later() {
    let large: &str = "x".repeat(32 << 20).leak();
    let mut group = Group::led(3);
    // This leader's window exceeds the follower's limit, as etcd's does.
    group.at(1).replica.node.raft.max_msg_size = 8 << 20;
    group.at(3).is_disk_fast = false;
    for id in 0..12 {
        group.at(1).propose(id, large);
        group.tick_all(1);
    }
    let waiting = group.at(3).writes.iter().flat_map(|write| &write.entries);
    assert_eq!(waiting.count(), 2);
    group.tick_all(3 * ELECTION_TICKS);
    assert_eq!(group.leader_at(3), (1, 2));
    group.tick_with_syncs(&[0, 0, 0], 3);
    assert_eq!(group.at(3).commands.len(), 12);
}

#[test]
fn a_stall_is_seen_even_if_no_entry_follows_it() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    group.write(2);
    let _stalled = group.at(3).writes.split_off(1);
    group.sync(3);
    group.tick_all(ELECTION_TICKS);
    assert!(group.at(3).replica.serving_state().redirects_clients);
}

#[test]
fn without_a_majority_that_writes_no_member_is_ready() {
    let mut group = Group::led(3);
    group.cut = vec![2];
    group.at(3).is_disk_fast = false;
    group.write(1);
    group.tick_all(4 * ELECTION_TICKS);
    for id in [1, 3] {
        let stuck = ServingState {
            is_stuck: true,
            ..ServingState::default()
        };
        assert_eq!(group.at(id).replica.serving_state(), stuck);
        let ticket = group.at(id).propose(7, "kept");
        group.settle();
        assert!(ticket.withdraw());
    }
    group.tick_with_syncs(&[0, 0, 0], 2);
    assert_eq!(group.at(1).replica.serving_state(), ServingState::default());
}

#[test]
fn a_slow_election_sends_no_client_to_the_failed_leader() {
    let mut group = Group::led(3);
    group.cut = vec![1];
    group.tick_with_syncs(&[0, 50, 50], 3 * ELECTION_TICKS);
    let candidate = (2..=3).find(|id| group.leader_at(*id) == (0, 3));
    assert!(
        !group
            .at(candidate.unwrap())
            .replica
            .serving_state()
            .redirects_clients
    );
    group.tick_all(3 * ELECTION_TICKS);
    assert!(
        group
            .at(candidate.unwrap())
            .replica
            .serving_state()
            .redirects_clients
    );
}

#[test]
fn streams_end_in_the_middle_of_the_time_in_which_etcd_ends_them() {
    for id in [1, 3] {
        let mut group = Group::led(3);
        group.cut = vec![id];
        let mut leaderless_ticks = 0;
        let mut cut_ticks = 0;
        while !group.at(id).replica.serving_state().ends_streams {
            group.tick_all(1);
            cut_ticks += 1;
            leaderless_ticks += usize::from(group.leader_at(id).0 == 0);
        }
        assert!(leaderless_ticks.abs_diff(5 * ELECTION_TICKS / 2) <= 1);
        assert!((3 * ELECTION_TICKS..5 * ELECTION_TICKS).contains(&cut_ticks));
    }
}

#[test]
fn an_early_election_ends_no_stream_sooner_than_a_cut() {
    let mut group = Group::led(3);
    group.cut = vec![1, 2];
    group.at(3).replica.peer_gone(1);
    group.tick_all(3 * ELECTION_TICKS - 1);
    assert!(!group.at(3).replica.serving_state().ends_streams);
    group.tick_all(1);
    assert!(group.at(3).replica.serving_state().ends_streams);
}

#[test]
fn an_early_election_refuses_no_stream() {
    let mut group = Group::led(3);
    group.cut = vec![1, 2];
    group.at(3).replica.peer_gone(1);
    group.tick_all(ELECTION_TICKS - 1);
    assert_eq!(group.leader_at(3).0, 0);
    assert!(!group.at(3).replica.serving_state().refuses_streams);
    group.tick_all(1);
    assert!(group.at(3).replica.serving_state().refuses_streams);
}

#[test]
fn a_member_that_returns_far_behind_says_so_until_it_has_caught_up() {
    let mut group = Group::led(3);
    group.cut = vec![3];
    group.write(5);
    group.tick_all(4 * ELECTION_TICKS);

    // Heartbeats and reads have their own lane, so they pass the entries on a slow link.
    group.cut.clear();
    group.lost = Some(MsgAppend);
    group.tick_all(ELECTION_TICKS + 1);
    let behind = ServingState {
        is_behind: true,
        ..ServingState::default()
    };
    assert_eq!(group.at(3).replica.serving_state(), behind);
    for id in [1, 2] {
        assert!(!group.at(id).replica.serving_state().is_behind);
    }

    group.lost = None;
    group.tick_all(2);
    assert_eq!(group.at(3).replica.serving_state(), ServingState::default());
}

#[test]
fn a_member_stays_behind_while_the_others_write_as_fast_as_it_catches_up() {
    let mut group = Group::led(3);
    let mut reached = group.at(3).applied;
    group.cut = vec![3];
    group.write(3 * ELECTION_TICKS as u64);
    group.tick_all(4 * ELECTION_TICKS);

    group.cut.clear();
    group.slow_link = Some((3, reached));
    group.tick_all(ELECTION_TICKS + 1);
    for _ in 0..10 * ELECTION_TICKS {
        reached += 1;
        group.slow_link = Some((3, reached));
        group.write(1);
        group.tick_all(1);
        assert_eq!(group.at(3).applied, reached);
        assert!(group.at(3).replica.serving_state().is_behind);
    }

    group.slow_link = None;
    group.tick_all(3);
    assert_eq!(group.at(3).replica.serving_state(), ServingState::default());
}

#[test]
fn a_member_whose_clients_only_write_learns_that_it_is_behind() {
    let mut group = Group::led(3);
    group.slow_link = Some((3, group.at(3).applied));
    group.at(3).propose(7, "x");
    group.tick_all(ELECTION_TICKS + 2);

    assert_eq!(group.at(1).texts(), ["x"]);
    assert!(group.at(3).replica.serving_state().is_behind);
}

#[test]
fn a_member_stays_behind_until_its_lag_is_well_below_an_election_timeout() {
    let mut group = Group::led(3);
    let timeout = ELECTION_TICKS as u64;
    group.write(3 * timeout);

    follow_with_lag(&mut group, 2 * timeout);
    assert!(group.at(3).replica.serving_state().is_behind);

    follow_with_lag(&mut group, timeout - 2);
    assert!(group.at(3).replica.serving_state().is_behind);

    follow_with_lag(&mut group, 2);
    assert!(!group.at(3).replica.serving_state().is_behind);

    follow_with_lag(&mut group, timeout - 2);
    assert!(!group.at(3).replica.serving_state().is_behind);
}

/// For a while, member 3 writes in each tick, and gets each entry that many ticks late.
fn follow_with_lag(group: &mut Group, lag_ticks: u64) {
    for _ in 0..5 * ELECTION_TICKS {
        let last_index = group.at(1).applied;
        group.slow_link = Some((3, last_index - lag_ticks));
        group.at(3).propose(last_index, "x");
        group.tick_all(1);
    }
}

/// A long command delays the apply thread, and the log is always one write behind the others.
#[test]
fn a_busy_member_whose_log_follows_the_leader_is_not_behind() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    group.at(3).stuck_at = Some(group.at(3).applied);
    for id in 0..3 * ELECTION_TICKS as u64 {
        group.at(1).propose(id, "x");
        group.tick_all(1);
        assert!(!group.at(3).replica.serving_state().is_behind);
        assert!(!group.at(3).replica.serving_state().redirects_clients);
        group.sync(3);
    }
}
