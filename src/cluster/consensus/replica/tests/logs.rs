//! Logs that are too short, unreadable, replayed from the start, or short of disk space.

use raft::{GetEntriesContext, Storage as _};

use super::*;

/// The member has acknowledged entries, and restarts with a log that lacks the last two.
#[test]
fn a_member_whose_log_has_lost_its_end_takes_no_more_messages() {
    let mut group = Group::led(3);
    let last = group.write(1);
    let follower = group.at(3);
    let acknowledged = last + 2;
    follower.replica.step(Message {
        commit: acknowledged,
        ..message(MsgHeartbeat, 1, 3, 0)
    });
    let shortened = LogLoss::Shortened { acknowledged, last };
    assert_eq!(follower.replica.log_loss(), Some(shortened));

    follower.replica.node.raft.election_elapsed = ELECTION_TICKS;
    follower.replica.step(Message {
        term: 3,
        log_term: 2,
        ..message(MsgRequestVote, 2, 3, last)
    });
    assert_eq!(follower.carry_out(), []);
}

/// Raft panics on any other error.
#[test]
fn a_peer_gets_a_snapshot_in_place_of_applied_entries_that_cannot_be_read() {
    struct Unreadable;

    impl StoredLog for Unreadable {
        fn entries(&self, _: u64, _: u64, _: u64) -> Result<Vec<Entry>, raft::Error> {
            Err(StorageError::Unavailable.into())
        }

        fn term(&self, _: u64) -> Result<u64, raft::Error> {
            Ok(2)
        }
    }

    let recovered = Recovered {
        last_index: 10,
        ..Recovered::default()
    };
    let (applied, source) = (5, Box::new(AppliedSnapshot));
    let view = LogView::new(Unreadable, recovered, applied, Default::default(), source);
    let read =
        |low, is_for_peer| view.entries(low, 11, None, GetEntriesContext::empty(is_for_peer));

    assert_eq!(read(applied, true), Err(StorageError::Compacted.into()));
    // No snapshot has the later entries, and this member must not skip any of its own.
    let unreadable = Err(StorageError::Unavailable.into());
    assert_eq!(read(applied + 1, true), unreadable);
    assert_eq!(read(applied, false), unreadable);
}

/// As a leader, it must send each new member a snapshot. etcd cannot replay stele's entries.
#[test]
fn a_member_that_has_replayed_a_whole_log_hides_the_first_entry() {
    let mut joining = member(4, &Conf::default());
    let mut append = with_entry(message(MsgAppend, 1, 4, 0), "first");
    append.commit = 1;
    joining.replica.step(append);
    joining.carry_out();
    assert_eq!(joining.texts(), ["first"]);

    joining.replica.tick(joining.applied);
    assert_eq!(joining.replica.node.store().first_index(), Ok(2));
}

#[test]
fn a_full_member_keeps_the_entries_that_its_store_or_a_responsive_peer_needs() {
    let mut group = Group::led(3);
    let flushed = group.write(5);
    let matched = group.write(5);
    group.cut = vec![3];
    let last = group.write(5);
    group.tick(1);
    let trim = |group: &mut Group, flushed| group.at(1).replica.trim_for_space(flushed).unwrap();

    assert_eq!(trim(&mut group, flushed).index, flushed);
    assert_eq!(trim(&mut group, last).index, matched);
    group.ticks(1, 2 * ELECTION_TICKS);
    assert_eq!(trim(&mut group, last).index, last);
}

/// A slow disk still has earlier writes in its queue when a snapshot is installed.
#[test]
fn a_snapshot_replaces_the_entries_of_the_writes_that_it_is_merged_with() {
    let mut group = Group::led(3);
    group.at(3).is_disk_fast = false;
    group.write(1);
    let follower = group.at(3);
    follower.replica.step(snapshot(3, &conf(&[1, 2, 3], &[])));
    follower.carry_out();
    assert!(!follower.writes[0].entries.is_empty());

    let merged = follower.writes.drain(..).reduce(LogWrite::merge).unwrap();
    assert_eq!(merged.snapshot, Some((50, 2).into()));
    assert_eq!(merged.entries, []);
}
