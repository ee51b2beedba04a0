//! Tests of the collection of garbage, against a real RocksDB.

use std::ops::Range;

use super::*;
use crate::state::storage::rewrite::Rewrite;
use crate::state::storage::tests::open;
use crate::state::storage::{Bulk, HeldFiles, Lookup as _};

fn value(key: [u8; 2]) -> Vec<u8> {
    key.repeat(1000)
}

/// Writes one file of ten values for each element, and deletes that many of the values.
fn fill(engine: &Engine, deleted: &[u8]) {
    for file in 0..deleted.len() as u8 {
        let mut batch = Batch::new();
        for key in (0..10).map(|index| [file, index]) {
            batch.put(Column::Values, &key, &value(key));
        }
        engine.write(batch).unwrap();
        engine.flush().unwrap();
    }
    for (file, count) in (0..).zip(deleted) {
        delete(engine, file, 0..*count);
    }
    let merge = |rewrite: &Rewrite<'_>| rewrite.tables_in(Column::Values, Vec::new(), &[u8::MAX]);
    engine.with_rewrite(RewriteScope::All, 0, merge).unwrap();
}

fn delete(engine: &Engine, file: u8, indexes: Range<u8>) {
    let mut batch = Batch::new();
    indexes.for_each(|index| batch.delete(Column::Values, &[file, index]));
    engine.write(batch).unwrap();
}

fn assert_has_all_but(engine: &Engine, deleted: &[u8]) {
    for (file, count) in (0..).zip(deleted) {
        for key in (0..10).map(|index| [file, index]) {
            let expected = (key[1] >= *count).then(|| value(key));
            assert_eq!(engine.get(Column::Values, &key), Ok(expected), "{key:?}");
        }
    }
}

fn move_all(engine: &Engine) -> Collection {
    let mut collection = Collection::begin(engine).unwrap().unwrap();
    while collection.step(engine).unwrap().is_some() {}
    collection
}

fn numbers(engine: &Engine) -> Vec<u64> {
    let files = engine.generation().blob_files().unwrap();
    files.iter().map(|file| file.number).collect()
}

#[test]
fn the_files_with_the_most_garbage_are_chosen_until_a_fifth_is_left() {
    let chosen = |garbage: &[u64]| {
        let file = |(number, garbage_bytes): (u64, &u64)| BlobFile {
            number,
            records: 1,
            bytes: 100,
            garbage_bytes: *garbage_bytes,
        };
        let files = choose((0..).zip(garbage).map(file).collect());
        Vec::from_iter(files.iter().map(|file| file.number))
    };
    assert_eq!(chosen(&[]), [0; 0]);
    assert_eq!(chosen(&[20, 20, 20]), [0; 0]);
    assert_eq!(chosen(&[0, 0, 0, 0, 90]), [0; 0]);
    assert_eq!(chosen(&[10, 50, 90, 10]), [2, 1]);
    assert_eq!(chosen(&[50; 100]).len(), MAX_FILES);
}

#[test]
fn old_files_stay_and_files_with_garbage_go() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, deleted) = (open(dir.path()), [0, 1, 9, 0, 8]);
    fill(&engine, &deleted);
    let before = numbers(&engine);
    let hold = engine.hold(HeldFiles::RaftLog).unwrap();
    assert!(Collection::begin(&engine).unwrap().is_none());
    drop(hold);
    move_all(&engine).finish(&engine).unwrap();
    let after = numbers(&engine);
    assert_eq!(after[..3], [before[0], before[1], before[3]]);
    assert!(after.len() == 4 && after[3] > before[4], "{after:?}");
    assert!(Collection::begin(&engine).unwrap().is_none());
    drop(engine);
    assert_has_all_but(&open(dir.path()), &deleted);
}

#[test]
fn a_value_that_is_deleted_while_it_moves_stays_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&engine, &[5]);
    let mut collection = Collection::begin(&engine).unwrap().unwrap();
    collection.step(&engine).unwrap();
    let values = collection.read_values(&engine).unwrap();
    delete(&engine, 0, 5..7);
    assert_eq!(collection.put_values(&engine, values), Ok(0));
    while collection.step(&engine).unwrap().is_some() {}
    collection.finish(&engine).unwrap();
    assert_has_all_but(&engine, &[7]);
}

