//! How much may be on its way while a distant member has not responded.

use super::*;

#[test]
fn the_appends_in_flight_are_limited_by_their_bytes() {
    const SLOT_BYTES: usize = 100_000;
    for entry_bytes in [10_000, 60_000, 250_000] {
        let mut group = Group::led(3);
        let raft = &mut group.at(1).replica.node.raft;
        raft.max_msg_size = SLOT_BYTES as u64;
        let window_bytes = raft.max_inflight * SLOT_BYTES;
        group.at(3).is_disk_fast = false;

        let text: &str = "x".repeat(entry_bytes).leak();
        for id in 0..200 {
            group.at(1).propose(id, text);
            group.settle();
        }
        let received = group.at(3).writes.iter().flat_map(|write| &write.entries);
        let bytes = received.count() * entry_bytes;
        assert!(bytes.abs_diff(window_bytes) < window_bytes / 10, "{bytes}");

        group.ticks(1, 5);
        let received = group.at(3).writes.iter().flat_map(|write| &write.entries);
        assert_eq!(received.count(), bytes / entry_bytes);

        group.tick_with_syncs(&[0, 0, 0], 1);
        assert_eq!(group.at(3).commands.len(), 200);
    }
}

#[test]
fn a_whole_window_that_is_lost_is_sent_again() {
    let mut group = Group::led(3);
    group.at(1).replica.node.raft.max_msg_size = 1;
    group.cut = vec![3];
    for id in 0..40 {
        group.at(1).propose(id, "lost");
        group.settle();
    }

    group.cut.clear();
    group.tick_all(ELECTION_TICKS);
    assert_eq!(group.at(3).commands.len(), 40);
}

#[test]
fn a_response_ends_only_the_read_rounds_that_began_before_its_request() {
    let mut group = Group::led(3);
    let written = group.write(1);
    let mut requests = Vec::new();
    for name in [Name(7), Name(8), Name(9)] {
        group.at(2).replica.read(vec![name]);
        group.at(2).replica.overlap_read_rounds();
        requests.extend(group.at(2).carry_out());
    }
    assert_eq!(requests.len(), 3);

    group.messages.push_back(requests.remove(1));
    group.settle();
    assert_eq!(group.at(2).reads, [(written, Name(7)), (written, Name(8))]);

    // The last request is lost, and is repeated.
    group.tick_all(ELECTION_TICKS);
    assert_eq!(group.at(2).reads.len(), 3);
}

/// Member 3 has missed five entries, and the leader probes it.
fn group_with_probed_follower() -> Group {
    let mut group = Group::led(3);
    group.cut = vec![3];
    group.write(5);
    group.at(1).replica.unreachable(3);
    group.cut.clear();
    group
}

#[test]
fn a_repeated_probe_has_no_entries() {
    let mut group = group_with_probed_follower();
    let leader = group.at(1);
    let mut probe_lengths = Vec::new();
    for _ in 0..3 {
        leader.replica.step(message(MsgHeartbeatResponse, 3, 1, 0));
        let sent = leader.carry_out();
        probe_lengths.extend(sent.iter().map(|append| append.entries.len()));
    }
    assert_eq!(probe_lengths, [1, 0, 0]);
}

#[test]
fn a_follower_catches_up_although_its_probe_was_lost() {
    let mut group = group_with_probed_follower();
    group.lost = Some(MsgAppend);
    group.tick(1);

    group.lost = None;
    group.tick(1);
    assert_eq!(group.at(3).commands.len(), 5);
}
