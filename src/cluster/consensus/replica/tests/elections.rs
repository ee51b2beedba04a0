//! Elections after a crash and on slow disks.

use super::*;

#[test]
fn a_leader_whose_process_is_gone_is_replaced_without_a_tick() {
    let orders: [&[u64]; 4] = [&[2, 3], &[3, 2], &[2, 3, 4, 5], &[5, 3, 2, 4]];
    for order in orders {
        for (is_at_once, lagging) in [(true, 0), (false, 0), (true, 3), (false, 3)] {
            let mut group = Group::led(order.len() as u64 + 1);
            group.cut = vec![lagging];
            group.write(1);
            group.cut = vec![1];
            for &id in order {
                group.at(id).replica.peer_gone(1);
                if !is_at_once {
                    group.settle();
                }
            }
            group.settle();
            let (leader, term) = group.leader_at(2);
            assert!(leader > 1 && term == 3, "{order:?} {is_at_once} {lagging}");
        }
    }
}

#[test]
fn a_new_cluster_elects_a_leader_at_the_first_tick() {
    let orders: [&[u64]; 4] = [&[1, 2, 3], &[3, 1, 2], &[1, 2], &[2]];
    for order in orders {
        for is_at_once in [true, false] {
            let mut group = Group::new(3);
            for &id in order {
                let member = group.at(id);
                member.replica.election = Election::advanced(&mut member.replica.node.raft);
                member.replica.tick(member.applied);
                if !is_at_once {
                    group.settle();
                }
            }
            group.settle();
            let (leader, term) = group.leader_at(1);
            assert!(leader != 0 && term == 2, "{order:?} {is_at_once}");
        }
    }
}

#[test]
fn the_evidence_of_a_minority_deposes_no_leader() {
    let mut group = Group::led(5);
    for _ in 0..3 * ELECTION_TICKS {
        group.at(4).replica.peer_gone(1);
        group.at(5).replica.peer_gone(1);
        group.at(3).replica.peer_gone(2);
        group.settle();
        group.tick_all(1);
    }
    assert_eq!(group.leader_at(5), (1, 2));
}

#[test]
fn without_pre_vote_an_election_waits_for_its_timeout() {
    let mut group = Group::led(3);
    group.at(2).replica.has_pre_vote = false;
    group.at(2).replica.peer_gone(1);
    assert_eq!(group.at(2).carry_out(), []);
}

/// Two candidates with the same delay would split the vote again and again.
#[test]
fn five_candidates_retry_after_five_different_delays() {
    let voters = conf(&[1, 2, 3, 4, 5], &[]);
    let mut delays = Vec::new();
    for &id in &voters.voters {
        let mut candidate = member(id, &voters);
        // Raft's own random timeout must not end first.
        let raft = &mut candidate.replica.node.raft;
        raft.set_randomized_election_timeout(2 * ELECTION_TICKS - 1);
        candidate.replica.node.campaign().unwrap();
        candidate.carry_out();

        let mut ticks = 0;
        while candidate.carry_out().is_empty() {
            candidate.replica.tick(candidate.applied);
            ticks += 1;
        }
        delays.push(ticks);
    }
    assert!(delays.is_sorted_by(|one, next| one < next), "{delays:?}");
}

#[test]
fn an_election_completes_on_slow_disks() {
    for syncs in [[0, 5, 5], [0, 12, 12], [0, 30, 30], [0, 0, 30]] {
        let mut group = Group::led(3);
        // Only member 2 can win, so raft's random timeouts cannot split the vote.
        group.cut = vec![3];
        group.write(1);
        group.cut = vec![1];
        group.tick_with_syncs(&syncs, 30 * ELECTION_TICKS);
        let (leader, term) = group.leader_at(3);
        assert!(leader == 2 && term <= 6, "{syncs:?}: term {term}");
    }
}

#[test]
fn a_leader_stays_while_no_majority_writes_faster() {
    for syncs in [[12, 12, 12], [30, 30, 30], [30, 0, 30], [0, 30, 30]] {
        let mut group = Group::led(3);
        for id in 0..20 {
            group.tick_with_syncs(&syncs, 7);
            group.at(1).propose(id, "x");
            assert_eq!(group.at(1).replica.serving_state(), ServingState::default());
        }
        group.tick_with_syncs(&syncs, 7 * ELECTION_TICKS);
        assert_eq!(group.leader_at(2), (1, 2), "{syncs:?}");
        assert_eq!(group.at(1).answered().len(), 20);
    }
}

#[test]
fn a_stalled_voter_is_the_last_choice_as_a_successor() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    group.write(1);
    assert_eq!(group.at(1).replica.successors(), [2, 3]);
}

#[test]
fn pre_votes_that_wait_for_slow_disks_do_not_split_the_vote() {
    let mut group = Group::led(3);
    for _ in 0..2 {
        group.tick_with_syncs(&[6, 6, 6], ELECTION_TICKS);
        group.write(1);
    }
    group.cut = vec![1];
    group.at(2).replica.peer_gone(1);
    group.at(3).replica.peer_gone(1);
    group.tick_with_syncs(&[6, 6, 6], 3 * ELECTION_TICKS);
    assert_eq!(group.leader_at(2), (3, 3));
}
