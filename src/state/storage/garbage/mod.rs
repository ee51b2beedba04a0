//! Frees the space of deleted large values.
//!
//! RocksDB deletes a blob file when all its values are dead. For the other files the rule is:
//! **while more than a fifth of their bytes are garbage, empty the file with the largest share of
//! garbage.** Values that never change therefore stay where they are, once their file is no
//! longer [small](super::small_files).
//!
//! To empty a file, a [`Collection`] puts its live values again, under the same keys. The next flush
//! writes them to a new file, and a merge drops the references to the old one. The state is the
//! same after every step, so a crash or an abandoned collection loses only work.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::disk::{DiskBudget, DiskReservation, DiskUse};
use super::generation::blob_files::BlobFile;
use super::{
    Batch, Column, Engine, Generation, RewriteError, RewriteScope, StorageError, rewrite,
    small_files,
};

/// One byte in this many may be garbage.
const BYTES_PER_GARBAGE_BYTE: u64 = 5;

/// Less garbage is not worth a flush and a merge.
const MIN_GARBAGE_BYTES: u64 = if cfg!(test) { 1 } else { 4 << 20 };

/// A collection frees no space until it ends.
const MAX_FILES: usize = 32;

/// Moved values are on disk twice until a collection ends.
const MAX_MOVED_BYTES: u64 = 128 << 20;

/// A step writes this much. The apply thread may have to wait for that write.
const STEP_BYTES: usize = 256 << 10;

/// A step looks up at most this many keys, which takes a few milliseconds.
const STEP_KEYS: usize = 1024;

/// The emptying of some blob files.
pub(crate) struct Collection {
    generation: Arc<Generation>,
    purpose: DiskUse,
    /// Held until the last step. The wait for reads that follows can be long, and a reservation
    /// keeps the reserve from being refilled.
    room: Option<DiskReservation>,
    waiting: Vec<BlobFile>,
    /// The keys of the last opened files that are still to be moved.
    keys: Vec<Vec<u8>>,
    /// The numbers of the files whose keys were read.
    opened: BTreeSet<u64>,
    /// The lowest and the highest key of the opened files.
    span: Option<(Vec<u8>, Vec<u8>)>,
}

impl Collection {
    /// Chooses the files to empty: those with much garbage, or else small ones. Garbage on a tight
    /// disk needs a rewrite, which measures before each slice. `None` during a live copy, which keeps
    /// the emptied files.
    pub(crate) fn begin(engine: &Engine) -> Result<Option<Collection>, RewriteError> {
        if engine.is_log_held() {
            return Ok(None);
        }

        let generation = engine.generation();
        let blobs = generation.blobs();
        let has_garbage = is_too_much(blobs.garbage_bytes, blobs.bytes);
        if !has_garbage && !small_files::are_too_many(blobs.files, blobs.bytes) {
            return Ok(None);
        }

        // Without this room for `finish`, the old files would stay beside the moved values. After a
        // restore the tables have the values themselves, so this can be most of the store.
        let table_bytes = rewrite::min_room_bytes(&generation, Column::Values)?;
        let budget = engine.disk_budget();
        if has_garbage {
            let files = choose(generation.blob_files()?);
            let purpose = DiskUse::Optional;
            let collection = Collection::of(&generation, files, table_bytes, &budget, purpose);
            if collection.is_some() {
                return Ok(collection);
            }
        }

        let budget = budget.for_small_files();
        let files = small_files::blobs::choose(engine, &generation, &budget, table_bytes)?;
        let collection = Collection::of(&generation, files, table_bytes, &budget, DiskUse::Rewrite);
        Ok(collection)
    }

    /// `None` without files, or without room for their values and for `table_bytes`.
    fn of(
        generation: &Arc<Generation>,
        waiting: Vec<BlobFile>,
        table_bytes: u64,
        budget: &DiskBudget,
        purpose: DiskUse,
    ) -> Option<Collection> {
        if waiting.is_empty() {
            return None;
        }

        let moved_bytes: u64 = waiting.iter().map(BlobFile::live_bytes).sum();
        let room = budget.reserve(purpose, moved_bytes + table_bytes)?;
        Some(Collection {
            generation: generation.clone(),
            purpose,
            room: Some(room),
            waiting,
            keys: Vec::new(),
            opened: BTreeSet::new(),
            span: None,
        })
    }

    /// Opens the next files, or moves a few values. Returns the moved bytes, or `None` at the end.
    /// The collection is abandoned if the disk has filled up since it began.
    pub(crate) fn step(&mut self, engine: &Engine) -> Result<Option<u64>, RewriteError> {
        let moved_bytes = self.step_within(engine, engine.disk_budget())?;
        if moved_bytes.is_none() {
            // The budget counts the moved values in the memtable, and `finish` reserves its own room.
            drop(self.room.take());
        }
        Ok(moved_bytes)
    }

