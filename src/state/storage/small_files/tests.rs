//! Tests the limit on the number of files, against a real RocksDB.

use std::collections::BTreeMap;
use std::fs;

use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};

use super::*;
use crate::state::storage::tests::{open, put, wait_for_compactions};
use crate::state::storage::{
    Batch, Collection, Column, Engine, HeldFiles, Lookup as _, RewriteError, RewriteScope, Settings,
};

/// 2 KB that do not compress.
fn value(number: u64) -> Vec<u8> {
    let mut value = vec![0; 2000];
    StdRng::seed_from_u64(number).fill_bytes(&mut value);
    value
}

/// Makes a table in each column, and a blob file.
fn flush_row(engine: &Engine, number: u64) {
    for column in Column::ALL {
        put(engine, column, &number.to_be_bytes(), &value(number));
    }
    engine.flush().unwrap();
}

fn flush_rows(engine: &Engine, count: u64) {
    for number in 0..count {
        flush_row(engine, number);
    }
}

/// Runs one collection if it is due, and returns the bytes of the moved values.
fn collect(engine: &Engine) -> Result<Option<u64>, RewriteError> {
    let Some(mut collection) = Collection::begin(engine)? else {
        return Ok(None);
    };
    let mut moved_bytes = 0;
    while let Some(bytes) = collection.step(engine)? {
        moved_bytes += bytes;
    }
    collection.finish(engine)?;
    Ok(Some(moved_bytes))
}

/// Works as the chore does, until nothing is due. Returns the bytes of the moved values.
fn settle(engine: &Engine) -> u64 {
    let mut moved_bytes = 0;
    for _ in 0..100 {
        wait_for_compactions(engine);
        if engine.merge_small_tables().unwrap() {
            continue;
        }
        match collect(engine).unwrap() {
            Some(bytes) => moved_bytes += bytes,
            None => return moved_bytes,
        }
    }
    panic!("the merges do not end");
}

fn assert_few_files_with_rows(engine: &Engine, count: u64) {
    let generation = engine.generation();
    assert!(generation.blobs().files <= FIXED_FILES);
    for column in Column::ALL {
        assert!((1..=FIXED_FILES).contains(&generation.tables(column)));
        for number in 0..count {
            let found = engine.get(column, &number.to_be_bytes());
            assert_eq!(found, Ok(Some(value(number))));
        }
    }
}

#[test]
fn a_merge_leaves_out_a_file_that_is_larger_than_the_others_together() {
    for (sizes, expected) in [
        (&[90, 9, 1, 2, 1][..], &[1, 2, 1][..]),
        (&[1, 1, 2, 9], &[1, 1, 2]),
        (&[1, 9, 1], &[1, 9, 1]),
        (&[90, 9, 1], &[9, 1]),
    ] {
        assert_eq!(without_large_ends(sizes, |bytes| *bytes), expected);
    }
}

#[test]
fn a_growing_store_keeps_few_files_and_rewrites_little() {
    const ROUNDS: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut moved_bytes = 0;
    for number in 0..ROUNDS {
        flush_row(&engine, number);
        moved_bytes += settle(&engine);
        assert_few_files_with_rows(&engine, 1);
    }

    assert_few_files_with_rows(&engine, ROUNDS);
    // Merging all small files each time would move each value more than four times.
    assert!(moved_bytes < 3 * ROUNDS * 2000, "{moved_bytes}");
}

#[test]
fn a_store_with_many_files_heals_unless_it_is_copied_or_has_no_room() {
    let dir = tempfile::tempdir().unwrap();
    flush_rows(&open(dir.path()), 70);
    let engine = open(dir.path());

    let hold = engine.hold(HeldFiles::RaftLog).unwrap();
    assert_eq!(settle(&engine), 0);
    drop(hold);
    let full = DiskBudget::with_free(0);
    assert!(!tables::merge_once(&engine, Column::Log, &full).unwrap());
    assert!(engine.generation().tables(Column::Log) > FIXED_FILES);

    settle(&engine);
    drop(engine);
    assert_few_files_with_rows(&open(dir.path()), 70);
}

#[test]
fn no_merge_takes_the_free_space_that_the_reserve_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush_rows(&engine, 30);
    wait_for_compactions(&engine);

    // This engine has no ballast, and its reserve lacks more than the disk has.
    engine.reserve().refill(1 << 60, 0).unwrap();
    assert!(!engine.merge_small_tables().unwrap());
    assert_eq!(collect(&engine).unwrap(), None);

    engine.reserve().refill(0, 0).unwrap();
    settle(&engine);
    assert_few_files_with_rows(&engine, 30);
}

