//! A *generation* is one open RocksDB instance.
//!
//! A new generation is opened at startup and for each installed raft snapshot. The engine writes
//! only to the current one. An older one stays open until its last reader is done.
//! [`super::data_dir::StateDirs`] manages their directories.

pub(super) mod blob_files;
pub(super) mod damage;
pub(super) mod flush_gate;
mod flush_listener;
pub(super) mod gaps;
mod joining;
mod manifest_file;
mod merges;
mod soundness;
mod trash;
pub(super) mod wrong_data;

use super::disk::free_bytes;
use super::options::{self, Memory};
use super::{Column, StorageError};
use blob_files::MeasuredBlobs;
use damage::DamageMark;
use gaps::Gaps;
use merges::{AMPLE_BYTES, Merges, PAUSABLE};
use parking_lot::Mutex;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, CompactionDecision, DB, FlushOptions, Options,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use trash::Trash;
use wrong_data::WrongData;

pub(crate) struct Generation {
    pub(super) db: DB,
    pub(super) trash: Trash,
    pub(super) damage: DamageMark,
    wrong_data: Mutex<Option<WrongData>>,
    pub(super) gaps: Gaps,
    pub(super) measured_blobs: Mutex<MeasuredBlobs>,
    droppable: Mutex<Droppable>,
    last_dead_log_key: LastDeadKey,
    merges: Mutex<Merges>,
    /// Whether [`options::rewrites_after_reads`] is on.
    rewrites_after_reads: AtomicBool,
    /// Whether a reader has iterated over `Current` since `Engine::merge_if_listed` last ran.
    pub(super) is_listed: AtomicBool,
    /// The rows of `Current` that long lists have read since the last [`Generation::flush`].
    pub(super) listed_rows: AtomicU64,
}

/// No reader needs the rows of `Log` up to this key, and a crash cannot change that. A compaction
/// of their file leaves them out.
type LastDeadKey = Arc<Mutex<Option<Vec<u8>>>>;

/// Each flush makes a file per column, so lists never start a smaller one. Stepping over this many
/// dead rows takes half a millisecond.
const MIN_FLUSHED_ROWS: u64 = 4096;

/// Flushed tombstones are merged down to the last level, which rewrites many other keys.
const MIN_FLUSHED_TOMBSTONES: u64 = 8192;

/// Pending file removals; see [`Generation::drop_log_after_flush`].
#[derive(Default)]
struct Droppable {
    /// The files of `Log` up to this key are dropped after the next flush.
    last_key: Option<Vec<u8>>,
    /// The key that was last passed to [`Generation::drop_log_after_flush`].
    requested_key: Option<Vec<u8>>,
    /// The highest key that has become `last_key`.
    released_key: Option<Vec<u8>>,
    /// The number of [`LogPin`]s for each value that `requested_key` had when they were made.
    pins: BTreeMap<Option<Vec<u8>>, usize>,
}

impl Droppable {
    /// Releases the rows that were already obsolete when the oldest pin was made. So pins that
    /// overlap without end cannot keep all files.
    fn release_unpinned(&mut self) {
        let unpinned_key = self.pins.keys().next().unwrap_or(&self.requested_key);
        if *unpinned_key > self.released_key {
            self.released_key.clone_from(unpinned_key);
            self.last_key.clone_from(unpinned_key);
        }
    }
}

/// Keeps the `Log` rows that become obsolete while it exists.
pub(super) struct LogPin {
    generation: Arc<Generation>,
    obsolete_key: Option<Vec<u8>>,
}

impl Drop for LogPin {
    fn drop(&mut self) {
        let mut droppable = self.generation.droppable.lock();
        let pins = droppable.pins.get_mut(&self.obsolete_key);
        let pins = pins.expect("each pin is counted");
        *pins -= 1;
        if *pins == 0 {
            droppable.pins.remove(&self.obsolete_key);
            droppable.release_unpinned();
        }
    }
}

impl Generation {
    /// Opens the database in `dir`, creating it when the directory is empty.
    pub(super) fn open(dir: &Path, memory: &Memory) -> Result<Generation, StorageError> {
        manifest_file::check_before_opening(dir)?;
        let mut database = options::database(memory)?;
        let trash = Trash::of(&mut database)?;
        flush_listener::add_to(&mut database, memory);
        // RocksDB starts merges while it opens, so they must be paused from the start. The
        // directory of a new store cannot be measured yet, and has nothing to merge.
        let scarce_bytes = Some(free_bytes(dir));
        let scarce_bytes =
            scarce_bytes.filter(|free| *free < AMPLE_BYTES && !memory.settings.is_stepped);
        let paused = scarce_bytes.map_or(&[][..], |_| &PAUSABLE);
        let last_dead_log_key = LastDeadKey::default();
        let columns = descriptors(memory, paused, &last_dead_log_key)?;
        let db = DB::open_cf_descriptors(&database, dir, columns)?;
        let mut generation = Generation::new(db, trash, last_dead_log_key)?;
        generation.damage = DamageMark::of(dir);
        generation.damage.findings.clone_from(&memory.findings);
        if let Some(free_bytes) = scarce_bytes {
            generation.merges.lock().paused = PAUSABLE.to_vec();
            generation.fit_merges(free_bytes)?;
        }
        Ok(generation)
    }

