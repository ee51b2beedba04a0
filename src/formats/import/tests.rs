//! Tests of cases that are hard to provoke in a real etcd. The other cases are in `tests/formats`.

use super::*;
use crate::formats::wal::HardState;

fn entry(index: u64, data: Vec<u8>) -> Entry {
    Entry {
        index,
        term: 2,
        data: data.into(),
        ..Entry::default()
    }
}

/// A log that has the entries 5 to 8 and a vote for member 9, all in term 2.
fn log(commit: u64) -> wal::LogContents {
    wal::LogContents {
        hard_state: HardState {
            term: 2,
            vote: 9,
            commit,
            ..HardState::default()
        },
        snapshots: vec![(4, 2).into()],
        entries: (5..=8).map(|index| entry(index, Vec::new())).collect(),
    }
}

fn tail(database: impl Into<LogId>, commit: u64) -> Result<Tail, String> {
    Tail::after(database.into(), log(commit))
}

#[test]
fn the_tail_continues_the_database() {
    for (case, database, base_term, entries, term_vote_commit) in [
        ("entries after the commit index", (5, 2), 2, 3, (2, 9, 6)),
        ("an old commit index", (7, 2), 2, 1, (2, 9, 7)),
        ("the term from an entry", (5, 0), 2, 3, (2, 9, 6)),
        ("the term from a snapshot", (4, 0), 2, 4, (2, 9, 6)),
        ("a short log", (10, 2), 2, 0, (2, 9, 10)),
        ("a deposed leader's entries", (7, 3), 3, 0, (3, 0, 7)),
    ] {
        let database = LogId::from(database);
        let tail = tail(database, 6).unwrap();
        let HardState {
            term, vote, commit, ..
        } = tail.hard_state;
        assert_eq!(tail.base, (database.index, base_term).into(), "{case}");
        assert_eq!(tail.entries.len(), entries, "{case}");
        assert_eq!((term, vote, commit), term_vote_commit, "{case}");
    }
}

#[test]
fn entries_that_a_snapshot_has_replaced_are_dropped() {
    let log = wal::LogContents {
        snapshots: vec![(6, 3).into()],
        ..log(6)
    };
    let tail = Tail::after((6, 3).into(), log).unwrap();
    assert_eq!((tail.base, tail.entries.len()), ((6, 3).into(), 0));
}

#[test]
fn a_gap_is_refused() {
    assert!(tail((2, 2), 6).unwrap_err().contains("are missing"));
    assert!(tail((5, 2), 9).unwrap_err().contains("are missing"));
    assert!(tail((10, 0), 6).unwrap_err().contains("lacks entry 10"));
}

#[test]
fn a_restore_is_unused_until_its_log_or_its_database_advances() {
    for (case, log_term, snapshot, applied_index, is_unused) in [
        ("just restored", 1, (3, 1), 3, true),
        ("has voted with this log", 2, (3, 1), 3, false),
        ("has run with another log", 1, (3, 1), 4, false),
        ("founded, and not restored", 1, (0, 0), 3, false),
    ] {
        let mut log = wal::LogContents::default();
        log.hard_state.term = log_term;
        log.snapshots.push(snapshot.into());
        let found = source::is_unused_restore(&log, applied_index);
        assert_eq!(found, is_unused, "{case}");
    }
}

/// The rows of a database with a storage version, at index 7 and term 9.
fn rows(cluster_version: Option<&str>) -> snapshot::ClusterRows {
    let version = |text| snapshot::parse_version(text).unwrap();
    let mut rows = snapshot::ClusterRows::default();
    rows.cluster.applied = (7, 9).into();
    rows.cluster.version = cluster_version.map(version);
    rows.storage_version = Some(version("3.7.0"));
    rows
}

#[test]
fn rows_that_a_restore_has_left_are_not_trusted() {
    for (cluster_version, term, is_reliable) in [
        (Some("3.6.0"), 2, true),
        (Some("3.5.0"), 2, false),
        (Some("3.4.0"), 2, false),
        (None, 2, false),
        (Some("3.7.0"), 1, false),
    ] {
        let found = source::has_reliable_members(&rows(cluster_version), LogId { index: 7, term });
        assert_eq!(found, is_reliable, "{cluster_version:?} {term}");
    }
    // With the stale term, entry 8 would count as a deposed leader's, and would be dropped.
    let applied = source::applied_in(&rows(Some("3.4.0")), &log(6), false);
    let tail = tail(applied, 6).unwrap();
    assert_eq!((tail.base, tail.entries.len()), ((7, 2).into(), 1));
}
