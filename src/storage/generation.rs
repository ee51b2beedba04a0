//! A *generation* is one open RocksDB instance.
//!
//! A new generation is opened at startup and for each installed raft snapshot. The engine writes
//! only to the current one. An older one stays open until its last reader is done.
//! [`super::state_dirs`] manages their directories.

use super::disk::SPARE_BYTES;
use super::options::{self, Memory};
use super::{Batch, Column, StorageError, keys};
use parking_lot::Mutex;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB,
    FlushOptions, Options, ReadOptions,
};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) struct Generation {
    pub(super) db: DB,
    pub(super) read_options: ReadOptions,
    droppable: Mutex<Droppable>,
    /// Ranges for which files have been dropped. A file that is only partly inside such a range was
    /// kept, so some rows of the range may still exist.
    dropped: Mutex<Vec<RowRange>>,
    /// Whether [`options::rewrites_after_reads`] is on.
    rewrites_after_reads: AtomicBool,
    /// Whether a reader has iterated over `Current` since [`Generation::merge_if_listed`] last ran.
    pub(super) is_listed: AtomicBool,
}

/// [`Generation::merge_if_listed`] does nothing if `Current` is larger than this. Merging this many
/// bytes takes about a second.
const MAX_MERGED_BYTES: usize = 64 << 20;

/// Pending file removals; see [`Generation::drop_files_after_flush`].
#[derive(Default)]
struct Droppable {
    /// Ranges whose files are dropped after the next flush.
    ranges: Vec<RowRange>,
    /// The number of [`LogPin`]s, which postpone the removals.
    pins: usize,
}

/// While a `LogPin` exists, the dropping of obsolete `Log` files is postponed.
pub(super) struct LogPin {
    generation: Arc<Generation>,
}

impl Drop for LogPin {
    fn drop(&mut self) {
        self.generation.droppable.lock().pins -= 1;
    }
}