#[test]
fn a_collection_ends_when_the_disk_fills_up() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&engine, &[8, 9]);
    let (files, mut collection) = (
        numbers(&engine),
        Collection::begin(&engine).unwrap().unwrap(),
    );
    assert_eq!(collection.step(&engine).unwrap(), Some(0));
    let full = DiskBudget::with_free(0);
    assert_eq!(collection.step_within(&engine, full).unwrap(), None);
    collection.finish(&engine).unwrap();
    assert_eq!(numbers(&engine), files);
    assert_has_all_but(&engine, &[8, 9]);
}

/// The room that the next collection reserves.
fn reserved_bytes(engine: &Engine) -> u64 {
    let _collection = Collection::begin(engine).unwrap().unwrap();
    let budget = engine.disk_budget();
    budget.lasting_room_for(DiskUse::Optional) - budget.room_for(DiskUse::Optional)
}

#[test]
fn a_collection_reserves_the_restored_tables_that_its_last_step_rewrites() {
    const RESTORED_MIB: u8 = 70;
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    engine.generation().fit_merges(0).unwrap();
    fill(&engine, &[5]);

    // A restore keeps the values in the tables, here one in each.
    let mut large = vec![0_u8; 1 << 20];
    rand::fill(&mut large[..]);
    let mut bulk = Bulk::new(&engine, &[Column::Values]);
    for index in 0..RESTORED_MIB {
        bulk.put(Column::Values, &[1, index], &[&large]).unwrap();
    }
    bulk.finish().unwrap();
    assert!(reserved_bytes(&engine) < 3 << 20);

    // These deletions make a table on level 0 that spans all the others.
    delete(&engine, 0, 0..1);
    delete(&engine, 1, RESTORED_MIB - 1..RESTORED_MIB);
    engine.flush().unwrap();
    assert!(reserved_bytes(&engine) > u64::from(RESTORED_MIB) << 20);
}

#[test]
fn a_collection_that_waits_for_reads_reserves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&engine, &[5]);
    let _waiting = move_all(&engine);
    let budget = engine.disk_budget();
    assert_eq!(
        budget.room_for(DiskUse::Rewrite),
        budget.lasting_room_for(DiskUse::Rewrite)
    );
}

#[test]
fn a_crash_during_a_collection_loses_nothing() {
    for has_flushed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        fill(&engine, &[5, 6]);
        drop(move_all(&engine));
        if has_flushed {
            engine.flush().unwrap();
        }
        drop(engine);
        let engine = open(dir.path());
        assert_has_all_but(&engine, &[5, 6]);
        move_all(&engine).finish(&engine).unwrap();
        assert_has_all_but(&engine, &[5, 6]);
    }
}

#[test]
fn an_earlier_reader_keeps_its_values_and_their_file() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&engine, &[5]);
    let snapshot = engine.generation().snapshot();
    let finished = move_all(&engine).finish(&engine);
    assert!(matches!(finished, Err(RewriteError::Failed)));
    let found = snapshot.get(Column::Values, &[0, 9]).unwrap();
    assert_eq!(*found.unwrap(), value([0, 9]));
}

/// RocksDB writes and parses a new file for each change of an option.
#[test]
fn a_rewrite_changes_the_cutoff_only_while_it_empties_blob_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let newest_options = || {
        let entries = std::fs::read_dir(engine.generation().db.path()).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        let options = paths.filter(|path| path.to_string_lossy().contains("/OPTIONS-"));
        options.max().unwrap()
    };
    fill(&engine, &[5, 5]);

    engine.rewrite(RewriteScope::All, u64::MAX).unwrap();
    assert_eq!(engine.generation().blobs().garbage_bytes, 0);
    let after_first = newest_options();
    let text = std::fs::read_to_string(&after_first).unwrap();
    let (_, of_values) = text.split_once("[CFOptions \"values\"]").unwrap();
    let (_, cutoff) = of_values.split_once("collection_age_cutoff=").unwrap();
    assert!(cutoff.starts_with("0.000000"), "{cutoff}");

    engine.rewrite(RewriteScope::All, u64::MAX).unwrap();
    assert_eq!(newest_options(), after_first);
}
