//! How much the state takes: what clients are shown, what counts against the
//! quota, and the engine's own figures for whoever watches it.
//!
//! Counted is what the data take, in files and in memory. Memory that RocksDB
//! sets aside before there is a row in it is not: an empty store would take more
//! than a megabyte.

use super::{Column, Engine, Generation};
use parking_lot::Mutex;
use rocksdb::properties;
use std::ffi::CStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// RocksDB's names; the crate has none for these.
const TOTAL_BLOB_FILE_SIZE: &CStr = c"rocksdb.total-blob-file-size";
const BLOB_GARBAGE_SIZE: &CStr = c"rocksdb.live-blob-file-garbage-size";
const WRITE_STOPPED: &CStr = c"rocksdb.is-write-stopped";

/// What the engine is doing, as it says itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// In tables, without large values.
    pub table_bytes: u64,
    /// In the files of large values.
    pub value_bytes: u64,
    pub memtable_bytes: u64,
    /// What compactions have to rewrite until all levels are in shape.
    pub compaction_backlog_bytes: u64,
    pub running_compactions: u64,
    pub running_flushes: u64,
    /// 1 while writes wait for compactions.
    pub stopped_writes: u64,
    pub background_errors: u64,
    /// Views that readers hold.
    pub snapshots: u64,
}

impl Engine {
    /// Bytes the state takes. Cheap enough to be asked at every request;
    /// includes every batch written before the call.
    pub fn total_bytes(&self) -> u64 {
        if self.sizes.take_turn() {
            let generation = self.present();
            let buffered = self.sizes.buffered_bytes.load(Ordering::Relaxed);
            // RocksDB may have flushed some of it by itself.
            let buffered = buffered.min(generation.memtable_bytes());
            let total = generation.file_bytes() + buffered;
            self.sizes.total.store(total, Ordering::Relaxed);
        }
        self.sizes.total.load(Ordering::Relaxed) + self.sizes.written_bytes.load(Ordering::Relaxed)
    }

    /// How much of [`Engine::total_bytes`] is no garbage, if the rows of `Log`
    /// before the revision `readable_from` are garbage: an estimate.
    pub fn live_bytes(&self, readable_from: i64) -> u64 {
        let garbage = self.sizes.garbage(readable_from, &self.present());
        self.total_bytes().saturating_sub(garbage)
    }

    pub fn figures(&self) -> Figures {
        let generation = self.present();
        let database = |property: &CStr| generation.of_database(property);
        Figures {
            table_bytes: generation.sum(properties::TOTAL_SST_FILES_SIZE),
            value_bytes: generation.sum(TOTAL_BLOB_FILE_SIZE),
            memtable_bytes: generation.memtable_bytes(),
            compaction_backlog_bytes: generation.sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            running_compactions: database(properties::NUM_RUNNING_COMPACTIONS),
            running_flushes: database(properties::NUM_RUNNING_FLUSHES),
            stopped_writes: database(WRITE_STOPPED),
            background_errors: database(properties::BACKGROUND_ERRORS),
            snapshots: database(properties::NUM_SNAPSHOTS),
        }
    }
}

