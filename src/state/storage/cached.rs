//! Reads that must not wait for the disk.
//!
//! A thread that serves connections runs each read in [`if_cached`] first. The mode belongs to the
//! thread, not to a snapshot, because a snapshot that was taken there may later be read in a pool.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use super::{Engine, StorageError};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    MayWait,
    CacheOnly,
    /// Like `CacheOnly`, after a row was not in memory.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::MayWait) };
}

/// Restores the thread's mode, also after a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read` on the memtables and RocksDB's caches alone. Returns `None` if it needed a file.
///
/// Inside `read`, a miss is a [`StorageError`], which `read` should pass on and not log.
pub(crate) fn if_cached<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(MODE.replace(Mode::CacheOnly));
    Some(read()).filter(|_| MODE.get() == Mode::CacheOnly)
}

pub(super) fn is_cache_only() -> bool {
    MODE.get() != Mode::MayWait
}

/// Converts the error of a read, and notes a miss. Any other error in [`if_cached`] counts as a miss
/// too, and occurs again when the read may wait.
pub(super) fn read_error(error: rocksdb::Error) -> StorageError {
    if is_cache_only() {
        MODE.set(Mode::Missed);
    }
    error.into()
}

/// Call this before long work. In [`if_cached`], it counts as a miss.
pub(crate) fn check_may_wait(reason: &str) -> Result<(), StorageError> {
    if is_cache_only() {
        MODE.set(Mode::Missed);
        return Err(StorageError::Engine(reason.to_owned()));
    }
    Ok(())
}

impl Engine {
    /// Call this before taking a snapshot. That needs RocksDB's mutex, which a flush holds during one
    /// sync. So in [`if_cached`], a running flush counts as a miss.
    pub(crate) fn check_snapshot_is_quick(&self) -> Result<(), StorageError> {
        if self.memory.is_flushing.load(Ordering::Relaxed) {
            check_may_wait("a flush is running")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::tests::{open_with_fixed_files, put};
    use crate::state::storage::{Bounds, Column, Columns};

    const VALUE: &[u8] = &[7; 2000];

    type Read = fn(Columns<'_>, Column) -> Result<Option<Vec<u8>>, StorageError>;

    const READS: [Read; 3] = [
        |columns, column| Ok(columns.get(column, b"key")?.map(|it| it.to_vec())),
        |columns, column| {
            let found = columns.get_many(column, &[b"key"])?;
            Ok(found[0].as_deref().map(<[u8]>::to_vec))
        },
        |columns, column| {
            let mut rows = columns.rows(column, Bounds::default());
            rows.seek(b"");
            Ok(rows.row()?.map(|(_, value)| value.to_vec()))
        },
    ];

    #[test]
    fn a_row_on_disk_is_a_miss_until_it_has_been_read() {
        let found = || Ok(Some(VALUE.to_vec()));
        for (read, column) in READS
            .into_iter()
            .flat_map(|it| Column::ALL.map(|to| (it, to)))
        {
            let dir = tempfile::tempdir().unwrap();
            let engine = open_with_fixed_files(dir.path());
            let generation = engine.generation();
            let read = || read(generation.snapshot().columns(), column);
            put(&engine, column, b"key", VALUE);
            assert_eq!(if_cached(read), Some(found()), "{column:?}");
            engine.flush().unwrap();
            assert_eq!(if_cached(read), None, "{column:?}");
            assert_eq!(read(), found());
            assert_eq!(if_cached(read), Some(found()), "{column:?}");
        }
    }

    #[test]
    fn a_snapshot_is_a_miss_only_during_a_flush() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open_with_fixed_files(dir.path());
        let check = || engine.check_snapshot_is_quick();
        engine.memory.is_flushing.store(true, Ordering::Relaxed);
        assert_eq!(if_cached(check), None);
        assert_eq!(check(), Ok(()));

        put(&engine, Column::Meta, b"key", VALUE);
        engine.flush().unwrap();
        // RocksDB may report the end of a flush after its caller has returned.
        while if_cached(check).is_none() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_bulk_read_leaves_the_caches_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open_with_fixed_files(dir.path());
        put(&engine, Column::Values, b"key", VALUE);
        engine.flush().unwrap();
        let generation = engine.generation();
        for read in READS {
            let found = read(generation.columns().bulk(), Column::Values);
            assert_eq!(found.unwrap().unwrap(), VALUE);
            let again = || read(generation.columns(), Column::Values);
            assert_eq!(if_cached(again), None);
        }
    }
}
