//! The size of the state, for Status and the quota, and RocksDB's statistics for the metrics.
//!
//! The size includes data in live files and memtables. It excludes replaced files that a reader
//! still holds. It also excludes memory that RocksDB has reserved but not filled. Counting that
//! memory would make an empty store larger than a megabyte.
//!
//! RocksDB reports a property under its mutex, which each flush holds during one sync. So only
//! threads that may wait for the disk should measure.

use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rocksdb::properties;

use super::{Column, Generation};

/// RocksDB properties for which the crate has no constants.
const TOTAL_BLOB_FILE_SIZE: &CStr = c"rocksdb.total-blob-file-size";
const LIVE_BLOB_FILE_SIZE: &CStr = c"rocksdb.live-blob-file-size";
const BLOB_FILES: &CStr = c"rocksdb.num-blob-files";
const BLOB_GARBAGE_SIZE: &CStr = c"rocksdb.live-blob-file-garbage-size";
const WRITE_STOPPED: &CStr = c"rocksdb.is-write-stopped";
const DELAYED_WRITE_RATE: &CStr = c"rocksdb.actual-delayed-write-rate";
const OLDEST_SNAPSHOT: &CStr = c"rocksdb.oldest-snapshot-sequence";

/// RocksDB's default number of levels.
const LEVELS: usize = 7;

/// RocksDB's own statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Size of the SST files, which exclude large values.
    pub table_bytes: u64,
    /// Size of the blob files, which contain the large values.
    pub value_bytes: u64,
    pub memtable_bytes: u64,
    /// Estimated bytes that pending compactions must rewrite.
    pub compaction_backlog_bytes: u64,
    pub running_compactions: u64,
    pub running_flushes: u64,
    /// 1 while RocksDB stops or throttles writes, because flushes or compactions lag.
    pub stopped_writes: u64,
    pub background_errors: u64,
    /// Number of RocksDB snapshots that readers hold.
    pub snapshots: u64,
}

/// The live blob files of the column `Values`.
pub(super) struct Blobs {
    pub(super) files: u64,
    pub(super) bytes: u64,
    pub(super) garbage_bytes: u64,
}

impl Generation {
    pub(super) fn stats(&self) -> EngineStats {
        // A database-wide property can be read through any column.
        let database = |property: &CStr| self.property(Column::Current, property);
        EngineStats {
            table_bytes: self.sum(properties::TOTAL_SST_FILES_SIZE),
            value_bytes: self.sum(TOTAL_BLOB_FILE_SIZE),
            memtable_bytes: self.memtable_bytes(),
            compaction_backlog_bytes: self.sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            running_compactions: self.running_compactions(),
            running_flushes: database(properties::NUM_RUNNING_FLUSHES),
            stopped_writes: database(WRITE_STOPPED).max(database(DELAYED_WRITE_RATE).min(1)),
            background_errors: self.background_errors(),
            snapshots: database(properties::NUM_SNAPSHOTS),
        }
    }

    pub(super) fn running_compactions(&self) -> u64 {
        self.property(Column::Current, properties::NUM_RUNNING_COMPACTIONS)
    }

    /// RocksDB counts the errors of all columns in its default column.
    pub(super) fn background_errors(&self) -> u64 {
        self.property(Column::Meta, properties::BACKGROUND_ERRORS)
    }

    /// The number of a column's table files.
    pub(super) fn tables(&self, column: Column) -> u64 {
        let names = (0..LEVELS).map(properties::num_files_at_level);
        names.map(|name| self.property(column, &name)).sum()
    }

    pub(super) fn table_bytes(&self, column: Column) -> u64 {
        self.property(column, properties::LIVE_SST_FILES_SIZE)
    }

    /// The size of the blob files that format 1 has left in the column. A merge may move all their
    /// values into its table.
    pub(super) fn former_blob_bytes(&self, column: Column) -> u64 {
        match column {
            Column::Values => 0,
            _ => self.property(column, LIVE_BLOB_FILE_SIZE),
        }
    }

    pub(super) fn blobs(&self) -> Blobs {
        let values = |property| self.property(Column::Values, property);
        Blobs {
            files: values(BLOB_FILES),
            bytes: values(LIVE_BLOB_FILE_SIZE),
            garbage_bytes: values(BLOB_GARBAGE_SIZE),
        }
    }