impl Generation {
    fn memtable_bytes(&self) -> u64 {
        self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    fn file_bytes(&self) -> u64 {
        self.sum(properties::TOTAL_SST_FILES_SIZE) + self.sum(TOTAL_BLOB_FILE_SIZE)
    }

    /// Bytes in files of `Log` rows before a revision. Of a file that reaches
    /// further, the part that its revisions suggest.
    fn log_bytes_before(&self, revision: i64) -> u64 {
        let Ok(files) = self.db.live_files() else {
            return 0;
        };
        let files = files
            .iter()
            .filter(|file| file.column_family_name == Column::Log.name());
        let before = |file: &rocksdb::LiveFile| {
            let (first, last) = (
                main(file.start_key.as_deref()),
                main(file.end_key.as_deref()),
            );
            let revisions = (last - first + 1).max(1);
            let gone = (revision - first).clamp(0, revisions);
            let part = file.size as u128 * gone as u128 / revisions as u128;
            u64::try_from(part).unwrap_or(u64::MAX)
        };
        files.map(before).sum()
    }

    /// A property of the database, which any column tells.
    fn of_database(&self, property: &CStr) -> u64 {
        self.property(Column::Current, property)
    }

    /// A property summed over the columns.
    fn sum(&self, property: &CStr) -> u64 {
        let columns = Column::ALL.into_iter();
        let columns = columns.filter(|&column| self.has_column(column));
        columns.map(|column| self.property(column, property)).sum()
    }

    /// The properties asked for exist; if RocksDB cannot tell one, zero is the
    /// honest number for a gauge.
    fn property(&self, column: Column, property: &CStr) -> u64 {
        let value = self.db.property_int_value_cf(self.handle(column), property);
        value.ok().flatten().unwrap_or(0)
    }
}

/// The main revision in the key of a `Log` row; keys of files are whole keys.
fn main(key: Option<&[u8]>) -> i64 {
    let revision = key.and_then(super::keys::parse_revision);
    revision.map_or(0, |(main, _)| main)
}

/// The last measurements and what was written since. Asking RocksDB walks its
/// file lists, too slow for a quota check at every put, so it is asked at most
/// every [`Sizes::MAX_AGE`].
pub(super) struct Sizes {
    opened_at: Instant,
    total: AtomicU64,
    /// Written since `total` was measured.
    written_bytes: AtomicU64,
    /// Written since the last flush that has completed.
    buffered_bytes: AtomicU64,
    /// Milliseconds after `opened_at` from which the next call measures.
    due_ms: AtomicU64,
    garbage: Mutex<Option<Garbage>>,
}

/// Garbage as it was found, and for which question.
struct Garbage {
    bytes: u64,
    readable_from: i64,
    measured_at: Instant,
}

impl Sizes {
    const MAX_AGE: Duration = Duration::from_millis(500);

    pub(super) fn new() -> Sizes {
        Sizes {
            opened_at: Instant::now(),
            total: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            buffered_bytes: AtomicU64::new(0),
            due_ms: AtomicU64::new(0),
            garbage: Mutex::default(),
        }
    }

    pub(super) fn count_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.buffered_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// To be told to [`Sizes::flushed`] when a flush that begins now is done.
    pub(super) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Two flushes at a time may both bring the same bytes.
    pub(super) fn flushed(&self, bytes: u64) {
        let buffered = &self.buffered_bytes;
        let less = |buffered: u64| Some(buffered.saturating_sub(bytes));
        // It always succeeds, since there is always a next value.
        let _ = buffered.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        self.forget();
    }

    /// True for one caller whenever a measurement is due.
    fn take_turn(&self) -> bool {
        let now_ms = self.opened_at.elapsed().as_millis() as u64;
        let due_ms = self.due_ms.load(Ordering::Relaxed);
        let next_ms = now_ms + Sizes::MAX_AGE.as_millis() as u64;
        let is_mine = now_ms >= due_ms
            && self
                .due_ms
                .compare_exchange(due_ms, next_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if is_mine {
            self.written_bytes.store(0, Ordering::Relaxed);
        }
        is_mine
    }

    /// The next calls measure again.
    pub(super) fn forget(&self) {
        self.due_ms.store(0, Ordering::Relaxed);
        *self.garbage.lock() = None;
    }

    fn garbage(&self, readable_from: i64, generation: &Generation) -> u64 {
        let mut last = self.garbage.lock();
        if let Some(garbage) = &*last
            && garbage.readable_from == readable_from
            && garbage.measured_at.elapsed() < Sizes::MAX_AGE
        {
            return garbage.bytes;
        }
        let bytes = generation.sum(BLOB_GARBAGE_SIZE) + generation.log_bytes_before(readable_from);
        *last = Some(Garbage {
            bytes,
            readable_from,
            measured_at: Instant::now(),
        });
        bytes
    }
}
