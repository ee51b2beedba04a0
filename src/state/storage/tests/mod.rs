//! Tests of the engine against a real RocksDB, and fixtures for the modules that use it.

mod manifest;
pub(super) mod work;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use tempfile::TempDir;

use super::options::Memory;
use super::*;

impl Engine {
    pub(crate) fn rewrite_all(&self) {
        self.rewrite(RewriteScope::All, u64::MAX).unwrap();
    }
}

/// An engine in a temporary directory.
pub(crate) struct TempEngine {
    engine: Arc<Engine>,
    dir: TempDir,
}

impl TempEngine {
    fn new() -> TempEngine {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        TempEngine { engine, dir }
    }
}

impl Deref for TempEngine {
    type Target = Engine;

    fn deref(&self) -> &Engine {
        &self.engine
    }
}

/// In-memory `Meta` rows, for testing the lease and user tables without an engine.
#[derive(Default)]
pub(crate) struct MemoryRows(pub(crate) BTreeMap<Vec<u8>, Vec<u8>>);

impl MetaRows for MemoryRows {
    fn put_meta(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key.to_vec(), value.to_vec());
    }

    fn delete_meta(&mut self, key: &[u8]) {
        let existed = self.0.remove(key).is_some();
        assert!(existed, "deletes a row that is not there: {key:?}");
    }

    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]) {
        self.0.retain(|key, _| &key[..] < from || to <= &key[..]);
    }
}

impl MemoryRows {
    pub(crate) fn to_engine(&self) -> TempEngine {
        let engine = TempEngine::new();
        for (key, value) in &self.0 {
            put(&engine, Column::Meta, key, value);
        }
        engine
    }
}

pub(super) fn open(dir: &Path) -> Arc<Engine> {
    Arc::new(Engine::open(dir, &Settings::default()).unwrap())
}

/// Opens an engine without background compactions, for tests of what is cached or read from files.
pub(super) fn open_with_fixed_files(dir: &Path) -> Arc<Engine> {
    let settings = Settings {
        is_stepped: true,
        ..Settings::default()
    };
    Arc::new(Engine::open(dir, &settings).unwrap())
}

pub(super) fn put(engine: &Engine, column: Column, key: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(column, key, value);
    engine.write(batch).unwrap();
}

fn get(engine: &Engine, column: Column, key: &[u8]) -> Vec<u8> {
    engine.get(column, key).unwrap().expect("the row exists")
}

fn install(engine: &Engine, dir: &Path) -> Result<(), StorageError> {
    engine.switch(engine.open_next(dir)?)
}

#[test]
fn a_batch_is_applied_in_order_over_all_columns() {
    let engine = TempEngine::new();
    let mut batch = Batch::new();
    assert!(batch.is_empty());
    batch.put(Column::Log, b"a", b"1");
    batch.put_parts(Column::Current, b"a", &[b"x", b"", b"yz"]);
    batch.put(Column::Current, b"b", b"gone");
    batch.delete(Column::Current, b"b");
    batch.put(Column::Meta, b"m1", b"");
    batch.put(Column::Meta, b"m2", b"");
    batch.put(Column::Meta, b"n", b"");
    batch.delete_range(Column::Meta, b"m1", b"m2");
    batch.delete_range(Column::Meta, b"z", b"a");
    batch.put_shared(Column::Values, b"v", bytes::Bytes::from_static(b"large"));
    batch.put(Column::Values, b"w", b"");
    assert_eq!(batch.byte_size(), 28);
    engine.write(batch).unwrap();
    assert_eq!(get(&engine, Column::Log, b"a"), b"1");
    assert_eq!(get(&engine, Column::Current, b"a"), b"xyz");
    assert_eq!(engine.get(Column::Current, b"b").unwrap(), None);
    assert_eq!(get(&engine, Column::Values, b"v"), b"large");
    assert_eq!(get(&engine, Column::Values, b"w"), b"");
    let rows = engine.scan_prefix(Column::Meta, b"").unwrap();
    assert_eq!(rows, [(b"m2".to_vec(), vec![]), (b"n".to_vec(), vec![])]);
    assert_eq!(engine.scan_prefix(Column::Meta, b"m").unwrap().len(), 1);
}

