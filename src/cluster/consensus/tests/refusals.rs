//! What a follower does with a snapshot, a message or a call that it cannot take.

use raft::eraftpb::Snapshot;

use super::*;
use crate::state::storage::StorageError;

#[test]
fn a_snapshot_that_ends_at_another_entry_than_announced_is_not_acknowledged() {
    struct KeepsTheOldStore;

    impl SnapshotInstaller for KeepsTheOldStore {
        fn install(&mut self, _: &mut Machine, _: &Snapshot) -> Result<(), StorageError> {
            Ok(())
        }
    }

    let mut follower = SteppedFollower::with(Links {
        installer: Box::new(KeepsTheOldStore),
        ..Links::none()
    });
    let mut snapshot = message(MessageType::MsgSnapshot, 2, MEMBER, 0);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (50, 2);
    metadata.mut_conf_state().voters = vec![MEMBER, 2];

    follower.inbox.step(snapshot).unwrap();
    follower.stepped.drive();
    follower.stepped.apply();
    follower.stepped.drive();
    assert!(!follower.persist());
    assert!(follower.consensus.has_failed());
}

#[tokio::test]
async fn reads_and_writes_fail_once_the_drive_loop_has_ended() {
    let follower = SteppedFollower::start();
    drop(follower.stepped);

    let consensus = follower.consensus;
    assert_eq!(consensus.read_barrier().await, Err(ProposeError::Stopped));
    let written = consensus.propose(Origin::Anybody, put("k", "v")).await;
    assert_eq!(written, Err(ProposeError::Stopped));
}

/// Otherwise each overload would leave less room, until the member heard no peer at all.
#[test]
fn a_message_that_the_inbox_refuses_takes_none_of_its_room() {
    let data = Bytes::from(vec![0; 30 << 20]);
    let append = with_entry(message(MessageType::MsgAppend, 2, MEMBER, 1), data);
    let (inbox, events) = inbox();
    for _ in 0..2 {
        let outcomes = [(); 3].map(|()| inbox.step(append.clone()));
        assert_eq!(outcomes, [Ok(()), Ok(()), Err(Full)]);
        assert_eq!(events.receiver.try_iter().count(), 2);
    }
}