    /// Opens the database in `dir` without modifying it. Nothing else may be writing to it.
    pub(super) fn open_read_only(dir: &Path, memory: &Memory) -> Result<Generation, StorageError> {
        manifest_file::check_before_opening(dir)?;
        let mut database = Options::default();
        // Open files on demand, because little will be read.
        options::limit_open_files(&mut database, 20);
        let trash = Trash::of(&mut database)?;
        let names = DB::list_cf(&database, dir)?;
        let values = Column::Values.name();
        let mut columns = descriptors(memory, &[], &LastDeadKey::default())?;
        if !names.iter().any(|name| name == values) {
            columns.retain(|column| column.name() != values);
        }
        let db = DB::open_cf_descriptors_read_only(&database, dir, columns, false)?;
        Generation::new(db, trash, LastDeadKey::default())
    }

    fn new(
        db: DB,
        trash: Trash,
        last_dead_log_key: LastDeadKey,
    ) -> Result<Generation, StorageError> {
        Ok(Generation {
            wrong_data: Mutex::new(WrongData::read(db.path())?),
            db,
            trash,
            damage: DamageMark::default(),
            gaps: Gaps::default(),
            measured_blobs: Mutex::default(),
            droppable: Mutex::default(),
            last_dead_log_key,
            merges: Mutex::default(),
            rewrites_after_reads: AtomicBool::new(false),
            is_listed: AtomicBool::new(false),
            listed_rows: AtomicU64::new(0),
        })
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
        // The key stays until its files are dropped, so that a concurrent flush does not return
        // before that. A rewrite relies on this.
        let droppable = self.droppable.lock().last_key.clone();
        self.listed_rows.store(0, Ordering::Relaxed);
        let handles = Column::ALL.map(|column| self.handle(column));
        self.db
            .flush_cfs_opt(&handles.each_ref(), &FlushOptions::default())?;
        if let Some(last) = droppable {
            let handle = self.handle(Column::Log);
            self.db.delete_file_in_range_cf(handle, &[][..], &last)?;
            let mut dead = self.last_dead_log_key.lock();
            *dead = dead.take().max(Some(last.clone()));
            drop(dead);
            self.droppable.lock().last_key.take_if(|key| *key == last);
            self.set_rewrites_after_reads(false)?;
        }
        Ok(())
    }

    /// After the next flush, removes the files of `Log` that end at or before the key `last`,
    /// except on level 0. Other files may also hold such rows. Those rows remain until a later call
    /// covers their files, or the files are rewritten. We avoid a range deletion here, because its
    /// tombstone would make RocksDB rewrite the later files too.
    ///
    /// The caller must already have written the change that makes these rows obsolete. The flush
    /// makes that change durable first. Otherwise a crash could leave a state that still needs the
    /// dropped rows.
    pub(crate) fn drop_log_after_flush(&self, last: &[u8]) {
        let mut droppable = self.droppable.lock();
        droppable.requested_key = Some(last.to_vec());
        droppable.release_unpinned();
    }

    pub(super) fn last_dead_log_key(&self) -> Option<Vec<u8>> {
        self.last_dead_log_key.lock().clone()
    }

    /// Whether a flush would drop files now.
    pub(super) fn has_droppable_files(&self) -> bool {
        self.droppable.lock().last_key.is_some()
    }

    /// Keeps files from being dropped. Files that were already passed to
    /// [`Generation::drop_log_after_flush`] may still be dropped, but no reader needs them.
    pub(super) fn pin_files(self: &Arc<Self>) -> LogPin {
        let mut droppable = self.droppable.lock();
        let obsolete_key = droppable.requested_key.clone();
        *droppable.pins.entry(obsolete_key.clone()).or_default() += 1;
        LogPin {
            generation: Arc::clone(self),
            obsolete_key,
        }
    }

    /// Whether lists have earned a flush. Overwritten rows stay in the memtable, and can make a list
    /// of frequently changed keys twenty times slower.
    pub(super) fn is_flush_due_for_lists(&self) -> bool {
        let (rows, tombstones) = self.memtable_rows(Column::Current);
        (MIN_FLUSHED_ROWS..=self.listed_rows.load(Ordering::Relaxed)).contains(&rows)
            && (tombstones <= rows / 8 || tombstones >= MIN_FLUSHED_TOMBSTONES)
    }

    pub(super) fn set_rewrites_after_reads(&self, is_on: bool) -> Result<(), rocksdb::Error> {
        if self.rewrites_after_reads.swap(is_on, Ordering::Relaxed) == is_on {
            return Ok(());
        }
        let option = options::rewrites_after_reads(is_on);
        let set = |column| self.db.set_options_cf(self.handle(column), &[option]);
        options::LARGE.into_iter().try_for_each(set)
    }

    pub(super) fn set_blob_gc_age_cutoff(&self, part: f64) -> Result<(), rocksdb::Error> {
        let option = ("blob_garbage_collection_age_cutoff", &*part.to_string());
        self.db
            .set_options_cf(self.handle(Column::Values), &[option])
    }
}

fn descriptors(
    memory: &Memory,
    paused: &[Column],
    last_dead_log_key: &LastDeadKey,
) -> Result<Vec<ColumnFamilyDescriptor>, rocksdb::Error> {
    let describe = |column| {
        let mut options = options::column(column, memory)?;
        if paused.contains(&column) {
            options.set_disable_auto_compactions(true);
        }
        if column == Column::Log {
            let last_dead = last_dead_log_key.clone();
            options.set_compaction_filter("compacted-history", move |_, key: &[u8], _: &[u8]| {
                match Some(key) <= last_dead.lock().as_deref() {
                    true => CompactionDecision::Remove,
                    false => CompactionDecision::Keep,
                }
            });
        }
        Ok(ColumnFamilyDescriptor::new(column.name(), options))
    };
    Column::ALL.into_iter().map(describe).collect()
}
