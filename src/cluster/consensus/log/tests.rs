//! Tests three things: opening a log that disagrees with the store, reading a real log through
//! raft's interface, and converting raft-engine logs.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use raft::{GetEntriesContext, Storage as _};
use tempfile::TempDir;

use super::*;
use crate::cluster::consensus::NoSnapshots;
use crate::cluster::consensus::replica::LogView;
use crate::formats::wal::EntryType;
use crate::formats::wal::tests::{OWNER, state};

/// Entries like those in `tests/data/raft-engine`.
fn entries(indexes: Range<u64>, term: u64) -> Vec<Entry> {
    let entry = |index| Entry {
        index,
        term,
        data: format!("data of {index} in {term}").into(),
        ..Entry::default()
    };
    indexes.map(entry).collect()
}

fn open_at(dir: &TempDir, applied: impl Into<LogId>) -> Result<Wal, ConsensusStartError> {
    let settings = WalSettings::on_disk(dir.path());
    open(
        &settings,
        OWNER,
        applied.into(),
        &[Member::default()],
        0.into(),
        Losses::Accepted,
        false,
    )
}

/// A log with the entries 2 to 10 of term 2, committed up to 4, and a vote in term 3.
fn ten_entries() -> (TempDir, Wal) {
    let dir = tempfile::tempdir().unwrap();
    let log = open_at(&dir, FIRST_ENTRY).unwrap();
    log.persist(None, &entries(2..11, 2), Some(state(3, 9, 4)))
        .unwrap();
    (dir, log)
}

#[test]
fn the_log_restarts_only_if_it_lacks_the_last_applied_entry() {
    for (applied, last_index, hard_state) in [
        ((5, 2), 10, state(3, 9, 5)),
        ((5, 3), 5, state(3, 9, 5)),
        ((20, 4), 20, state(4, 0, 20)),
    ] {
        let (dir, _) = ten_entries();
        let expected = Recovered {
            hard_state,
            truncated: applied.into(),
            last_index,
        };
        for _ in 0..2 {
            let log = open_at(&dir, applied).unwrap();
            assert_eq!(recovered(&log, LogId::from(applied).index), expected);
        }
    }
}

#[test]
fn a_store_that_contradicts_a_committed_entry_is_refused() {
    let (dir, _) = ten_entries();
    let error = open_at(&dir, (4, 3)).err().unwrap();
    assert!(matches!(
        error,
        ConsensusStartError::OtherHistory { index: 4 }
    ));
}

#[test]
fn raft_sees_unwritten_entries_in_place_of_stored_ones() {
    let (_dir, log) = ten_entries();
    let (start, log) = (recovered(&log, 1), Arc::new(log));
    let mut view = LogView::new(log, start, 0, Default::default(), Box::new(NoSnapshots));
    view.append(&entries(6..9, 3));
    view.truncate(LogId { index: 2, term: 2 });
    assert_eq!((view.first_index(), view.last_index()), (Ok(3), Ok(8)));
    assert_eq!(
        [1, 2, 5, 6, 9].map(|index| view.term(index).ok()),
        [None, Some(2), Some(2), Some(3), None]
    );

    let read = |low, max_bytes| view.entries(low, 9, max_bytes, GetEntriesContext::empty(false));
    assert!(read(2, None).is_err());
    let all = [entries(0..6, 2), entries(6..9, 3)].concat();
    for low in 3..9 {
        for (max_bytes, count) in [(Some(0), 1), (Some(100), 2), (None, 9)] {
            let expected = all.iter().skip(low as usize).take(count);
            assert!(
                read(low, max_bytes).unwrap().iter().eq(expected),
                "{low} {max_bytes:?}"
            );
        }
    }
}

/// The entry before the first entry of the log in `tests/data/raft-engine`, which
/// raft-engine 0.4.2 wrote with files of 1 KB. That log was cleared once, and has rewritten
/// entries, replaced entries and a recycled last file.
const OLD_BASE: LogId = LogId {
    index: 300,
    term: 3,
};

