//! Tests of the key space as a whole.
//!
//! [`random`] runs random histories against [`model`], a plain map of
//! histories; [`vectors`] holds fixed cases, most of them observed on etcd;
//! [`recorded`] replays what etcd hashed; [`concurrent`] reads while a writer
//! writes; [`corrupt`] breaks rows; [`costs`] counts the rows that are read.

mod concurrent;
mod corrupt;
mod costs;
mod model;
mod random;
mod recorded;
mod sizes;
mod vectors;

use super::{Store, Writer};
use crate::storage::{Engine, Settings};
use bytes::Bytes;
use std::sync::Arc;
use tempfile::TempDir;

/// A store in a directory of its own.
struct Fixture {
    engine: Arc<Engine>,
    store: Store,
    writer: Writer,
    large_value_bytes: usize,
    /// Last, so that it is removed when the engine has closed.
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

    /// Closes everything and opens it again.
    fn reopen(self) -> Fixture {
        let Fixture {
            engine,
            store,
            writer,
            large_value_bytes,
            dir,
        } = self;
        drop((engine, store, writer));
        Fixture::open(dir, large_value_bytes)
    }

    /// Opens a copy of the files on disk, as if the process had been killed.
    fn crash(self) -> Fixture {
        let left = temp_dir();
        self.engine.copy_files(left.path()).unwrap();
        Fixture::open(left, self.large_value_bytes)
    }

    fn commit(&mut self) {
        let (index, term) = self.writer.applied();
        self.writer.commit(index + 1, term.max(1)).unwrap();
    }

    /// One put, committed.
    fn put(&mut self, key: &str, value: &str) {
        let mut staged = self.writer.begin();
        staged.put(bytes(key), bytes(value), 0).unwrap();
        staged.finish();
        self.commit();
    }

    /// One delete, committed.
    fn delete(&mut self, key: &str, range_end: &str) {
        let mut staged = self.writer.begin();
        staged
            .delete_range(key.as_bytes(), range_end.as_bytes(), |_| ())
            .unwrap();
        staged.finish();
        self.commit();
    }

    /// Compacts and removes all compacted rows.
    fn compact(&mut self, revision: i64) {
        self.writer.compact(revision).unwrap();
        self.commit();
        while self.writer.compaction_step(2).unwrap() {}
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