#[test]
fn files_that_do_not_fit_are_read_again_only_with_more_room() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush_rows(&engine, 28);
    let generation = engine.generation();
    let tight = DiskBudget::with_free(20_000);
    let chosen = blobs::choose(&engine, &generation, &tight, 0);
    assert_eq!(chosen, Ok(Vec::new()));

    // From here on, a search fails if it reads the files.
    let number = generation.blob_files().unwrap()[0].number;
    fs::write(dir.path().join(format!("{number:06}.blob")), "").unwrap();
    let chosen = blobs::choose(&engine, &generation, &tight, 0);
    assert_eq!(chosen, Ok(Vec::new()));

    let roomy = DiskBudget::with_free(1 << 20);
    blobs::choose(&engine, &generation, &roomy, 0).unwrap_err();
}

#[test]
fn a_rewrite_merges_blob_files_without_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush_rows(&engine, 30);
    engine.rewrite(RewriteScope::All, u64::MAX).unwrap();
    assert_few_files_with_rows(&engine, 30);
}

#[test]
fn merges_on_level_0_keep_the_newest_row_of_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    engine.generation().fit_merges(0).unwrap();
    let mut random = StdRng::seed_from_u64(1);
    let mut expected = BTreeMap::new();
    for round in 0..100 {
        let key = [random.random_range(0..40_u8)];
        let value = random.random_bool(0.6).then(|| value(round).repeat(4));
        let mut batch = Batch::new();
        match &value {
            Some(value) => batch.put(Column::Current, &key, value),
            None => batch.delete(Column::Current, &key),
        }
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        expected.insert(key, value);

        settle(&engine);
        assert!(engine.generation().tables(Column::Current) <= FIXED_FILES);
        for (key, value) in &expected {
            assert_eq!(&engine.get(Column::Current, key).unwrap(), value);
        }
    }
}

#[test]
fn files_that_are_small_only_by_compression_stay() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings {
        memtable_bytes: 1 << 20,
        ..Settings::default()
    };
    let engine = Engine::open(dir.path(), &settings).unwrap();
    for number in 0..30 {
        put(&engine, Column::Values, &[number], &vec![0; 1 << 20]);
        engine.flush().unwrap();
    }
    assert_eq!(settle(&engine), 0);
    assert_eq!(engine.generation().blobs().files, 30);
}

#[test]
fn a_damaged_file_ends_the_merges_but_not_the_writes() {
    for column in [Some(Column::Log), Some(Column::Values), None] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        flush_rows(&engine, 28);
        wait_for_compactions(&engine);
        let generation = engine.generation();
        let mut tables = generation.db.live_files().unwrap();
        tables.retain(|table| Some(&*table.column_family_name) == column.map(Column::name));
        let name = match tables.get(14) {
            Some(table) => table.name.replace('/', ""),
            None => format!("{:06}.blob", generation.blob_files().unwrap()[14].number),
        };
        let mut bytes = fs::read(dir.path().join(&name)).unwrap();
        bytes[..40].fill(0xff);
        fs::write(dir.path().join(&name), bytes).unwrap();

        match column {
            Some(Column::Log) => assert!(engine.merge_small_tables().is_err()),
            Some(_) => assert!(collect(&engine).is_err()),
            None => assert!(Collection::begin(&engine).is_err()),
        }
        assert!(engine.damage().is_some(), "{name}");
        assert_eq!(settle(&engine), 0);
        flush_row(&engine, 28);
    }
}

#[test]
fn a_store_knows_when_its_files_outnumber_its_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = Engine::open(dir.path(), &Settings::default()).unwrap();
    flush_rows(&engine, 2);
    assert!(!engine.is_short_of_descriptors());
    engine.memory.descriptors = 40;
    assert!(engine.is_short_of_descriptors());
}

#[test]
fn tables_that_are_gone_are_no_error() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush_rows(&engine, 2);
    let generation = engine.generation();
    let mut tables = generation.db.live_files().unwrap();
    tables.retain(|table| table.column_family_name == Column::Log.name());
    assert_eq!(generation.join_tables(Column::Log, &tables), Ok(true));
    assert_eq!(generation.join_tables(Column::Log, &tables), Ok(false));
}

#[test]
fn no_column_has_periodic_rewrites() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let paths = fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
    let files = paths.filter(|path| path.to_string_lossy().contains("/OPTIONS-"));
    let options = fs::read_to_string(files.max().unwrap()).unwrap();
    let turned_off = options.matches("periodic_compaction_seconds=0\n");
    assert_eq!(turned_off.count(), Column::ALL.len());
}