#[test]
fn a_kill_loses_the_unflushed_writes_of_all_columns() {
    let (engine, left) = (TempEngine::new(), tempfile::tempdir().unwrap());
    for column in Column::ALL {
        put(&engine, column, b"before", b"");
    }
    engine.flush().unwrap();
    for column in Column::ALL {
        put(&engine, column, b"after", b"");
    }
    engine.copy_files(left.path()).unwrap();
    let survivor = open(left.path());
    for column in Column::ALL {
        let rows = survivor.scan_prefix(column, b"").unwrap();
        assert_eq!(rows, [(b"before".to_vec(), vec![])]);
    }
}

#[test]
fn a_checkpoint_holds_everything_written() {
    let engine = TempEngine::new();
    put(&engine, Column::Current, b"key", b"value");
    let copy = engine.dir.path().join("copy");
    engine.checkpoint(&copy).unwrap();
    put(&engine, Column::Current, b"key", b"later");
    let copy = open(&copy);
    assert_eq!(get(&copy, Column::Current, b"key"), b"value");
}

/// Copies a directory as a crash would leave it. Starts over if RocksDB removes a file meanwhile,
/// because the copy would be inconsistent.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    while let Err(error) = try_copy_dir(from, to) {
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
        fs::remove_dir_all(to).unwrap();
    }
}

