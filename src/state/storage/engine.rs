//! The engine writes to the current generation, flushes it, and replaces it when a raft snapshot is
//! installed. A *generation* is one open RocksDB instance.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use fail::fail_point;
use parking_lot::{Mutex, MutexGuard};
use rocksdb::WriteOptions;
use tokio::sync::futures::Notified;

use super::data_dir::{StateDirs, remove_dir};
use super::disk::{DiskBudget, SPARE_BYTES, SpaceReserve};
use super::generation::Generation;
use super::options::{FLUSH_OVERHEAD_BYTES, Memory};
use super::rewrite::{Rewrite, RewriteError, RewriteScope};
use super::sizes::{EngineStats, Sizes};
use super::{Batch, Column, FailureKind, FlushGate, OpenError, Settings, StorageError, workers};

/// The state of a member. Any thread may read it, and the apply thread writes it.
///
/// After a write or flush fails, all later ones are refused. Otherwise RocksDB could recover from a
/// full disk and accept later batches, leaving a gap in the state. Stopping the member is safer.
pub struct Engine {
    present: ArcSwap<Generation>,
    pub(super) dirs: Mutex<StateDirs>,
    pub(super) memory: Memory,
    write_options: WriteOptions,
    failure: OnceLock<StorageError>,
    /// A manual compaction holds this mutex while it runs. The flag inside is true once the
    /// engine is closed.
    compacting: Mutex<bool>,
    /// Counts the batches that delete large values. It is locked while such a batch is written, so
    /// that the collection of garbage cannot bring a deleted value back.
    pub(super) value_deletions: Mutex<u64>,
    pub(super) sizes: Sizes,
    unflushed_bytes: AtomicU64,
    /// See [`Engine::is_log_held`].
    pub(super) log_holds: AtomicU64,
    /// See [`Engine::spare_log_segments`].
    pub(super) spared_log_segments: AtomicUsize,
    /// See [`Engine::suspect`].
    pub(super) is_suspected: AtomicBool,
}

/// An open state that [`Engine::switch`] can make current. If it is dropped without a switch, the
/// current state is unaffected, and the next install or start removes the unused files.
pub(crate) struct NextState {
    generation: Arc<Generation>,
}

impl Engine {
    /// Opens the state in `dir`, or creates it if the directory is missing or empty. States from
    /// installed raft snapshots are in sibling directories named after `dir`.
    pub fn open(dir: &Path, settings: &Settings) -> Result<Engine, OpenError> {
        Engine::open_with_reserve(dir, settings, Arc::default())
    }

    /// Like [`Engine::open`]. Flushes and rewrites draw on `reserve` if the disk is full.
    pub(crate) fn open_with_reserve(
        dir: &Path,
        settings: &Settings,
        reserve: Arc<SpaceReserve>,
    ) -> Result<Engine, OpenError> {
        let mut memory = Memory::new(settings);
        memory.reserve = reserve;
        Engine::open_with(StateDirs::open(dir)?, memory, Generation::open)
    }

    /// Opens the state in `dir` for reading and changes nothing in it; writes fail.
    pub fn open_read_only(dir: &Path, settings: &Settings) -> Result<Engine, OpenError> {
        Engine::open_with(
            StateDirs::find(dir)?,
            Memory::new(settings),
            Generation::open_read_only,
        )
    }

    fn open_with(
        dirs: StateDirs,
        memory: Memory,
        open: impl FnOnce(&Path, &Memory) -> Result<Generation, StorageError>,
    ) -> Result<Engine, OpenError> {
        let generation = open(&dirs.current(), &memory)?;
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        Ok(Engine {
            present: ArcSwap::from_pointee(generation),
            dirs: Mutex::new(dirs),
            sizes: Sizes::new(memory.buffered_bytes.clone()),
            memory,
            write_options,
            failure: OnceLock::new(),
            compacting: Mutex::new(false),
            value_deletions: Mutex::new(0),
            unflushed_bytes: AtomicU64::new(0),
            log_holds: AtomicU64::new(0),
            spared_log_segments: 0.into(),
            is_suspected: false.into(),
        })
    }