    /// About how much of a column's table files the keys `from..to` take, plus all its memtables.
    pub(crate) fn range_bytes(&self, column: Column, from: &[u8], to: &[u8]) -> u64 {
        let range = [rocksdb::Range::new(from, to.max(from))];
        let in_files = self
            .db
            .get_approximate_sizes_cf(self.handle(column), &range);
        in_files[0] + self.property(column, properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    /// Returns a closure that tells whether any earlier reader is still running. A reader is
    /// *earlier* if its snapshot lacks a write made before this call. Such a reader keeps deleted
    /// rows on disk.
    pub(crate) fn earlier_readers(self: Arc<Self>) -> impl Fn() -> bool {
        let latest = self.db.latest_sequence_number();
        move || (1..latest).contains(&self.oldest_snapshot())
    }

    /// The sequence number of the oldest snapshot, or 0 if there is none.
    pub(super) fn oldest_snapshot(&self) -> u64 {
        self.property(Column::Current, OLDEST_SNAPSHOT)
    }

    /// The number of rows in a column's active memtable, and how many of them are tombstones.
    pub(super) fn memtable_rows(&self, column: Column) -> (u64, u64) {
        (
            self.property(column, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE),
            self.property(column, properties::NUM_DELETES_ACTIVE_MEM_TABLE),
        )
    }

    fn memtable_bytes(&self) -> u64 {
        self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    fn file_bytes(&self) -> u64 {
        self.sum(properties::LIVE_SST_FILES_SIZE) + self.sum(LIVE_BLOB_FILE_SIZE)
    }

    /// The size on disk of the `Log` rows before `revision`. If a file has rows on both sides of
    /// `revision`, it counts in proportion to the share of its revisions that come before.
    fn log_bytes_before(&self, revision: i64) -> u64 {
        let mut files = self.db.live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == Column::Log.name());
        let before = |file: &rocksdb::LiveFile| {
            let [first, last] = [&file.start_key, &file.end_key].map(|key| main(key.as_deref()));
            let revisions = (last - first + 1).max(1);
            let gone = (revision - first).clamp(0, revisions);
            let part = file.size as u128 * gone as u128 / revisions as u128;
            u64::try_from(part).unwrap_or(u64::MAX)
        };
        files.iter().map(before).sum()
    }

    /// A property summed over the columns.
    fn sum(&self, property: &CStr) -> u64 {
        let columns = Column::ALL.into_iter();
        let columns = columns.filter(|&column| self.has_column(column));
        columns.map(|column| self.property(column, property)).sum()
    }

    /// Returns 0 if RocksDB cannot report the property, which is acceptable for a gauge.
    fn property(&self, column: Column, property: &CStr) -> u64 {
        let value = self.db.property_int_value_cf(self.handle(column), property);
        value.ok().flatten().unwrap_or(0)
    }
}

/// The main revision of a file's boundary key, which is always a complete `Log` key.
fn main(key: Option<&[u8]>) -> i64 {
    let revision = key.and_then(super::keys::parse_revision);
    revision.map_or(0, |(main, _)| main)
}

/// Caches the measured sizes, and counts the bytes written since the last measurement. RocksDB
/// walks its file lists to report a size, which is too slow for every put, so we ask at most once
/// per [`Sizes::MAX_AGE`].
pub(super) struct Sizes {
    opened_at: Instant,
    /// The last measured size, plus the bytes written since then.
    total: AtomicU64,
    written_bytes: AtomicU64,
    /// Bytes written since the last completed flush.
    buffered_bytes: Arc<AtomicU64>,
    /// When the next measurement is due, in milliseconds after `opened_at`.
    due_ms: AtomicU64,
    garbage: Mutex<Option<GarbageEstimate>>,
}

/// A cached estimate of the garbage on disk. `Log` rows below the revision `readable_from` count as
/// garbage, so the estimate is valid only for that revision.
struct GarbageEstimate {
    bytes: u64,
    readable_from: i64,
    measured_at: Instant,
}

impl Sizes {
    const MAX_AGE: Duration = Duration::from_millis(500);

    pub(super) fn new(buffered_bytes: Arc<AtomicU64>) -> Sizes {
        Sizes {
            opened_at: Instant::now(),
            total: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            buffered_bytes,
            due_ms: AtomicU64::new(0),
            garbage: Mutex::default(),
        }
    }

    /// Returns the size of the state. The `generation` closure is called only if the size must be
    /// measured again.
    pub(super) fn total_bytes(&self, generation: impl FnOnce() -> Arc<Generation>) -> u64 {
        if self.claim_measurement() {
            let generation = generation();
            let total = generation.file_bytes() + self.memtable_bytes(&generation);
            self.total.store(total, Ordering::Relaxed);
        }
        self.last_total_bytes()
    }

    pub(super) fn last_total_bytes(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// The data that the next flush writes. RocksDB may have flushed some of the buffered bytes by
    /// itself.
    pub(super) fn memtable_bytes(&self, generation: &Generation) -> u64 {
        self.buffered_bytes().min(generation.memtable_bytes())
    }

    /// A view that is opened afterwards contains all these bytes.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Acquire)
    }

    pub(super) fn count_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Release);
        self.count_moved(bytes);
    }

    /// Counts a second copy of stored data, which takes space but is no growth.
    pub(super) fn count_moved(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.buffered_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Read this before a flush, and pass it to [`Sizes::flushed`] afterwards.
    pub(super) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Subtracts flushed bytes from the buffered bytes. The subtraction saturates, because
    /// concurrent flushes may report the same bytes.
    pub(super) fn flushed(&self, bytes: u64) {
        let buffered = &self.buffered_bytes;
        let less = |buffered: u64| Some(buffered.saturating_sub(bytes));
        // This cannot fail, because `less` always returns `Some`.
        let _ = buffered.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        self.forget();
    }

    /// Returns true to exactly one caller each time a measurement is due.
    fn claim_measurement(&self) -> bool {
        let now_ms = self.opened_at.elapsed().as_millis() as u64;
        let due_ms = self.due_ms.load(Ordering::Relaxed);
        let next_ms = now_ms + Sizes::MAX_AGE.as_millis() as u64;
        now_ms >= due_ms
            && self
                .due_ms
                .compare_exchange(due_ms, next_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Invalidates the cached sizes.
    pub(super) fn forget(&self) {
        self.due_ms.store(0, Ordering::Relaxed);
        *self.garbage.lock() = None;
    }

    pub(super) fn garbage(&self, readable_from: i64, generation: &Generation) -> u64 {
        let mut last = self.garbage.lock();
        if let Some(garbage) = &*last
            && garbage.readable_from == readable_from
            && garbage.measured_at.elapsed() < Sizes::MAX_AGE
        {
            return garbage.bytes;
        }
        let bytes = generation.sum(BLOB_GARBAGE_SIZE) + generation.log_bytes_before(readable_from);
        *last = Some(GarbageEstimate {
            bytes,
            readable_from,
            measured_at: Instant::now(),
        });
        bytes
    }
}
