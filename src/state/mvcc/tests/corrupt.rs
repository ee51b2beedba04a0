//! Tests that reading a corrupt row fails with an error that identifies the row.

use std::sync::Arc;

use super::{Fixture, all_at, get};
use crate::state::mvcc::{EventsRequest, ReadError, Store};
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
fn a_sweep_that_cannot_be_erased_fails_the_commit() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c", "d", "e"] {
        fixture.put(key, "");
    }
    overwrite(&fixture, Column::Deleted, b"r not a revision", b"");
    super::delete(&mut fixture.writer.begin(), "a", "z");
    assert!(fixture.writer.commit(9, 1).is_err());
}
