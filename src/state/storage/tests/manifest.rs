//! Opens stores whose manifest is damaged. RocksDB alone would hang on some of them, and would open
//! others with wrong data.

use std::fs;
use std::path::{Path, PathBuf};

use super::{names, open, put};
use crate::state::storage::{Column, Engine, Lookup as _, Settings};

const BLOCK_BYTES: usize = 32 << 10;
/// The position of the type in a record's header.
const TYPE: usize = 6;

/// Writes a store whose manifest has more than one block. Returns the manifest's path, and the offset
/// of a record in its first block.
fn write_store(dir: &Path) -> (PathBuf, usize) {
    let engine = open(dir);
    let name = fs::read_to_string(dir.join("CURRENT")).unwrap();
    let path = dir.join(name.trim_end());
    let record = fs::read(&path).unwrap().len();

    put(&engine, Column::Current, &vec![1; BLOCK_BYTES], b"value");
    engine.flush().unwrap();
    (path, record)
}

fn refusal(dir: &Path) -> String {
    let opened = Engine::open_read_only(dir, &Settings::default());
    opened.err().expect("the store is damaged").to_string()
}

#[test]
fn every_wrong_type_of_a_record_is_corruption() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let (path, record) = write_store(&dir);
    let whole = fs::read(&path).unwrap();

    for wrong in (0..=u8::MAX).filter(|wrong| *wrong != whole[record + TYPE]) {
        let mut damaged = whole.clone();
        damaged[record + TYPE] = wrong;
        fs::write(&path, damaged).unwrap();

        let refusal = refusal(&dir);
        assert!(refusal.contains("Corruption"), "type {wrong}: {refusal}");
    }
}

#[test]
fn a_wrong_type_is_found_after_an_unreadable_block() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let (path, record) = write_store(&dir);

    let mut damaged = fs::read(&path).unwrap();
    damaged[record..BLOCK_BYTES].fill(0);
    damaged[BLOCK_BYTES + TYPE] = 7;
    fs::write(&path, damaged).unwrap();

    let refusal = refusal(&dir);
    assert!(refusal.contains("Corruption"), "{refusal}");
    assert!(Engine::open(&dir, &Settings::default()).is_err());
}

/// The other file could be endless, like `/dev/zero`.
#[test]
fn current_cannot_name_a_file_outside_the_store() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let (path, record) = write_store(&dir);

    let mut damaged = fs::read(&path).unwrap();
    damaged[record + TYPE] = 7;
    fs::write(root.path().join("other"), damaged).unwrap();
    fs::write(dir.join("CURRENT"), "../other\n").unwrap();

    let refusal = refusal(&dir);
    assert!(refusal.contains("CURRENT"), "{refusal}");
}

/// A peer's checkpoint, or a directory that a tool reads, gets no other check of its manifest.
#[test]
fn zeros_at_the_beginning_of_a_record_are_not_skipped() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let engine = open(&dir);
    let name = fs::read_to_string(dir.join("CURRENT")).unwrap();
    let path = dir.join(name.trim_end());
    let record = fs::read(&path).unwrap().len();
    put(&engine, Column::Current, b"key", b"value");
    engine.flush().unwrap();
    drop(engine);

    let mut damaged = fs::read(&path).unwrap();
    damaged[record..].fill(0);
    fs::write(&path, damaged).unwrap();

    assert!(refusal(&dir).contains("torn"));
    assert!(Engine::open(&dir, &Settings::default()).is_err());
}

/// A copy that is made during a write ends like this.
#[test]
fn a_flush_that_is_cut_off_is_left_out_as_a_whole() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let (path, record) = write_store(&dir);
    let whole = fs::read(&path).unwrap();

    let near_a_header = |len: &usize| (len + 8) % BLOCK_BYTES < 17 || len - record < 9;
    for len in (record..whole.len()).filter(near_a_header) {
        fs::write(&path, &whole[..len]).unwrap();
        let engine = Engine::open_read_only(&dir, &Settings::default()).unwrap();
        let found = engine.get(Column::Current, &vec![1; BLOCK_BYTES]).unwrap();
        assert_eq!(found, None, "{len} bytes");
    }
}

#[test]
fn tables_without_the_file_current_are_no_new_store() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    write_store(&dir);
    fs::remove_file(dir.join("CURRENT")).unwrap();

    let before = names(&dir);
    for _ in 0..2 {
        assert!(Engine::open(&dir, &Settings::default()).is_err());
        assert_eq!(names(&dir), before);
    }
}