/// Copies the log in `tests/data/raft-engine`. Returns the paths of its `.raftlog` files in order.
fn copy_old_log(to: &TempDir) -> Vec<PathBuf> {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/raft-engine");
    let mut paths = Vec::new();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let path = to.path().join(file.file_name());
        fs::copy(file.path(), &path).unwrap();
        paths.push(path);
    }
    paths.retain(|path| path.extension().is_some_and(|end| end == "raftlog"));
    paths.sort();
    paths
}

#[test]
fn an_interrupted_conversion_is_repeated_or_finished() {
    let dir = tempfile::tempdir().unwrap();
    let assert_converted = || {
        let log = open_at(&dir, OLD_BASE).unwrap();
        let expected = [entries(301..330, 3), entries(330..336, 4)].concat();
        let converted = log.read(301, log.last_index() + 1, u64::MAX);
        assert_eq!(converted.unwrap(), expected);
        assert_eq!(log.hard_state(), state(4, 2, 334));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    };
    copy_old_log(&dir);
    fs::write(dir.path().join("0.tmp"), [7; 10_000]).unwrap();
    assert_converted();
    fs::remove_file(copy_old_log(&dir).pop().unwrap()).unwrap();
    assert_converted();
}

#[test]
fn a_damaged_old_log_is_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    // Only the last three files are in use. The earlier ones are waiting to be recycled.
    for file in copy_old_log(&dir).into_iter().rev().take(3) {
        let content = fs::read(&file).unwrap();
        // Damage each byte of the first batch in turn: its header, entries and items.
        for byte in 69..125 {
            let mut damaged = content.clone();
            damaged[byte] ^= 0x10;
            fs::write(&file, &damaged).unwrap();
            let error = open_at(&dir, OLD_BASE).err().unwrap().to_string();
            assert!(
                error.contains(&format!("{} is damaged at byte 69:", file.display())),
                "{error}"
            );
            assert_eq!(fs::read(&file).unwrap(), damaged);
        }
        fs::write(&file, content).unwrap();
    }
}

#[test]
fn a_torn_end_of_an_old_log_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let last = copy_old_log(&dir).pop().unwrap();
    let content = fs::read(&last).unwrap();
    let entry = content.windows(8).position(|window| window == b"335 in 4");
    fs::write(last, &content[..entry.unwrap()]).unwrap();
    assert_eq!(open_at(&dir, OLD_BASE).unwrap().last_index(), 334);
}

/// A new etcd log begins with one entry for each founder (initial member). A founder that runs etcd
/// would panic if a leader replaced one of these entries. The expected bytes are from the log of
/// etcd 3.7.4.
#[test]
fn a_new_log_begins_with_etcds_entry_for_each_founder() {
    let dir = tempfile::tempdir().unwrap();
    let founder = |id, name: &str, port| Member {
        id,
        name: name.to_owned(),
        peer_ur_ls: vec![format!("https://localhost:{port}")],
        ..Member::default()
    };
    let founders = [
        founder(0xac4e_c652_f10e_5b49, "TestMixed-test-1", 20008),
        founder(0xbf19_ae44_19db_00dc, "TestMixed-test-2", 20013),
    ];
    let settings = WalSettings::on_disk(dir.path());
    let log = open(
        &settings,
        OWNER,
        FIRST_ENTRY,
        &founders,
        0.into(),
        Losses::Refused,
        false,
    )
    .unwrap();
    assert_eq!((log.last_index(), log.term(2)), (2, Some(1)));
    assert_eq!(log.hard_state().commit, 1);
    let expected = b"\x10\x00\x18\xdc\x81\xec\xce\xc1\xc8\xeb\x8c\xbf\x01\x22\x5c\
        {\"id\":13770228943176794332,\"peerURLs\":[\"https://localhost:20013\"],\
        \"name\":\"TestMixed-test-2\"}";
    let entries = log.read(2, 3, u64::MAX).unwrap();
    assert_eq!(entries[0].entry_type, EntryType::EntryConfChange);
    assert_eq!(entries[0].data, expected[..]);
}