    fn step_within(
        &mut self,
        engine: &Engine,
        budget: DiskBudget,
    ) -> Result<Option<u64>, RewriteError> {
        if !self.is_current(engine) || budget.lasting_room_for(self.purpose) == 0 {
            self.span = None;
            return Ok(None);
        }
        if !self.keys.is_empty() {
            let values = self.read_values(engine)?;
            return Ok(Some(self.put_values(engine, values)?));
        }
        if self.waiting.is_empty() {
            return Ok(None);
        }
        self.read_keys()?;
        Ok(Some(0))
    }

    /// Takes one file, or a step's worth of small ones.
    fn read_keys(&mut self) -> Result<(), StorageError> {
        let mut bytes = 0;
        while bytes < STEP_BYTES as u64
            && let Some(blob) = self.waiting.pop()
        {
            bytes += blob.bytes;
            if let Some(contents) = self.generation.read_blob_file(&blob)? {
                self.opened.insert(blob.number);
                self.keys.extend(contents.keys);
            }
        }

        let ends = self.span.take().map(<[_; 2]>::from);
        let all = || self.keys.iter().chain(ends.iter().flatten()).cloned();
        self.span = all().min().zip(all().max());
        Ok(())
    }

    /// Flushes the moved values and drops their old references, on the caller's thread. Reads that
    /// began before the last step must have ended, because they keep those references.
    ///
    /// # Errors
    /// `Failed` if a file is still in use afterwards.
    pub(crate) fn finish(self, engine: &Engine) -> Result<(), RewriteError> {
        let Some((first, last)) = self.span.clone().filter(|_| self.is_current(engine)) else {
            return Ok(());
        };
        // Small files are not worth a stop at a damaged table.
        if self.purpose == DiskUse::Rewrite {
            let mut tables = self.generation.db.live_files()?;
            tables.retain(|table| {
                table.column_family_name == Column::Values.name()
                    && table.start_key.as_ref() <= Some(&last)
                    && table.end_key.as_ref() >= Some(&first)
            });
            engine.verify_inputs(&tables)?;
        }

        engine.with_rewrite(RewriteScope::Garbage, u64::MAX, |rewrite| {
            rewrite.tables_in(Column::Values, first, &last)?;
            let is_opened = |blob: &BlobFile| self.opened.contains(&blob.number);
            let is_current = Arc::ptr_eq(&self.generation, &engine.present());
            match is_current && self.generation.blob_files()?.iter().any(is_opened) {
                true => Err(RewriteError::Failed),
                false => Ok(()),
            }
        })
    }

    /// False once a raft snapshot has replaced the state.
    fn is_current(&self, engine: &Engine) -> bool {
        Arc::ptr_eq(&self.generation, &engine.present())
    }

    fn read_values(&self, engine: &Engine) -> Result<LiveValues, StorageError> {
        let mut values = LiveValues {
            deletions: *engine.value_deletions.lock(),
            batch: Batch::new(),
            keys: 0,
        };
        for key in self.keys.iter().take(STEP_KEYS) {
            if let Some(value) = self.generation.columns().bulk().get(Column::Values, key)? {
                values.batch.put(Column::Values, key, &value);
            }
            values.keys += 1;
            if values.batch.byte_size() >= STEP_BYTES {
                break;
            }
        }
        Ok(values)
    }

    /// Writes nothing if any value was deleted since these were read. The next step reads again.
    fn put_values(&mut self, engine: &Engine, values: LiveValues) -> Result<u64, StorageError> {
        let deletions = engine.value_deletions.lock();
        if *deletions != values.deletions {
            return Ok(0);
        }
        engine.write_to(&self.generation, &values.batch)?;
        drop(deletions);
        self.keys.drain(..values.keys);
        let bytes = values.batch.byte_size() as u64;
        engine.sizes.count_moved(bytes);
        Ok(bytes)
    }
}

/// The live values among the next few keys.
struct LiveValues {
    /// [`Engine::value_deletions`] before the first key was read.
    deletions: u64,
    batch: Batch,
    keys: usize,
}

fn is_too_much(garbage_bytes: u64, bytes: u64) -> bool {
    garbage_bytes >= MIN_GARBAGE_BYTES && garbage_bytes > bytes / BYTES_PER_GARBAGE_BYTE
}

/// The files that the rule selects, up to the limits of one collection.
fn choose(mut files: Vec<BlobFile>) -> Vec<BlobFile> {
    let share = |file: &BlobFile| file.garbage_bytes as f64 / file.bytes as f64;
    files.sort_by(|a, b| share(b).total_cmp(&share(a)));
    let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let mut garbage_bytes: u64 = files.iter().map(|file| file.garbage_bytes).sum();
    let mut moved_bytes = 0;
    let is_needed = |file: &BlobFile| {
        let is_needed = is_too_much(garbage_bytes, bytes) && moved_bytes < MAX_MOVED_BYTES;
        bytes -= file.garbage_bytes;
        garbage_bytes -= file.garbage_bytes;
        moved_bytes += file.live_bytes();
        is_needed
    };
    let chosen = files.into_iter().take(MAX_FILES).take_while(is_needed);
    chosen.collect()
}
