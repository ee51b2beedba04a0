//! Deletes obsolete files gradually.
//!
//! On a file system that is mounted with `discard`, deleting a megabyte can block the disk for a
//! millisecond. A compaction frees hundreds at once, and the raft log's syncs would wait for all of
//! them. So RocksDB renames an obsolete file to `*.trash`, and deletes these files one by one. It
//! deletes any that are left when the store is next opened.
//!
//! The `rocksdb` crate does not wrap the `SstFileManager` that does this, so we call its C API.

#![allow(unsafe_code)]

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr as _, Env, Options};

use crate::state::storage::disk::ROOMY_BYTES;

/// At this rate, deletions block such a disk for less than 1 % of the time.
const MIN_BYTES_PER_SECOND: u64 = 8 << 20;

/// A large amount of trash is deleted at a rate that would empty it in this time. The rate thus
/// keeps up with any load.
const EMPTYING_SECONDS: u64 = 60;

/// A reference to a database's `SstFileManager`.
pub(in crate::state::storage) struct Trash(*mut ffi::rocksdb_sst_file_manager_t);

// SAFETY: RocksDB documents all methods of `SstFileManager` as thread-safe.
unsafe impl Send for Trash {}
// SAFETY: as for `Send`.
unsafe impl Sync for Trash {}

impl Trash {
    /// Gives `options` a new manager. It deletes files at once until [`Trash::pace`] is called.
    pub(super) fn of(options: &mut Options) -> Result<Trash, rocksdb::Error> {
        let env = Env::new()?;
        // SAFETY: `env` and `options` are alive. The manager keeps using the default environment,
        // which RocksDB never destroys. `options` gets its own counted reference to the manager.
        unsafe {
            let manager = ffi::rocksdb_sst_file_manager_create(env.as_raw_ptr());
            // By default, RocksDB stops pacing when the trash is a quarter of the database.
            ffi::rocksdb_sst_file_manager_set_max_trash_db_ratio(manager, f64::MAX);
            ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
            Ok(Trash(manager))
        }
    }

    /// Adapts the rate to the amount of trash. On a disk that needs the space, files go at once.
    pub(in crate::state::storage) fn pace(&self, free_bytes: u64) {
        let bytes_per_second = match free_bytes < ROOMY_BYTES {
            true => 0,
            false => (self.bytes() / EMPTYING_SECONDS).max(MIN_BYTES_PER_SECOND) as i64,
        };
        // SAFETY: the manager lives until `self` is dropped.
        unsafe {
            ffi::rocksdb_sst_file_manager_set_delete_rate_bytes_per_second(
                self.0,
                bytes_per_second,
            );
        }
    }

    fn bytes(&self) -> u64 {
        // SAFETY: the manager lives until `self` is dropped.
        unsafe { ffi::rocksdb_sst_file_manager_get_total_trash_size(self.0) }
    }
}

impl Drop for Trash {
    fn drop(&mut self) {
        // SAFETY: this releases only our reference, which is not used again.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.0) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::state::storage::tests::{open, put};
    use crate::state::storage::{Column, Engine, HeldFiles};

    /// Makes files of 24 MiB obsolete, which takes three seconds to delete at the lowest rate.
    fn replace_files(engine: &Engine) {
        let value = Vec::from_iter(rand::random_iter::<u8>().take(8 << 20));
        for _ in 0..4 {
            put(engine, Column::Values, b"key", &value);
            engine.flush().unwrap();
        }
        engine.rewrite_all();
    }

    fn has_trash(dir: &Path) -> bool {
        let mut files = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
        files.any(|file| file.extension().is_some_and(|it| it == "trash"))
    }

    #[test]
    fn files_are_deleted_gradually_unless_the_disk_needs_their_space() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        engine.generation().trash.pace(ROOMY_BYTES - 1);
        replace_files(&engine);
        assert!(!has_trash(dir.path()));
        engine.generation().trash.pace(ROOMY_BYTES);
        replace_files(&engine);
        assert!(has_trash(dir.path()));
        drop(engine);
        drop(open(dir.path()));
        assert!(!has_trash(dir.path()));
    }

    #[test]
    fn a_live_copy_ends_the_pacing() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        engine.generation().trash.pace(ROOMY_BYTES);
        let _hold = engine.hold(HeldFiles::RaftLog).unwrap();
        engine.fit_merges().unwrap();
        replace_files(&engine);
        assert!(!has_trash(dir.path()));
    }
}