    /// The current generation. Hold it across reads that must use the same RocksDB instance.
    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.present.load_full()
    }

    pub(crate) fn key_cache_bytes(&self) -> usize {
        self.memory.settings.key_cache_bytes()
    }

    pub(super) fn present(&self) -> Guard<Arc<Generation>> {
        self.present.load()
    }

    pub(crate) fn large_value_bytes(&self) -> usize {
        self.memory.settings.large_value_bytes
    }

    /// Applies a batch: visible to every reader when this returns, durable
    /// after the next [`Engine::flush`].
    pub fn write(&self, batch: Batch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return Ok(());
        }
        let _deleting = batch.deletes_values().then(|| {
            let mut deletions = self.value_deletions.lock();
            *deletions += 1;
            deletions
        });
        self.write_to(&self.present(), &batch)?;
        let bytes = batch.byte_size() as u64;
        self.sizes.count_written(bytes);
        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn write_to(
        &self,
        generation: &Generation,
        batch: &Batch,
    ) -> Result<(), StorageError> {
        self.check_not_failed()?;
        let rows = batch.to_rocksdb(|column| generation.handle(column));
        let write = || {
            let outcome = generation.db.write_opt(rows, &self.write_options);
            (outcome, generation.db.latest_sequence_number())
        };
        generation
            .gaps
            .while_putting(batch.put_keys(Column::Current), write)
            .map_err(|error| self.fail(error.into()))
    }

    /// Makes all batches written so far durable, atomically across the columns. Blocks until the
    /// files are on disk. Other threads can keep writing meanwhile.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.check_not_failed()?;
        self.flush_gate().check()?;
        let generation = self.generation();
        if self.unflushed_bytes.swap(0, Ordering::Relaxed) > 0 {
            // A removed member's directory is often deleted before the member has stopped. RocksDB
            // would notice that too, but would then sleep for a second and delay the exit.
            let dir = generation.db.path();
            fs::metadata(dir).map_err(|error| self.fail(StorageError::files(dir, &error)))?;
        }
        let buffered_bytes = self.sizes.buffered_bytes();
        generation
            .flush()
            .map_err(|error| self.fail(error.into()))?;
        self.sizes.flushed(buffered_bytes);
        Ok(())
    }

    pub(crate) fn flush_gate(&self) -> &Arc<FlushGate> {
        &self.memory.flush_gate
    }

    /// Bytes written since the last [`Engine::flush`] began. RocksDB may have
    /// flushed some of them by itself.
    pub fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Ordering::Relaxed)
    }

    /// Whether the next flush would drop files that a compaction has made obsolete.
    pub fn has_droppable_files(&self) -> bool {
        self.present().has_droppable_files()
    }

    /// The size of the state, including every batch written so far. It is measured again at most
    /// twice a second, which may wait for a flush's sync.
    pub fn total_bytes(&self) -> u64 {
        self.sizes.total_bytes(|| self.generation())
    }

    /// The last result of [`Engine::total_bytes`], plus the batches since then. It never waits.
    pub(crate) fn last_total_bytes(&self) -> u64 {
        self.sizes.last_total_bytes()
    }

    /// The size of all batches since the engine was opened. It never decreases.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.sizes.written_bytes()
    }

    /// The space that this process may still use on the disk of the state.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.reserve().free_bytes_in(self.present().db.path())
    }

    pub(crate) fn reserve(&self) -> &Arc<SpaceReserve> {
        &self.memory.reserve
    }

    /// The budget of the store's disk, after the next flush and RocksDB's running merges.
    pub(crate) fn disk_budget(&self) -> DiskBudget {
        self.budget_for_merges()
            .after(self.present().merging_bytes())
    }

    fn budget_for_merges(&self) -> DiskBudget {
        DiskBudget::of(self.present().db.path(), self.reserve()).after(self.memtable_bytes())
    }

    fn memtable_bytes(&self) -> u64 {
        self.sizes.memtable_bytes(&self.present())
    }

    /// Whether a flush would find room, if need be in the reserve. A failed flush stops the member.
    pub(crate) fn has_room_to_flush(&self) -> bool {
        self.free_bytes()
            .saturating_add(self.reserve().flush_ballast_bytes())
            > self.flush_bytes()
    }

    /// Whether a flush would leave the reserve alone. One that frees no space should ask this.
    pub(crate) fn has_spare_room_to_flush(&self) -> bool {
        self.free_bytes() > self.flush_bytes()
    }

    fn flush_bytes(&self) -> u64 {
        self.memtable_bytes() + FLUSH_OVERHEAD_BYTES
    }

    /// Adapts RocksDB's own compactions, and its deletion of files, to the free space.
    pub(crate) fn fit_merges(&self) -> Result<(), RewriteError> {
        let generation = self.generation();
        let budget = self.budget_for_merges();
        let free_bytes = budget.spare_bytes();
        // RocksDB cannot pause the deletion of trash, so get it over with before a copy retries.
        generation
            .trash
            .pace(if self.is_log_held() { 0 } else { free_bytes });
        let fitted = generation.fit_merges(free_bytes);
        if budget.lasting_bytes() < SPARE_BYTES {
            generation.set_rewrites_after_reads(false)?;
        }
        Ok(fitted?)
    }

    /// Estimates how much of [`Engine::total_bytes`] is not garbage. `Log` rows with a revision
    /// below `readable_from` count as garbage.
    pub fn live_bytes(&self, readable_from: i64) -> u64 {
        let garbage = self.sizes.garbage(readable_from, &self.present());
        self.total_bytes().saturating_sub(garbage)
    }

    pub fn stats(&self) -> EngineStats {
        self.present().stats()
    }

    /// The first half of a snapshot install: moves the checkpoint in `dir` next to the current
    /// state and opens it. The checkpoint must be durable and on the same file system. A failure
    /// leaves the current state unchanged.
    pub(crate) fn open_next(&self, dir: &Path) -> Result<NextState, StorageError> {
        self.check_not_failed()?;
        let path = self
            .dirs
            .lock()
            .move_to_next(dir)
            .map_err(|error| StorageError::files(dir, &error))?;
        fail_point!("install_before_open", |_| std::process::abort());
        let generation = Generation::open(&path, &self.memory)?;
        Ok(NextState {
            generation: Arc::new(generation),
        })
    }

    /// Writes a batch to `next`, the state that is being installed, and flushes that state.
    pub(crate) fn write_next(&self, next: &NextState, batch: Batch) -> Result<(), StorageError> {
        self.write_to(&next.generation, &batch)?;
        next.generation
            .flush()
            .map_err(|error| self.fail(error.into()))
    }

    /// The second half of an install: makes `next` the current state, first on disk and then
    /// for readers. Running reads finish on the old state. There must be no concurrent writes,
    /// and unflushed writes are discarded.
    ///
    /// If the switch fails, it is unknown whether the member would restart with the old state or
    /// the new one. The engine therefore refuses all further writes.
    pub(crate) fn switch(&self, next: NextState) -> Result<(), StorageError> {
        self.check_not_failed()?;
        let replaced_dir = {
            let mut dirs = self.dirs.lock();
            let replaced = dirs.current();
            dirs.switch()
                .map_err(|error| self.fail(StorageError::files(&replaced, &error)))?;
            replaced
        };
        let replaced = self.present.swap(next.generation);
        // The new state may have a mark.
        self.memory.findings.notify_waiters();
        // Unflushed writes were discarded with the old state.
        self.unflushed_bytes.store(0, Ordering::Relaxed);
        self.sizes.flushed(self.sizes.buffered_bytes());
        // For `last_total_bytes`.
        self.total_bytes();
        retire(replaced, replaced_dir);
        Ok(())
    }

    /// Rewrites files without their dead rows, on the caller's thread, while reads and writes
    /// continue. `current_bytes` is an upper bound on the size of the live rows of `Current`.
    ///
    /// # Errors
    /// `NoRoom` if some files were skipped because their rewrite would have filled the disk.
    pub fn rewrite(&self, scope: RewriteScope, current_bytes: u64) -> Result<(), RewriteError> {
        #[allow(
            clippy::redundant_closure_for_method_calls,
            reason = "the method has one lifetime"
        )]
        self.with_rewrite(scope, current_bytes, |rewrite| rewrite.run())
    }

    /// Flushes, and runs `work` as the only manual compaction. Does nothing in a closed engine.
    pub(super) fn with_rewrite(
        &self,
        scope: RewriteScope,
        current_bytes: u64,
        work: impl FnOnce(&Rewrite<'_>) -> Result<(), RewriteError>,
    ) -> Result<(), RewriteError> {
        let is_closed = self.compacting.lock();
        if *is_closed {
            return Ok(());
        }
        if !self.has_room_to_flush() {
            return Err(RewriteError::NoRoom {
                needed_bytes: self.flush_bytes(),
                room_bytes: self.free_bytes(),
            });
        }
        self.flush()?;
        let rewrite = Rewrite {
            generation: &self.generation(),
            scope,
            current_bytes,
            budget: &|| self.disk_budget(),
        };
        let outcome = work(&rewrite);
        self.sizes.forget();
        outcome
    }

    /// The right to run a manual compaction. `None` while another one runs, and in a closed engine.
    pub(super) fn try_compacting(&self) -> Option<MutexGuard<'_, bool>> {
        self.compacting.try_lock().filter(|is_closed| !**is_closed)
    }

    /// Flushes and merges the `Current` column to speed up lists, if lists have read it and the work
    /// is within its budget. Runs on the caller's thread, for up to a second, or a few seconds on
    /// a tight disk.
    pub fn merge_if_listed(&self) -> Result<(), StorageError> {
        let Some(_compacting) = self.try_compacting() else {
            return Ok(());
        };
        let generation = self.generation();
        let paused = generation.paused_columns();
        if !paused.contains(&Column::Current)
            && generation.is_flush_due_for_lists()
            && self.has_spare_room_to_flush()
        {
            self.flush()?;
        }
        if !generation.is_listed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let rewrite = Rewrite {
            generation: &generation,
            scope: RewriteScope::Garbage,
            current_bytes: u64::MAX,
            budget: &|| self.disk_budget(),
        };
        let merged = match paused.is_empty() {
            true => rewrite.spread_keys(),
            false => paused
                .iter()
                .try_for_each(|it| rewrite.crowded_level_0(*it)),
        };
        if let Err(error) = merged {
            tracing::warn!(%error, "cannot merge the store's newest files, so lists may be slower");
        }
        Ok(())
    }

    /// Cancels all of RocksDB's compactions and waits for them, so that the process can
    /// exit. Unflushed writes are lost, as they are when the engine is dropped.
    pub fn close(&self) {
        self.present().db.cancel_all_background_work(true);
        *self.compacting.lock() = true;
    }

    /// Resolves if, after this call, a read fails in a way that may show damage, or the state is
    /// [suspected](Engine::suspect) or [found wrong](Engine::mark_wrong).
    pub(crate) fn next_finding(&self) -> Notified<'_> {
        self.memory.findings.notified()
    }

    /// Whether the state is damaged, or waits for a verification.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_suspected.load(Ordering::Relaxed)
            || self.last_failed_read().is_some()
            || self.wrong_data().is_some()
    }

    /// Whether a write or a flush has failed on a full disk.
    pub(crate) fn has_failed_for_space(&self) -> bool {
        self.failure
            .get()
            .is_some_and(|error| error.failure().kind == FailureKind::Full)
    }

    fn check_not_failed(&self) -> Result<(), StorageError> {
        self.failure
            .get()
            .map_or(Ok(()), |failure| Err(failure.clone()))
    }

    fn fail(&self, error: StorageError) -> StorageError {
        let is_first = self.failure.set(error.clone()).is_ok();
        if is_first && error.failure().kind == FailureKind::Full {
            SpaceReserve::record_failed_flush();
        }
        if error.is_of_a_read() {
            return self.present().damage.note(error);
        }
        error
    }
}

impl NextState {
    pub(crate) fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }
}

/// Waits for the last reader of a replaced generation, then closes it and removes its files. A
/// separate thread does this, so that no client request pays for it. After a crash, the next start
/// removes the files.
fn retire(generation: Arc<Generation>, dir: PathBuf) {
    /// Polling is enough: readers hold a generation for one request, and late cleanup is harmless.
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let close = move || {
        // New readers cannot get this generation, so the loop ends when the existing ones are done.
        while Arc::strong_count(&generation) > 1 {
            thread::sleep(POLL_INTERVAL);
        }
        drop(generation);
        // If the removal fails, the files are removed when the member next starts.
        let _ = remove_dir(&dir);
    };
    // If the thread cannot be spawned, the next start removes the files.
    let _ = workers::spawn("stele-retire", close);
}