fn try_copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            try_copy_dir(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

/// Returns an engine with rows in each column. Also writes a checkpoint of another engine to the
/// directory `incoming`.
fn with_incoming(root: &Path) -> Arc<Engine> {
    let other = TempEngine::new();
    let engine = open(&root.join("state"));
    for column in Column::ALL {
        put(&other, column, b"key", b"new");
        put(&engine, column, b"key", b"old");
        put(&engine, column, b"gone", b"old");
    }
    engine.flush().unwrap();
    fs::create_dir(root.join("incoming")).unwrap();
    other.checkpoint(&root.join("incoming/1")).unwrap();
    engine
}

fn is_new(engine: &Engine) -> bool {
    let values = Column::ALL.map(|column| engine.get(column, b"key").unwrap().unwrap());
    let is_new = values[0] == b"new";
    for (column, value) in Column::ALL.into_iter().zip(values) {
        assert_eq!(value == b"new", is_new, "{column:?}");
        let is_gone = engine.get(column, b"gone").unwrap().is_none();
        assert_eq!(is_gone, is_new, "{column:?}");
    }
    is_new
}

/// The sorted names in a directory.
pub(super) fn names(dir: &Path) -> Vec<String> {
    let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(name).collect();
    names.sort();
    names
}

#[test]
fn an_installed_state_takes_the_place_of_the_old_one() {
    let root = tempfile::tempdir().unwrap();
    let engine = with_incoming(root.path());
    put(&engine, Column::Current, b"unflushed", b"");
    let before = engine.generation();
    let snapshot = before.snapshot();
    let mut rows = before.rows(Column::Log, Bounds::default());
    rows.seek(b"");
    install(&engine, &root.path().join("incoming/1")).unwrap();
    assert!(is_new(&engine));
    assert_eq!(engine.sizes.buffered_bytes(), 0);
    assert_eq!(engine.unflushed_bytes(), 0);
    // Existing readers still see the old state.
    assert_eq!(rows.row().unwrap().unwrap(), (&b"gone"[..], &b"old"[..]));
    rows.step();
    assert_eq!(rows.row().unwrap().unwrap(), (&b"key"[..], &b"old"[..]));
    let old = snapshot.get(Column::Meta, b"key").unwrap().unwrap();
    assert_eq!(&*old, b"old");
    assert!(root.path().join("state").exists(), "it is still read");

    put(&engine, Column::Current, b"later", b"");
    engine.flush().unwrap();
    drop((rows, old));
    drop((snapshot, before));
    // The old files are removed once their last reader is dropped.
    for _ in 0..1000 {
        if !root.path().join("state").exists() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    assert_eq!(names(root.path()), ["incoming", "state-2", "state.current"]);
    drop(engine);
    let engine = open(&root.path().join("state"));
    assert!(is_new(&engine));
    assert!(engine.get(Column::Current, b"later").unwrap().is_some());
    // Install a second snapshot.
    let other = TempEngine::new();
    put(&other, Column::Log, b"third", b"");
    other.checkpoint(&root.path().join("incoming/2")).unwrap();
    install(&engine, &root.path().join("incoming/2")).unwrap();
    assert!(engine.get(Column::Log, b"third").unwrap().is_some());
    assert!(root.path().join("state-3").exists());
}

#[test]
fn a_crash_at_any_step_of_an_install_leaves_one_of_the_two_states() {
    let root = tempfile::tempdir().unwrap();
    let (state, copies) = (root.path().join("live"), root.path().join("copies"));
    let engine = with_incoming(&state);
    let mut steps = 0;
    let mut crash = |expected_new: bool| {
        steps += 1;
        let copy = copies.join(steps.to_string());
        copy_dir(&state, &copy);
        let engine = open(&copy.join("state"));
        assert_eq!(is_new(&engine), expected_new, "step {steps}");
        let expected: &[&str] = match expected_new {
            true => &["incoming", "state-2", "state.current"],
            false => &["incoming", "state"],
        };
        assert_eq!(names(&copy), expected, "step {steps}");
        // The recovered state accepts writes.
        put(&engine, Column::Current, b"later", b"");
        engine.flush().unwrap();
    };
    crash(false);
    let next = engine.open_next(&state.join("incoming/1")).unwrap();
    crash(false);
    let mut own = Batch::new();
    own.put(Column::Meta, b"identity", b"mine");
    engine.write_next(&next, own).unwrap();
    crash(false);
    // The marker file has no effect until it is renamed to `state.current`.
    fs::write(state.join("state.current.new"), "state-2\n").unwrap();
    let copy = copies.join("aside");
    copy_dir(&state, &copy);
    let reopened = open(&copy.join("state"));
    assert!(!is_new(&reopened));
    engine.switch(next).unwrap();
    crash(true);
    put(&engine, Column::Current, b"later", b"");
    engine.flush().unwrap();
    crash(true);
    assert_eq!(get(&engine, Column::Meta, b"identity"), b"mine");
}

#[test]
fn an_invalid_checkpoint_is_not_installed() {
    let root = tempfile::tempdir().unwrap();
    let engine = with_incoming(root.path());
    let dir = root.path().join("incoming/1");
    fs::write(dir.join("CURRENT"), "MANIFEST-nonsense\n").unwrap();
    install(&engine, &dir).unwrap_err();
    assert!(!is_new(&engine));
    install(&engine, &root.path().join("incoming/missing")).unwrap_err();
    // The old state is intact.
    put(&engine, Column::Current, b"later", b"");
    engine.flush().unwrap();
    drop(engine);
    let engine = open(&root.path().join("state"));
    assert!(!is_new(&engine));
    assert_eq!(names(root.path()), ["incoming", "state"]);
}

#[test]
fn a_snapshot_outlives_changes_and_its_engine() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    put(&engine, Column::Current, b"key", b"old");
    let snapshot = engine.generation().snapshot();
    put(&engine, Column::Current, b"key", b"new");
    engine.rewrite_all();
    drop(engine);
    let value = snapshot.get(Column::Current, b"key").unwrap().unwrap();
    assert_eq!(&*value, b"old");
}

const MIB: u64 = 1 << 20;

/// An empty store must report a size of 0, because etcd's own tests set tiny quotas.
#[test]
fn sizes_follow_what_is_written_and_removed() {
    let engine = TempEngine::new();
    assert_eq!(engine.total_bytes(), 0);
    let value = incompressible(1 << 20);
    for n in 0..8u8 {
        put(&engine, Column::Log, &keys::log(i64::from(n), 0), &value);
        assert!(engine.total_bytes() >= (u64::from(n) + 1) * MIB);
    }
    engine.flush().unwrap();
    assert_eq!(engine.total_bytes() / MIB, 8);
    assert!(engine.live_bytes(0) <= engine.total_bytes());
    engine.rewrite_all();

    // The log has a single file. One of its rows is outside the range, so the file is kept.
    let generation = engine.generation();
    generation.drop_log_after_flush(&keys::log(6, u32::MAX));
    engine.flush().unwrap();
    assert!(engine.total_bytes() >= 8 * MIB);
    engine.rewrite_all();
    assert_eq!(engine.total_bytes() / MIB, 1);
    assert!(engine.get(Column::Log, &keys::log(7, 0)).unwrap().is_some());

    generation.drop_log_after_flush(&keys::log(7, u32::MAX));
    assert!(engine.total_bytes() >= MIB, "not before a flush");
    engine.flush().unwrap();
    assert_eq!(engine.total_bytes() / MIB, 0);
}

fn incompressible(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::fill(&mut bytes[..]);
    bytes
}

/// Defragmentation must also reclaim space in the blob files.
#[test]
fn overwritten_large_values_are_counted_and_their_space_comes_back() {
    let engine = TempEngine::new();
    let value = incompressible(1 << 20);
    for round in 0..3u8 {
        for key in 0..8u8 {
            let value = [&[round], &*value].concat();
            put(&engine, Column::Values, &[key], &value);
        }
        engine.flush().unwrap();
    }
    assert_eq!(engine.total_bytes() / MIB, 24);
    engine.rewrite_all();
    let (total_bytes, live_bytes) = (engine.total_bytes(), engine.live_bytes(0));
    assert!((8 * MIB..9 * MIB).contains(&total_bytes), "{total_bytes}");
    assert!((8 * MIB..9 * MIB).contains(&live_bytes), "{live_bytes}");
    let read = get(&engine, Column::Values, &[7]);
    assert!(read[0] == 2 && read[1..] == value);
}

/// The names of a column's table files.
pub(super) fn files_of(engine: &Engine, column: Column) -> Vec<String> {
    let files = engine.generation().db.live_files().unwrap().into_iter();
    let files = files.filter(|file| file.column_family_name == column.name());
    files.map(|file| file.name).collect()
}

pub(super) fn wait_for_compactions(engine: &Engine) {
    let options = rocksdb::WaitForCompactOptions::default();
    engine.generation().db.wait_for_compact(&options).unwrap();
}

#[test]
fn log_files_are_rewritten_after_a_read_only_if_it_kept_dead_rows() {
    let engine = TempEngine::new();
    for main in 1..=4 {
        put(
            &engine,
            Column::Log,
            &keys::log(main, 0),
            &incompressible(1 << 20),
        );
        engine.flush().unwrap();
    }
    wait_for_compactions(&engine);
    put(&engine, Column::Meta, b"later", b"");
    let written = files_of(&engine, Column::Log);
    drop(engine.generation().snapshot());
    wait_for_compactions(&engine);
    assert_eq!(files_of(&engine, Column::Log), written);

    let read = engine.generation().snapshot();
    let mut batch = Batch::new();
    batch.delete_range(Column::Log, &keys::log(1, 0), &keys::log(5, 0));
    engine.write(batch).unwrap();
    engine.rewrite_all();
    put(&engine, Column::Meta, b"later", b"");
    assert!(engine.stats().table_bytes > 4 << 20);
    drop(read);
    wait_for_compactions(&engine);
    assert_eq!(files_of(&engine, Column::Log), [""; 0]);
}

#[test]
fn the_current_keys_are_merged_once_they_are_listed_and_partly_new() {
    let engine = TempEngine::new();
    let files_after = |new_bytes, is_listed| {
        put(&engine, Column::Current, b"key", &incompressible(new_bytes));
        engine.flush().unwrap();
        if is_listed {
            let snapshot = engine.generation().snapshot();
            drop(snapshot.rows(Column::Current, Bounds::default()));
        }
        engine.merge_if_listed().unwrap();
        files_of(&engine, Column::Current).len()
    };
    assert_eq!(files_after(100_000, true), 1);
    assert_eq!(files_after(100, true), 2);
    assert_eq!(files_after(100_000, true), 1);
    assert_eq!(files_after(10_000, true), 2);

    assert_eq!(files_after(100_000, false), 3);
    let without_room = rewrite::Rewrite {
        generation: &engine.generation(),
        scope: RewriteScope::Garbage,
        current_bytes: u64::MAX,
        budget: &|| DiskBudget::with_free(0),
    };
    without_room.spread_keys().unwrap();
    assert_eq!(
        files_of(&engine, Column::Current).len(),
        3,
        "on a full disk"
    );
}

#[test]
fn a_closed_engine_stops_compacting() {
    let engine = TempEngine::new();
    let value = incompressible(1 << 20);
    for key in 0..64u8 {
        put(&engine, Column::Log, &[key], &value);
    }
    std::thread::scope(|scope| {
        let is_compacting = scope.spawn(|| drop(engine.rewrite(RewriteScope::All, u64::MAX)));
        engine.flush().unwrap();
        engine.close();
        // After `close`, neither a running compaction nor a new one blocks.
        drop(engine.rewrite(RewriteScope::All, u64::MAX));
        is_compacting.join().unwrap();
    });
    assert!(engine.get(Column::Log, &[63]).unwrap().is_some());
}

#[test]
fn after_a_failed_write_none_is_accepted() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("state");
    let engine = open(&dir);
    put(&engine, Column::Current, b"key", b"value");
    // With a file in place of its directory, RocksDB cannot create the next file.
    fs::remove_dir_all(&dir).unwrap();
    fs::write(&dir, "").unwrap();
    let failure = engine.flush().unwrap_err();
    assert!(matches!(failure, StorageError::Engine(_)), "{failure}");
    let mut batch = Batch::new();
    batch.put(Column::Current, b"key", b"lost");
    assert_eq!(engine.write(batch), Err(failure.clone()));
    assert_eq!(engine.flush(), Err(failure));
    assert_eq!(get(&engine, Column::Current, b"key"), b"value");
}