/// The rows `first..=last` of a column.
struct RowRange {
    column: Column,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Generation {
    /// Opens the database in `dir`, creating it when the directory is empty.
    pub(super) fn open(dir: &Path, memory: &Memory) -> Result<Generation, StorageError> {
        let database = options::database(memory)?;
        let db = DB::open_cf_descriptors(&database, dir, descriptors(memory)?)?;
        Ok(Generation::new(db))
    }

    /// Opens the database in `dir` without modifying it. Nothing else may be writing to it.
    pub(super) fn open_read_only(dir: &Path, memory: &Memory) -> Result<Generation, StorageError> {
        let mut database = Options::default();
        // Open files on demand, because little will be read.
        options::limit_open_files(&mut database, 20);
        let names = DB::list_cf(&database, dir)?;
        let values = Column::Values.name();
        let mut columns = descriptors(memory)?;
        if !names.iter().any(|name| name == values) {
            columns.retain(|column| column.name() != values);
        }
        let db = DB::open_cf_descriptors_read_only(&database, dir, columns, false)?;
        Ok(Generation::new(db))
    }

    fn new(db: DB) -> Generation {
        Generation {
            db,
            read_options: ReadOptions::default(),
            droppable: Mutex::default(),
            dropped: Mutex::default(),
            rewrites_after_reads: AtomicBool::new(false),
            is_listed: AtomicBool::new(false),
        }
    }

    /// Whether the column exists. Only `Values` can be missing, in a format 1 state that is opened
    /// read-only. Such a state has no stubs, so nothing refers to that column.
    pub(crate) fn has_column(&self, column: Column) -> bool {
        self.db.cf_handle(column.name()).is_some()
    }

    /// Looks the handle up by name. That is cheap, and happens once per read or batch, not per row.
    pub(super) fn handle(&self, column: Column) -> &ColumnFamily {
        self.db
            .cf_handle(column.name())
            .expect("every column was opened")
    }

    /// Flushes all columns atomically, then drops the files that were waiting for a flush.
    pub(super) fn flush(&self) -> Result<(), rocksdb::Error> {
        let droppable = {
            let mut droppable = self.droppable.lock();
            match droppable.pins {
                0 => std::mem::take(&mut droppable.ranges),
                _ => Vec::new(),
            }
        };
        let handles = Column::ALL.map(|column| self.handle(column));
        self.db
            .flush_cfs_opt(&handles.each_ref(), &FlushOptions::default())?;
        for range in droppable {
            let handle = self.handle(range.column);
            self.db
                .delete_file_in_range_cf(handle, &range.first, &range.last)?;
            let mut dropped = self.dropped.lock();
            dropped.retain(|earlier| !range.covers(earlier));
            dropped.push(range);
            drop(dropped);
            self.set_rewrites_after_reads(false)?;
        }
        Ok(())
    }

    /// After the next flush, removes the files that are entirely within `first..=last`, except on
    /// level 0. Other files may also hold rows of the range. Those rows remain until a later call
    /// covers their files, or [`Generation::leftovers`] deletes them. We avoid a range deletion
    /// here, because it would trigger a RocksDB compaction that reads all of those rows.
    ///
    /// The caller must already have written the change that makes these rows obsolete. The flush
    /// makes that change durable first. Otherwise a crash could leave a state that still needs the
    /// dropped rows.
    pub(crate) fn drop_files_after_flush(&self, column: Column, first: &[u8], last: &[u8]) {
        self.droppable.lock().ranges.push(RowRange {
            column,
            first: first.to_vec(),
            last: last.to_vec(),
        });
    }

    /// Whether a flush would drop files now.
    pub(super) fn has_droppable_files(&self) -> bool {
        let droppable = self.droppable.lock();
        droppable.pins == 0 && !droppable.ranges.is_empty()
    }

    /// Keeps files from being dropped. Files in ranges that were already passed to
    /// [`drop_files_after_flush`] may still be dropped, but no reader needs them.
    ///
    /// [`drop_files_after_flush`]: Generation::drop_files_after_flush
    pub(super) fn pin_files(self: &Arc<Self>) -> LogPin {
        self.droppable.lock().pins += 1;
        LogPin {
            generation: Arc::clone(self),
        }
    }

    /// A batch that deletes the remaining rows of the dropped ranges.
    pub(super) fn leftovers(&self) -> Batch {
        let mut deletions = Batch::new();
        for range in std::mem::take(&mut *self.dropped.lock()) {
            deletions.delete_range(range.column, &range.first, &keys::successor(&range.last));
        }
        deletions
    }

    /// Rewrites the files of all columns without their dead rows, in the
    /// caller's thread.
    pub(super) fn compact(&self) -> Result<(), rocksdb::Error> {
        let mut compaction = CompactOptions::default();
        compaction.set_exclusive_manual_compaction(false);
        compaction.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.set_blob_gc_age_cutoff(1.0)?;
        // The new files keep any dead rows that a running read can still see. Let RocksDB
        // rewrite those files when the read ends. The option stays on until the next compaction
        // of the history.
        self.set_rewrites_after_reads(true)?;
        let unbounded = None::<&[u8]>;
        for handle in Column::ALL.map(|column| self.handle(column)) {
            self.db
                .compact_range_cf_opt(handle, unbounded, unbounded, &compaction);
        }
        self.set_blob_gc_age_cutoff(options::BLOB_GC_AGE_CUTOFF)
    }

    /// Merges the files of `Current` if a list (a range read) has read the column since the last
    /// call, and at least a quarter of the column's bytes are on level 0. This speeds up lists,
    /// which must read every file on level 0. RocksDB by itself merges those files only once there
    /// are four. The merge writes at most four times the bytes that were flushed.
    ///
    /// Does nothing on a nearly full disk, because RocksDB refuses all writes after a failed merge.
    pub(super) fn merge_if_listed(
        &self,
        free_bytes: impl FnOnce(&Path) -> io::Result<u64>,
    ) -> Result<(), rocksdb::Error> {
        if !self.is_listed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let free_bytes = free_bytes(self.db.path()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure free disk space, so lists may be slower");
            0
        });
        if free_bytes < SPARE_BYTES {
            return Ok(());
        }
        let mut files = self.db.live_files()?;
        files.retain(|file| file.column_family_name == Column::Current.name());
        let bytes: usize = files.iter().map(|file| file.size).sum();
        let new_files = files.iter().filter(|file| file.level == 0);
        let new_bytes: usize = new_files.map(|file| file.size).sum();
        if files.len() > 1 && bytes <= MAX_MERGED_BYTES.min(4 * new_bytes) {
            let (handle, unbounded) = (self.handle(Column::Current), None::<&[u8]>);
            self.db.compact_range_cf(handle, unbounded, unbounded);
        }
        Ok(())
    }

    fn set_rewrites_after_reads(&self, is_on: bool) -> Result<(), rocksdb::Error> {
        if self.rewrites_after_reads.swap(is_on, Ordering::Relaxed) == is_on {
            return Ok(());
        }
        let option = options::rewrites_after_reads(is_on);
        let set = |column| self.db.set_options_cf(self.handle(column), &[option]);
        options::APPENDED.into_iter().try_for_each(set)
    }

    fn set_blob_gc_age_cutoff(&self, part: f64) -> Result<(), rocksdb::Error> {
        let option = ("blob_garbage_collection_age_cutoff", &*part.to_string());
        self.db
            .set_options_cf(self.handle(Column::Values), &[option])
    }
}

fn descriptors(memory: &Memory) -> Result<Vec<ColumnFamilyDescriptor>, rocksdb::Error> {
    let describe = |column| {
        let options = options::column(column, memory)?;
        Ok(ColumnFamilyDescriptor::new(column.name(), options))
    };
    Column::ALL.into_iter().map(describe).collect()
}

impl RowRange {
    fn covers(&self, other: &RowRange) -> bool {
        self.column == other.column && self.first <= other.first && other.last <= self.last
    }
}
