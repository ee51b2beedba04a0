//! Tests which stores and logs a start opens, mends or refuses.

use std::fs;
use std::path::Path;

use super::host::{Host, founder, record_peers};
use super::{CLUSTER_ID, member_id};
use crate::formats::wal::Entry;
use crate::formats::wal::tests::state;
use crate::node::opening::creation::NewMember;
use crate::node::opening::decision::DiskState::{self, BadLog, BadStore, Empty, Removed, Sound};
use crate::node::opening::decision::FaultKind::{Corrupt, Unreadable};
use crate::node::opening::directory;
use crate::node::opening::loading::{self, Opened};
use crate::state::log_id::LogId;
use crate::state::machine::adopt;
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::MarkerFile;

const TERM: u64 = 2;
const SECTOR_BYTES: usize = 512;

/// Appends uncommitted entries, each in a write of its own.
fn append(opened: &Opened, count: u64) {
    for _ in 0..count {
        let entry = Entry {
            index: opened.log.last_index() + 1,
            term: TERM,
            ..Entry::default()
        };
        let hard_state = state(TERM, 0, opened.log.hard_state().commit);
        opened
            .log
            .persist(None, &[entry], Some(hard_state))
            .unwrap();
    }
}

/// Makes the store durable up to `index`.
fn flush_at(opened: &mut Opened, index: u64) {
    opened.machine.skip(index, TERM);
    opened.machine.commit().unwrap();
    opened.engine.flush().unwrap();
}

/// Drops all entries, as after a snapshot that ends at `index`.
fn restart_log_at(opened: &Opened, index: u64) {
    let snapshot = LogId { index, term: TERM };
    let hard_state = state(TERM, 0, index);
    opened
        .log
        .persist(Some(snapshot), &[], Some(hard_state))
        .unwrap();
    opened.log.purge().unwrap();
}

/// Where the last record of a segment ends.
fn end_of_records(segment: &Path) -> usize {
    let content = fs::read(segment).unwrap();
    // The rest of the segment is preallocated.
    let last = content[..8 * SECTOR_BYTES]
        .iter()
        .rposition(|byte| *byte != 0);
    (last.unwrap() + 1).next_multiple_of(8)
}

#[test]
fn a_torn_manifest_without_tables_does_not_stop_a_first_start() {
    let host = Host::new("");
    let dir = directory::lock(&host.config).unwrap().open(None).unwrap();
    drop(loading::open_engine(&host.config, &dir).unwrap());
    drop(dir);

    let mut torn = fs::read(host.manifest()).unwrap();
    torn.resize(torn.len() + 2 * SECTOR_BYTES, 0);
    fs::write(host.manifest(), torn).unwrap();

    assert_eq!(host.disk_state(), Empty);
    drop(host.create(&founder(0, 1)));
    assert_eq!(host.disk_state(), Sound);
}

#[test]
fn a_store_that_has_lost_its_only_table_and_has_no_log_is_not_empty() {
    let host = Host::new("");
    drop(host.create(&founder(0, 1)));
    forget_first_start(&host);

    fs::remove_file(host.newest_table()).unwrap();
    assert_eq!(host.disk_state(), BadStore(Corrupt));
}

/// Leaves only the store, as a restore does.
fn forget_first_start(host: &Host) {
    fs::remove_file(host.last_segment()).unwrap();
    fs::remove_file(host.path("snap/origin")).unwrap();
}

#[test]
fn a_store_without_its_newest_table_goes_back_if_the_log_has_the_later_entries() {
    let host = Host::new("");
    let mut opened = host.create(&founder(0, 1));
    append(&opened, 4);
    flush_at(&mut opened, 5);
    drop(opened);

    fs::remove_file(host.newest_table()).unwrap();
    let opened = host.open();
    assert_eq!(opened.machine.last_applied().index, 1);
    assert_eq!(opened.log.last_index(), 5);
}

#[test]
fn a_store_does_not_go_back_if_the_log_is_trimmed_or_was_never_written() {
    for has_log in [true, false] {
        let host = Host::new("");
        let mut opened = host.create(&founder(0, 1));
        flush_at(&mut opened, 50);
        restart_log_at(&opened, 50);
        drop(opened);
        if !has_log {
            forget_first_start(&host);
        }

        fs::remove_file(host.newest_table()).unwrap();
        let manifest = fs::read(host.manifest()).unwrap();
        assert_eq!(host.disk_state(), BadStore(Corrupt), "log: {has_log}");
        assert!(
            fs::read(host.manifest()).unwrap() == manifest,
            "log: {has_log}"
        );
    }
}

/// Opening such a store for writing would delete the tables that only the lost records list.
#[test]
fn a_manifest_that_ends_before_the_log_begins_is_refused_and_costs_no_table() {
    let host = Host::new("");
    let mut opened = host.create(&founder(0, 1));
    let shortened = fs::read(host.manifest()).unwrap();
    flush_at(&mut opened, 50);
    restart_log_at(&opened, 50);
    drop(opened);

    let table = host.newest_table();
    fs::write(host.manifest(), shortened).unwrap();
    assert_eq!(host.disk_state(), BadStore(Corrupt));
    assert!(table.exists());
}

/// Until its first flush, the store of such a member is like that of a new one.
#[test]
fn a_young_member_without_its_log_gets_no_new_one() {
    let host = Host::new("");
    drop(host.create(&founder(0, 3)));

    let segment = host.last_segment();
    fs::remove_file(&segment).unwrap();
    assert_eq!(host.disk_state(), BadLog(Unreadable));
    assert!(!segment.exists());
}

