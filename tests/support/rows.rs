//! Edits the rows of a stopped member's store, as a bug or bad memory would. All checksums stay valid.

use stele::internals::storage::{Batch, Column, Engine, Settings, keys};

use super::process::Server;

/// Replaces the current value of `key`, and leaves its history as it is.
pub fn falsify_value(server: &Server, key: &str, old: &str, new: &str) {
    edit(server, |engine| falsify_value_in(engine, key, old, new));
}

/// Like [`falsify_value`], for an open store. Both values must have the same length.
pub fn falsify_value_in(engine: &Engine, key: &str, old: &str, new: &str) {
    let mut row = current_row(engine, key.as_bytes());
    let mut parts = row.windows(old.len());
    let start = parts.rposition(|part| part == old.as_bytes());
    let start = start.expect("the key has the old value");
    row[start..][..old.len()].copy_from_slice(new.as_bytes());
    put_current_row(engine, key.as_bytes(), &row);
}

/// Gives the current row of a key another name.
pub fn rename_key(server: &Server, old: &str, new: &str) {
    edit(server, |engine| {
        let mut batch = Batch::new();
        batch.put(
            Column::Current,
            new.as_bytes(),
            &current_row(engine, old.as_bytes()),
        );
        batch.delete(Column::Current, old.as_bytes());
        engine.write(batch).unwrap();
    });
}

/// Raises the store's revision without a change, as if other members had missed writes.
pub fn raise_revision(server: &Server, amount: i64) {
    edit(server, |engine| {
        let row = current_row(engine, keys::REVISION);
        let revision = i64::from_be_bytes(row.try_into().unwrap()) + amount;
        put_current_row(engine, keys::REVISION, &revision.to_be_bytes());
    });
}

/// Makes the store look like one that etcd or 0.7.0 has created or restored.
pub fn remove_history_id(server: &Server) {
    edit(server, |engine| {
        let mut batch = Batch::new();
        batch.delete(Column::Meta, b"beginning");
        engine.write(batch).unwrap();
    });
}

fn edit(server: &Server, change: impl FnOnce(&Engine)) {
    let dir = server.data_dir().join("member/snap/state");
    let engine = Engine::open(&dir, &Settings::default()).unwrap();
    change(&engine);
    engine.flush().unwrap();
}

fn current_row(engine: &Engine, key: &[u8]) -> Vec<u8> {
    let row = engine.row(Column::Current, key).unwrap();
    row.expect("the row exists")
}

fn put_current_row(engine: &Engine, key: &[u8], row: &[u8]) {
    let mut batch = Batch::new();
    batch.put(Column::Current, key, row);
    engine.write(batch).unwrap();
}
