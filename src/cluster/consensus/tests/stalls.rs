//! The entries that wait for a stalled disk must fit the member's memory limit.

use raft::eraftpb::MessageType::MsgAppend;

use super::*;
use crate::cluster::consensus::queues::inbox::offer;
use crate::cluster::consensus::threads::assembly::{Assembled, assemble};

/// Each queue may take an eighth of this, which is four entries.
const MEMORY_BYTES: usize = 32 * VALUE_BYTES;
const VALUE_BYTES: usize = 100_000;

const LAST_INDEX: u64 = 20;

#[test]
fn few_entries_wait_for_a_stalled_log() {
    let (mut member, inbox, _dir) = small_follower();
    for index in 2..=LAST_INDEX {
        inbox.step(append(index)).unwrap();
        member.drive.round();
    }

    let waiting = member.writes.try_iter().flat_map(|write| write.entries);
    assert_eq!(waiting.count(), 4);
}

#[test]
fn few_entries_wait_for_a_stalled_store() {
    let (mut member, inbox, _dir) = small_follower();
    for index in 2..=LAST_INDEX {
        inbox.step(append(index)).unwrap();
        member.drive.round();
        for write in member.writes.try_iter() {
            let persisted = DriveEvent::Persisted(member.log_writer.write(write).unwrap());
            assert!(offer(&member.drive_inbox, persisted).is_ok());
        }
        member.drive.round();
    }

    while member.apply_loop.has_work() {
        member.apply_loop.step();
    }
    assert_eq!(member.apply_loop.machine().last_applied().index, 1 + 4);
}

/// A follower of member 2, whose loops do not run by themselves.
fn small_follower() -> (Assembled, PeerInbox, TempDir) {
    let dir = bootstrap(MEMBER, 2, Start::NewCluster);
    let engine = open_engine(dir.path());
    let settings = settings(dir.path(), MEMBER);
    let wal = WalSettings {
        unsafe_no_fsync: true,
        ..WalSettings::on_disk(&settings.raft_dir)
    };
    let machine = Machine::open(engine.clone()).unwrap().0;
    let log = open_log(&settings, &wal, &machine, &engine, 0, Losses::Accepted).unwrap();
    let config = settings.raft_config(machine.last_applied().index);

    let (inbox, events) = inbox();
    let parts = MemberParts {
        machine,
        engine,
        turns: None,
        log,
        events,
        links: Links::none(),
        on_effects: Box::new(|_| {}),
        first_id: 1,
    };
    let settings = ConsensusSettings {
        memory_bytes: Some(MEMORY_BYTES),
        ..settings
    };
    let member = assemble(&settings, config, parts).unwrap();
    (member, inbox, dir)
}

/// Carries a put at `index`, and commits the entry before it.
fn append(index: u64) -> Message {
    let command = Command {
        header: None,
        body: Some(put("k", vec![0; VALUE_BYTES]).into()),
    };
    let mut append = message(MsgAppend, 2, MEMBER, index - 1);
    append.commit = index - 1;
    append.log_term = if index == 2 { 1 } else { 2 };
    with_entry(append, command.encode_to_vec())
}
