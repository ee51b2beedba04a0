//! Tests of the key space as a whole.
//!
//! [`random`] runs random histories against [`model`], a simple in-memory store; [`vectors`] holds
//! fixed cases; [`recorded`] compares hashes with those recorded from etcd; [`concurrent`] reads
//! while a writer writes; [`corrupt`] breaks rows; [`costs`] and [`old_revisions`] count the rows
//! that are read; [`commands`] reads before a commit.

mod browsing;
mod commands;
mod concurrent;
mod corrupt;
mod costs;
mod model;
mod old_revisions;
mod random;
mod recorded;
mod sizes;
mod vectors;

use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;

use super::{Staged, Store, Writer};
use crate::proto::etcdserverpb::RangeRequest;
use crate::state::storage::{Engine, Settings};

/// A store in a directory of its own.
struct Fixture {
    engine: Arc<Engine>,
    store: Store,
    writer: Writer,
    large_value_bytes: usize,
    /// Declared last, so that the directory is removed after the engine has closed.
    dir: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with(Settings::default().large_value_bytes)
    }

    fn with(large_value_bytes: usize) -> Fixture {
        Fixture::open(temp_dir(), large_value_bytes)
    }

    fn open(dir: TempDir, large_value_bytes: usize) -> Fixture {
        let settings = Settings {
            block_cache_bytes: 2 << 20,
            memtable_bytes: 1 << 20,
            background_jobs: 2,
            large_value_bytes,
            is_stepped: false,
        };
        Fixture::open_with(dir, &settings)
    }

    fn open_with(dir: TempDir, settings: &Settings) -> Fixture {
        let large_value_bytes = settings.large_value_bytes;
        let engine = Arc::new(Engine::open(dir.path(), settings).unwrap());
        let (store, writer) = Store::open(Arc::clone(&engine)).unwrap();
        Fixture {
            engine,
            store,
            writer,
            large_value_bytes,
            dir,
        }
    }

    /// Flushes, closes everything and opens it again, as in a clean restart.
    fn reopen(self) -> Fixture {
        self.engine.flush().unwrap();
        drop((self.engine, self.store, self.writer));
        Fixture::open(self.dir, self.large_value_bytes)
    }

    /// Opens a copy of the files on disk, as if the process had been killed.
    fn crash(self) -> Fixture {
        let left = temp_dir();
        self.engine.copy_files(left.path()).unwrap();
        Fixture::open(left, self.large_value_bytes)
    }

    fn commit(&mut self) {
        let crate::state::log_id::LogId { index, term } = self.writer.last_applied();
        self.writer.commit(index + 1, term.max(1)).unwrap();
    }

    /// Runs and commits one command.
    fn command(&mut self, run: impl FnOnce(&mut Staged<'_>)) {
        let mut staged = self.writer.begin();
        run(&mut staged);
        staged.finish();
        self.commit();
    }

    fn put(&mut self, key: &str, value: &str) {
        self.command(|staged| put(staged, key, value));
    }

    fn delete(&mut self, key: &str, range_end: &str) {
        self.command(|staged| delete(staged, key, range_end));
    }

    /// Compacts and removes all compacted rows.
    fn compact(&mut self, revision: i64) {
        self.writer.compact(revision).unwrap();
        self.commit();
        while self.writer.compaction_step(2).unwrap() {}
    }
}

fn put(staged: &mut Staged<'_>, key: &str, value: &str) {
    staged.put(bytes(key), bytes(value), 0).unwrap();
}

fn delete(staged: &mut Staged<'_>, key: &str, range_end: &str) {
    let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
    staged.delete_range(key, range_end, drop).unwrap();
}

fn get(key: &str) -> RangeRequest {
    list(key, "", 0, 0)
}

fn all_at(revision: i64) -> RangeRequest {
    list("\0", "\0", revision, 0)
}

fn list(key: &str, range_end: &str, revision: i64, limit: i64) -> RangeRequest {
    RangeRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        revision,
        limit,
        ..RangeRequest::default()
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Prefers a directory in memory, because these tests open and flush hundreds of stores.
fn temp_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}