#[derive(Clone, Copy)]
enum LogDamage {
    Truncation,
    Hole,
}

/// What the start of a sole member with these options finds after the damage.
fn state_after(damage: LogDamage, args: &str) -> DiskState {
    let host = Host::new(args);
    let opened = host.create(&founder(0, 1));
    append(&opened, 1);
    let segment = host.last_segment();
    let lost_from = end_of_records(&segment);
    append(&opened, 30);
    drop(opened);

    let mut content = fs::read(&segment).unwrap();
    match damage {
        LogDamage::Truncation => content.truncate(lost_from),
        LogDamage::Hole => content[lost_from..lost_from.next_multiple_of(SECTOR_BYTES)].fill(0),
    }
    fs::write(segment, content).unwrap();
    host.disk_state()
}

#[test]
fn a_sole_member_starts_on_a_log_that_has_lost_writes_only_by_force() {
    for damage in [LogDamage::Truncation, LogDamage::Hole] {
        assert_eq!(state_after(damage, ""), BadLog(Corrupt));
        assert_eq!(state_after(damage, "--force-new-cluster"), Sound);
    }
}

/// Without syncs, a power loss can cut the log.
#[test]
fn a_log_that_was_never_synced_may_be_truncated() {
    assert_eq!(
        state_after(LogDamage::Truncation, "--unsafe-no-fsync"),
        Sound
    );
}

#[test]
fn a_store_may_be_ahead_of_the_log_only_if_a_peer_has_sent_it() {
    for (voters, is_installed, expected) in [
        (1, false, BadLog(Corrupt)),
        (3, false, BadLog(Corrupt)),
        (3, true, Sound),
    ] {
        let host = Host::new("");
        let mut opened = host.create(&founder(0, voters));
        flush_at(&mut opened, 50);
        if is_installed {
            adopt(&opened.engine, opened.identity).unwrap();
        }
        drop(opened);

        assert_eq!(host.disk_state(), expected);
    }
}

#[test]
fn the_entries_after_an_installed_snapshot_survive_a_restart() {
    let host = Host::new("");
    let mut opened = host.create(&founder(0, 3));
    flush_at(&mut opened, 50);
    adopt(&opened.engine, opened.identity).unwrap();
    restart_log_at(&opened, 50);
    append(&opened, 3);
    drop(opened);

    assert_eq!(host.open().log.last_index(), 53);
}

/// No entry has that change, and dropping the store does not flush it.
#[test]
fn a_forced_new_cluster_is_durable_at_once() {
    let host = Host::new("");
    let mut opened = host.create(&founder(0, 3));
    opened.machine.force_alone(member_id(0), TERM).unwrap();
    drop(opened);

    assert_eq!(host.open().machine.conf().voters, [member_id(0)]);
}

#[test]
fn a_log_without_its_store_waits_for_a_volume_or_a_peer() {
    let host = Host::new("");
    drop(host.create(&founder(0, 3)));

    fs::remove_dir_all(host.path("snap")).unwrap();
    assert_eq!(host.disk_state(), BadStore(Unreadable));
    assert!(!host.path("snap/state").exists());
}

/// A join sets the store aside, then the log, and then forgets that the member has run.
#[test]
fn a_replacement_that_was_interrupted_is_not_sound_and_can_join_again() {
    for steps in 1..=3 {
        let host = Host::new("--initial-cluster-state=auto");
        record_peers(&host.create(&founder(0, 3)), 3);
        let dir = directory::lock(&host.config).unwrap().open(None).unwrap();
        dir.set_store_aside().unwrap();
        if steps >= 2 {
            dir.set_all_aside(&dir.wal_dir(None)).unwrap();
        }
        if steps >= 3 {
            dir.markers().remove(MarkerFile::Origin).unwrap();
        }
        drop(dir);

        let found = (steps, host.disk_state());
        assert!(
            matches!(found, (1, BadStore(_)) | (2, BadLog(_)) | (3, Empty)),
            "{found:?}"
        );

        let new = NewMember {
            start: Start::Joining,
            ..founder(3, 4)
        };
        drop(host.create(&new));
        assert_eq!(host.open().identity, new.identity);
        assert!(host.path("snap/set-aside/state/CURRENT").exists());
    }
}

/// A member of three voters with `auto`, whose log is replaced by one of `log_owner`.
fn with_log_of(log_owner: Identity) -> Host {
    let host = Host::new("--initial-cluster-state=auto");
    record_peers(&host.create(&founder(0, 3)), 3);

    let other = Host::new("");
    let member = NewMember {
        identity: log_owner,
        ..founder(0, 3)
    };
    drop(other.create(&member));
    fs::rename(other.last_segment(), host.last_segment()).unwrap();
    host
}

#[test]
fn the_log_of_a_former_id_leads_to_a_replacement_and_any_other_log_is_a_mistake() {
    let former = founder(9, 3).identity;
    let peer = founder(1, 3).identity;
    let foreign = Identity {
        cluster_id: CLUSTER_ID + 1,
        ..former
    };

    assert_eq!(with_log_of(former).disk_state(), Removed);
    for log_owner in [peer, foreign] {
        let error = with_log_of(log_owner).inspect().err().unwrap();
        assert!(error.to_string().contains("check --wal-dir"), "{error}");
    }
}
