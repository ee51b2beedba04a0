//! Tests that reading a corrupt row fails with an error that identifies the row.

use std::sync::Arc;

use super::{Fixture, all_at, get, put};
use crate::state::mvcc::{EventRun, EventsRequest, ReadError, Store};
use crate::state::storage::{Batch, Column, Lookup as _, StorageError, keys};

/// Expects an error about this column and row.
fn assert_corrupt<T: std::fmt::Debug>(result: Result<T, ReadError>, column: &str, key: &str) {
    match result {
        Err(ReadError::Storage(StorageError::Corrupt {
            column: found,
            key: at,
            ..
        })) => {
            assert_eq!((found, at.as_str()), (column, key));
        }
        other => panic!("{other:?} is not about a corrupt row"),
    }
}

fn overwrite(fixture: &Fixture, column: Column, key: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(column, key, value);
    fixture.engine.write(batch).unwrap();
}

#[test]
fn a_current_row_of_another_key() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    let row = fixture.engine.get(Column::Current, b"a").unwrap().unwrap();
    overwrite(&fixture, Column::Current, b"b", &row);
    assert_corrupt(fixture.store.range(&all_at(0)), "current", "\"b\"");
    assert_corrupt(fixture.store.range(&get("b")), "current", "\"b\"");
}

#[test]
fn a_cut_or_missing_log_row() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    let key = keys::log(3, 0);
    let name = format!("\"{}\"", key.escape_ascii());
    let row = fixture.engine.get(Column::Log, &key).unwrap().unwrap();
    overwrite(&fixture, Column::Log, &key, &row[..row.len() - 1]);
    assert_corrupt(fixture.store.range(&all_at(2)), "log", &name);
    assert_corrupt(
        fixture.store.events(&EventsRequest::all(3, 10, 1000)),
        "log",
        &name,
    );
    let mut batch = Batch::new();
    batch.delete(Column::Log, &key);
    fixture.engine.write(batch).unwrap();
    assert_corrupt(fixture.store.range(&all_at(2)), "log", &name);
    assert_corrupt(
        fixture.store.events(&EventsRequest::all(2, 10, 1000)),
        "log",
        &name,
    );
    assert!(
        fixture.store.range(&all_at(0)).is_ok(),
        "current reads need no log"
    );
}

/// A watcher must not get the other events as if they were the whole revision.
#[test]
fn a_missing_event_among_those_of_one_revision() {
    for missing in 0..3 {
        let mut fixture = Fixture::new();
        fixture.command(|staged| {
            for key in ["a", "b", "c"] {
                put(staged, key, "");
            }
        });
        let key = keys::log(2, missing);
        let mut batch = Batch::new();
        batch.delete(Column::Log, &key);
        fixture.engine.write(batch).unwrap();

        let name = format!("\"{}\"", key.escape_ascii());
        let view = fixture.store.view().unwrap();
        let run = EventRun {
            revision: 2,
            subs: 0..3,
        };
        assert_corrupt(view.event_rows().read(&[run], false, 1000), "log", &name);
    }
}

#[test]
fn a_store_without_its_revision() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    let mut batch = Batch::new();
    batch.delete(Column::Current, keys::REVISION);
    fixture.engine.write(batch).unwrap();
    assert_corrupt(fixture.store.range(&all_at(0)), "current", "\"\"");
    let opened = Store::open(Arc::clone(&fixture.engine)).map(|_| ());
    assert!(matches!(opened, Err(StorageError::Corrupt { .. })));
}

/// Removes, one at a time, each row that another row refers to.
#[test]
fn a_check_finds_each_missing_row() {
    let mut fixture = Fixture::with(4);
    fixture.put("a", "large");
    fixture.put("a", "larger");
    fixture.put("b", "1");
    fixture.delete("b", "");
    assert!(fixture.store.check().problems.is_empty());
    let rows = [
        (Column::Current, b"a".to_vec()),
        (Column::Log, keys::log(3, 0).to_vec()),
        (Column::Log, keys::log(5, 0).to_vec()),
        (Column::Values, keys::log(2, 0).to_vec()),
        (Column::Values, keys::log(3, 0).to_vec()),
        (Column::Deleted, keys::deleted_by_revision(5, 0).to_vec()),
        (Column::Deleted, keys::deleted_by_key(b"b")),
    ];
    for (column, key) in rows {
        let row = fixture.engine.get(column, &key).unwrap();
        let row = row.expect("the row exists");
        let mut batch = Batch::new();
        batch.delete(column, &key);
        fixture.engine.write(batch).unwrap();
        let problems = fixture.store.check().problems;
        assert!(!problems.is_empty(), "{column:?} {}", key.escape_ascii());
        overwrite(&fixture, column, &key, &row);
    }
    assert!(fixture.store.check().problems.is_empty());
}