#[test]
fn a_flush_into_a_deleted_directory_fails_before_it_reaches_rocksdb() {
    let engine = TempEngine::new();
    put(&engine, Column::Current, b"key", b"value");
    fs::remove_dir_all(engine.dir.path()).unwrap();
    let failure = engine.flush().unwrap_err();
    assert!(matches!(failure, StorageError::Files { .. }), "{failure}");
    assert_eq!(engine.flush(), Err(failure));
}

#[test]
fn closing_does_not_flush() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    put(&engine, Column::Current, b"key", b"flushed");
    engine.flush().unwrap();
    put(&engine, Column::Current, b"key", b"unflushed");
    drop(engine);
    assert_eq!(get(&open(dir.path()), Column::Current, b"key"), b"flushed");
}

#[test]
fn errors_name_the_row() {
    let error = StorageError::corrupt(Column::Log, b"\x00k", "broken");
    assert_eq!(
        error.to_string(),
        r#"corrupt row in column log, key "\x00k": broken"#
    );
}

/// The tests of costs depend on this count.
#[test]
fn steps_and_skipped_tombstones_count_as_touched_rows() {
    let engine = TempEngine::new();
    let mut batch = Batch::new();
    for key in 0..20 {
        batch.put(Column::Meta, &[b'a', key], b"");
        batch.delete(Column::Meta, &[b'b', key]);
    }
    engine.write(batch).unwrap();
    for prefix in [b"a", b"b"] {
        let rows = rows_touched(|| drop(engine.scan_prefix(Column::Meta, prefix).unwrap()));
        assert!((20..=22).contains(&rows), "{rows} rows were touched");
    }
}

/// An unpartitioned filter for this many keys would not fit in one shard of the block cache.
#[test]
fn a_lookup_reads_only_a_small_part_of_a_large_filter() {
    const KEYS: u32 = 500_000;
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings {
        block_cache_bytes: 1 << 20,
        ..Settings::default()
    };
    let engine = Engine::open(dir.path(), &settings).unwrap();
    for keys in 0..KEYS / 1000 {
        let mut batch = Batch::new();
        for key in keys * 1000..(keys + 1) * 1000 {
            batch.put(Column::Deleted, &(2 * key).to_be_bytes(), b"");
        }
        engine.write(batch).unwrap();
    }
    engine.flush().unwrap();
    engine.rewrite_all();
    let bytes = bytes_read(|| {
        for key in 0..100 {
            let absent = (2 * key * (KEYS / 100) + 1).to_be_bytes();
            assert_eq!(engine.get(Column::Deleted, &absent).unwrap(), None);
        }
    });
    assert!((1..100 * (64 << 10)).contains(&bytes), "{bytes}");
}

#[test]
fn table_and_blob_files_stay_within_the_share_of_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let mut memory = Memory::new(&Settings {
        is_stepped: true,
        ..Settings::default()
    });
    memory.descriptors = 40;
    let generation = Generation::open(dir.path(), &memory).unwrap();
    let values = generation.handle(Column::Values);
    for key in 0..25 {
        generation.db.put_cf(values, [key], [key]).unwrap();
        generation.flush().unwrap();
    }
    for key in 0..25 {
        assert_eq!(generation.get(Column::Values, &[key]), Ok(Some(vec![key])));
    }
    let path = dir.path().canonicalize().unwrap();
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files = descriptors.flat_map(|entry| entry.path().read_link());
    let open: Vec<_> = files.filter(|file| file.starts_with(&path)).collect();
    assert!((1..=20).contains(&open.len()), "{open:?}");
}

#[test]
fn only_an_earlier_reader_keeps_compacted_history_from_a_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let (generation, key) = (engine.generation(), keys::log(1, 0));
    let mut batch = Batch::new();
    batch.put(Column::Log, &key, b"row");
    engine.write(batch).unwrap();

    let earlier = generation.snapshot_with_log();
    generation.drop_log_after_flush(&keys::log(1, u32::MAX));
    engine.rewrite_all();
    assert!(earlier.get(Column::Log, &key).unwrap().is_some());

    let _later = generation.snapshot_with_log();
    drop(earlier);
    engine.rewrite_all();
    assert!(engine.get(Column::Log, &key).unwrap().is_none());
}