/// Puts a well-formed row in a place where it does not belong, one at a time.
#[test]
fn a_check_finds_each_row_that_contradicts_another() {
    let mut fixture = Fixture::with(4);
    let row =
        |fixture: &Fixture, column, key: &[u8]| fixture.engine.get(column, key).unwrap().unwrap();
    fixture.put("a", "1");
    fixture.put("large", "large");
    fixture.put("large", "larger");
    fixture.put("b", "1");
    let live_b = row(&fixture, Column::Current, b"b");
    fixture.delete("b", "");

    let mut other = Fixture::with(4);
    other.put("a", "2");
    let other_a = row(&other, Column::Current, b"a");
    for _ in 0..9 {
        other.put("a", "2");
    }
    let future_a = row(&other, Column::Current, b"a");
    let older_value = row(&fixture, Column::Values, &keys::log(3, 0));
    let put_of_revision_6 = row(&other, Column::Log, &keys::log(6, 0));

    let cases: [(Column, &[u8], _, &str); 5] = [
        (
            Column::Current,
            b"a",
            other_a,
            "differs from its last change",
        ),
        (
            Column::Current,
            b"a",
            future_a,
            "later than the store's revision",
        ),
        (
            Column::Current,
            b"b",
            live_b,
            "the deleted key still exists",
        ),
        (
            Column::Values,
            &keys::log(4, 0),
            older_value,
            "another revision than its row",
        ),
        (
            Column::Log,
            &keys::log(6, 0),
            put_of_revision_6,
            "a put at the deletion's revision",
        ),
    ];
    for (column, key, wrong_row, expected) in cases {
        let mut repair = Batch::new();
        match fixture.engine.get(column, key).unwrap() {
            Some(right_row) => repair.put(column, key, &right_row),
            None => repair.delete(column, key),
        }

        overwrite(&fixture, column, key, &wrong_row);
        let problems = format!("{:?}", fixture.store.check().problems);
        assert!(problems.contains(expected), "{expected}: {problems}");

        fixture.engine.write(repair).unwrap();
        assert_eq!(fixture.store.check().problems, []);
    }
}

#[test]
fn saved_counts_that_cannot_be_decoded_are_replaced() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    // The second key is in the format of an earlier release.
    let row_keys = [&b"sizes/a"[..], b"counts/\0\0\0\0"];
    for row_key in row_keys {
        overwrite(&fixture, Column::Meta, row_key, b"another layout");
    }
    let mut fixture = fixture.reopen();
    fixture.put("b", "2");
    assert_eq!(fixture.store.keys_total(), 2);
    for row_key in row_keys {
        assert_eq!(fixture.engine.get(Column::Meta, row_key), Ok(None));
    }
}

#[test]
fn saved_counts_that_contradict_the_log_are_replaced() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, "");
    }
    let before_deletions = fixture.store.revision();
    fixture.delete("a", "");
    fixture.delete("b", "");
    fixture.writer.prepare_close().unwrap();

    // The counts now claim an earlier revision, so a start would subtract both keys again.
    let head = fixture.engine.get(Column::Meta, b"sizes").unwrap();
    let mut head = head.unwrap().to_vec();
    head[..8].copy_from_slice(&before_deletions.to_be_bytes());
    overwrite(&fixture, Column::Meta, b"sizes", &head);

    let (store, _writer) = Store::open(fixture.engine.clone()).unwrap();
    assert_eq!(store.keys_total(), 1);
}

#[test]
fn a_sweep_that_cannot_be_erased_fails_the_commit() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c", "d", "e"] {
        fixture.put(key, "");
    }
    overwrite(&fixture, Column::Deleted, b"r not a revision", b"");
    super::delete(&mut fixture.writer.begin(), "a", "z");
    assert!(fixture.writer.commit(9, 1).is_err());
}

/// The index is in memory, and a block for each key would take as much as the keys.
#[test]
fn counts_that_are_made_anew_have_several_keys_in_a_block() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, "");
    }
    overwrite(&fixture, Column::Meta, b"sizes", b"another layout");

    let fixture = fixture.reopen();
    let committed = fixture.store.shared().load();
    assert_eq!(committed.counts.fence_below(None), b"");
}

/// Each of these rows is well-formed, and a read of it succeeds.
#[test]
fn a_current_row_that_the_history_does_not_lead_to() {
    let mut fixture = Fixture::new();
    let row = |fixture: &Fixture, key| fixture.engine.row(Column::Current, key).unwrap().unwrap();
    fixture.put("a", "1");
    let outdated = row(&fixture, b"a");
    fixture.put("a", "2");
    let sound = row(&fixture, b"a");
    let mut other_value = sound.clone();
    *other_value.last_mut().unwrap() = b'3';

    let is_sound = |fixture: &Fixture| {
        let no_pause = || Ok::<(), StorageError>(());
        let state = fixture.store.changes().unwrap();
        state.current_keys_match_history(&no_pause).unwrap()
    };
    for wrong in [&outdated, &other_value] {
        overwrite(&fixture, Column::Current, b"a", wrong);
        assert!(!is_sound(&fixture));
    }

    let mut batch = Batch::new();
    batch.delete(Column::Current, b"a");
    fixture.engine.write(batch).unwrap();
    assert!(!is_sound(&fixture));

    overwrite(&fixture, Column::Current, b"a", &sound);
    assert!(is_sound(&fixture));
}
