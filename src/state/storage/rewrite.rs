//! Rewrites the files of the state without their dead rows, in slices that fit the disk.
//!
//! RocksDB deletes the old files of a compaction only when all new ones are written. If the disk
//! fills meanwhile, the next write of the raft log stops the member. So a column is rewritten in
//! slices of its key range, and the blob files a few at a time. The disk is measured before each
//! slice, because a running read can keep old files there. A slice that does not fit is skipped and
//! reported.

use std::collections::BTreeSet;
use std::io;

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};
use thiserror::Error;

use super::disk::{DiskBudget, DiskUse, SLICES_PER_ROOM, SPARE_BYTES};
use super::small_files::are_too_many;
use super::{Column, Generation, StorageError, keys};

/// More than a tombstone usually takes in a file, where keys share their prefixes.
const TOMBSTONE_BYTES: u64 = 64;

/// Twice the number of files on level 0 at which RocksDB merges them by itself.
const CROWDED_FILES: usize = 8;

/// The raft log is not trimmed during [`Rewrite::crowded_level_0`]. This takes a few seconds.
const MAX_CROWDED_BYTES: u64 = 256 << 20;

/// [`Rewrite::spread_keys`] merges at most this much, which takes about a second.
const MAX_SPREAD_BYTES: u64 = 64 << 20;

/// The columns that free the most space for the least work come first.
const ORDER: [Column; 5] = [
    Column::Log,
    Column::Values,
    Column::Current,
    Column::Deleted,
    Column::Meta,
];

/// Why some files were not rewritten. The state is intact.
#[derive(Debug, Error)]
pub enum RewriteError {
    #[error(
        "rewriting the store's files needs {needed_bytes} bytes of working space, but the disk \
         can spare only {room_bytes}; make room on the disk, or delete keys and compact"
    )]
    NoRoom { needed_bytes: u64, room_bytes: u64 },
    #[error("RocksDB failed to rewrite files; see the file LOG in the store's directory")]
    Failed,
    #[error("cannot measure the disk: {0}")]
    Measure(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<rocksdb::Error> for RewriteError {
    fn from(error: rocksdb::Error) -> RewriteError {
        RewriteError::Storage(error.into())
    }
}

/// Which files a rewrite covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RewriteScope {
    /// Skips the history that is not compacted, and blob files with little garbage.
    Garbage,
    All,
}

pub(super) struct Rewrite<'a> {
    pub(super) generation: &'a Generation,
    pub(super) scope: RewriteScope,
    /// An upper bound on the size of the live rows of `Current`. It lets the rewrite go ahead on a
    /// full disk after most keys were deleted.
    pub(super) current_bytes: u64,
    pub(super) budget: &'a dyn Fn() -> DiskBudget,
}

/// A table file.
#[derive(Debug)]
struct Table {
    level: i32,
    first: Vec<u8>,
    last: Vec<u8>,
    /// The file's size, or 0 if all its rows are known to be dead.
    kept_bytes: u64,
    tombstone_bytes: u64,
}

impl Rewrite<'_> {
    /// Rewrites every slice that fits, and then reports a slice that did not.
    pub(super) fn run(&self) -> Result<(), RewriteError> {
        // The new files keep any dead rows that a running read can still see. Let RocksDB rewrite
        // those files when the read ends. The option stays on until the next compaction of the
        // history. It needs spare room, because RocksDB then rewrites every file of the last level
        // without a look at the disk.
        let has_room = (self.budget)().spare_bytes() >= SPARE_BYTES;
        self.generation.set_rewrites_after_reads(has_room)?;
        let mut outcome = Ok(());
        for column in ORDER {
            let rewritten = match column {
                Column::Values => self.values(),
                _ => self.tables(column),
            };
            match rewritten {
                Err(RewriteError::NoRoom { .. }) => outcome = rewritten,
                _ => rewritten?,
            }
        }
        outcome
    }

    /// Merges the files on level 0 of a paused column if there are many, because a list must read
    /// them all. Nobody asked for this merge, so it is left out if the disk would come near to full.
    pub(super) fn crowded_level_0(&self, column: Column) -> Result<(), RewriteError> {
        let tables = list_tables(self.generation, column)?;
        let new = tables.iter().filter(|table| table.level == 0);
        let mut firsts: Vec<_> = new.map(|table| &table.first[..]).collect();
        if firsts.len() < CROWDED_FILES {
            return Ok(());
        }
        // A narrow range that touches all of these files drags the fewest others along.
        firsts.sort_unstable();
        let (from, to) = (firsts[0], firsts[firsts.len() - 1]);
        let bytes = output_bytes(&tables, from, to, u64::MAX);
        if bytes <= MAX_CROWDED_BYTES
            && let Some(_room) = (self.budget)().reserve(DiskUse::Optional, bytes)
        {
            self.compact(column, Some(from), Some(to))?;
        }
        Ok(())
    }

    /// Merges the files of `Current` if at least a quarter of their bytes are on level 0. A list
    /// must read every file there, and RocksDB by itself merges them only once there are four. The
    /// merge writes at most four times the bytes that were flushed.
    pub(super) fn spread_keys(&self) -> Result<(), RewriteError> {
        let tables = list_tables(self.generation, Column::Current)?;
        let bytes: u64 = tables.iter().map(|table| table.kept_bytes).sum();
        let new = tables.iter().filter(|table| table.level == 0);
        let new_bytes: u64 = new.map(|table| table.kept_bytes).sum();
        // Lists gain nothing if one file has nearly all rows already.
        let is_spread = tables.iter().all(|it| it.kept_bytes < bytes - bytes / 16);
        if tables.len() > 1
            && is_spread
            && bytes <= MAX_SPREAD_BYTES.min(4 * new_bytes)
            && let Some(_room) = (self.budget)().reserve(DiskUse::Optional, bytes)
        {
            let (handle, all) = (self.generation.handle(Column::Current), None::<&[u8]>);
            self.generation.db.compact_range_cf(handle, all, all);
        }
        Ok(())
    }

    fn tables(&self, column: Column) -> Result<(), RewriteError> {
        let tables = list_tables(self.generation, column)?;
        let end = match (column, self.scope) {
            (Column::Log, RewriteScope::Garbage) => self.generation.last_dead_log_key(),
            _ => tables.into_iter().map(|table| table.last).max(),
        };
        end.map_or(Ok(()), |end| self.tables_in(column, Vec::new(), &end))
    }

    /// Rewrites the files that overlap the keys `from..=end`.
    pub(super) fn tables_in(
        &self,
        column: Column,
        mut from: Vec<u8>,
        end: &[u8],
    ) -> Result<(), RewriteError> {
        let mut outcome = Ok(());
        while *from <= *end {
            let (tables, budget) = (list_tables(self.generation, column)?, (self.budget)());
            let room_bytes = budget.room_for(DiskUse::Rewrite);
            let live_bytes = match column {
                Column::Current => self.current_bytes,
                _ => u64::MAX,
            };
            let size = |to: &[u8]| output_bytes(&tables, &from, to, live_bytes);
            let ends = tables.iter().map(|table| &table.last[..]);
            let mut ends: Vec<_> = ends
                .filter(|last| (&from[..]..end).contains(last))
                .collect();
            ends.sort_unstable();
            ends.push(end);
            let fitting = ends.partition_point(|to| size(to) <= room_bytes / SLICES_PER_ROOM);
            let to = ends[fitting.saturating_sub(1)];
            match budget.reserve(DiskUse::Rewrite, size(to)) {
                Some(_room) => self.slice(column, &from, to)?,
                None => outcome = Err(no_room(size(to), room_bytes)),
            }
            from = keys::successor(to);
        }
        outcome
    }

    /// First drops the references to dead values, which deletes the blob files without a live one.
    /// Then moves the live values of the other files to new ones, oldest file first, while they have
    /// garbage or are too many.
    fn values(&self) -> Result<(), RewriteError> {
        self.tables(Column::Values)?;
        self.blob_files()
    }

    fn blob_files(&self) -> Result<(), RewriteError> {
        let blobs = self.generation.blobs();
        let tolerated_bytes = match self.scope {
            RewriteScope::Garbage => blobs.bytes / 20,
            RewriteScope::All => 0,
        };
        let mut left = blobs.files;
        while let blobs = self.generation.blobs()
            && left > 0
            && (blobs.garbage_bytes > tolerated_bytes || are_too_many(blobs.files, blobs.bytes))
        {
            let budget = (self.budget)();
            let room_bytes = budget.room_for(DiskUse::Rewrite);
            let live_bytes = blobs.bytes.saturating_sub(blobs.garbage_bytes);
            let (mut files, mut bytes) = (0, 0);
            let mut last_number = 0;
            for file in self.generation.blob_files()?.iter().take(left as usize) {
                let more = live_bytes.min(bytes + file.bytes);
                if files > 0 && more > room_bytes / SLICES_PER_ROOM {
                    break;
                }
                (files, bytes) = (files + 1, more);
                last_number = file.number;
            }
            let references = self.generation.table_bytes(Column::Values);
            let reserved = budget.reserve(DiskUse::Rewrite, bytes + references);
            let _room = reserved.ok_or(no_room(bytes + references, room_bytes))?;
            self.empty_blob_files(last_number)?;
            left = left.saturating_sub(files.max(1));
        }
        Ok(())
    }

    /// Moves the live values of the blob files up to this number.
    fn empty_blob_files(&self, last_number: u64) -> Result<(), RewriteError> {
        let outcome = self.until_rewritten(Column::Values, None, |from| {
            // The cutoff is a share of the files that exist now. RocksDB rounds their number down.
            let files = self.generation.blob_files()?;
            let chosen = files.partition_point(|file| file.number <= last_number);
            let part = (chosen as f64 + 0.5) / files.len() as f64;
            self.generation.set_blob_gc_age_cutoff(part.min(1.0))?;

            self.compact(Column::Values, from, None)
        });
        self.generation.set_blob_gc_age_cutoff(0.0)?;
        outcome
    }

    fn slice(&self, column: Column, from: &[u8], to: &[u8]) -> Result<(), RewriteError> {
        self.until_rewritten(column, Some((from, to)), |from| {
            self.compact(column, from, Some(to))
        })
    }

    /// Compacts from the start of the range, and then again from the first table that is left.
    ///
    /// On the last level, RocksDB should skip the tables that were written during a compaction. But
    /// it can stop at one that follows old tables, and at a long run of them. Its mode `Force` does
    /// not stop, but always writes the new tables twice. Here that happens only to those after a stop.
    fn until_rewritten(
        &self,
        column: Column,
        range: Option<(&[u8], &[u8])>,
        compact_from: impl Fn(Option<&[u8]>) -> Result<(), RewriteError>,
    ) -> Result<(), RewriteError> {
        let (from, to) = range.unzip();
        let mut from = from.map(<[u8]>::to_vec);

        let mut left = list_files(self.generation, column)?;
        left.retain(|file| file.start_key >= from);
        if to.is_some() {
            left.retain(|file| file.start_key.as_deref() <= to);
        }

        loop {
            compact_from(from.as_deref())?;

            let files = list_files(self.generation, column)?;
            let live = BTreeSet::from_iter(files.into_iter().map(|file| file.name));
            left.retain(|file| live.contains(&file.name));
            let next = left.iter().filter_map(|file| file.start_key.clone()).min();
            // No table is left, or RocksDB makes no progress because it is closing.
            if next <= from {
                return Ok(());
            }
            from = next;
        }
    }

    /// Takes the keys `from..=to` down to the last level. It may leave some old tables there.
    fn compact(
        &self,
        column: Column,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
    ) -> Result<(), RewriteError> {
        let mut compaction = CompactOptions::default();
        compaction.set_exclusive_manual_compaction(false);
        compaction.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let generation = self.generation;
        // RocksDB's C interface returns no status here, but the database counts its errors.
        let errors = generation.background_errors();
        let handle = generation.handle(column);
        generation
            .db
            .compact_range_cf_opt(handle, from, to, &compaction);
        match generation.background_errors() > errors {
            true => Err(RewriteError::Failed),
            false => Ok(()),
        }
    }
}

/// The least room with which [`Rewrite::tables_in`] skips no slice of the column. That is about two
/// tables, unless a table on an upper level spans many others.
pub(super) fn min_room_bytes(generation: &Generation, column: Column) -> Result<u64, RewriteError> {
    let tables = list_tables(generation, column)?;
    let ends = BTreeSet::from_iter(tables.iter().map(|table| &table.last));

    let mut room_bytes = 0;
    let mut from = Vec::new();
    for to in ends {
        room_bytes = room_bytes.max(output_bytes(&tables, &from, to, u64::MAX));
        from = keys::successor(to);
    }
    Ok(room_bytes)
}

/// The column's tables, sorted by level.
fn list_tables(generation: &Generation, column: Column) -> Result<Vec<Table>, RewriteError> {
    let last_dead = generation.last_dead_log_key();
    let last_dead = last_dead.filter(|_| column == Column::Log);
    let table = |file: LiveFile| {
        let (bytes, deletions) = (file.size as u64, file.num_deletions);
        let is_dead = last_dead.is_some() && file.end_key <= last_dead;
        let entry_bytes = bytes.div_ceil(file.num_entries.max(1));
        Table {
            level: file.level,
            first: file.start_key.unwrap_or_default(),
            last: file.end_key.unwrap_or_default(),
            kept_bytes: if is_dead { 0 } else { bytes },
            tombstone_bytes: deletions * entry_bytes.min(TOMBSTONE_BYTES),
        }
    };
    let files = list_files(generation, column)?;
    let mut tables: Vec<_> = files.into_iter().map(table).collect();
    tables.sort_by_key(|table| table.level);
    Ok(tables)
}

fn list_files(generation: &Generation, column: Column) -> Result<Vec<LiveFile>, RewriteError> {
    let mut files = generation.db.live_files()?;
    files.retain(|file| file.column_family_name == column.name());
    Ok(files)
}

fn no_room(needed_bytes: u64, room_bytes: u64) -> RewriteError {
    RewriteError::NoRoom {
        needed_bytes,
        room_bytes,
    }
}

/// An upper bound on the new files that exist at one time while the keys `from..=to` are compacted.
/// `tables` must be sorted by level.
///
/// RocksDB takes the range down level by level. Each step rewrites a level's files in the range,
/// and all files of the next level that they overlap. Files on level 0 also overlap each other.
fn output_bytes(tables: &[Table], from: &[u8], to: &[u8], live_bytes: u64) -> u64 {
    type Span<'a> = (&'a [u8], &'a [u8]);
    fn overlaps(table: &Table, (from, to): Span<'_>) -> bool {
        *table.first <= *to && *from <= *table.last
    }
    fn widen<'a>(level: &'a [Table], span: Span<'a>) -> Span<'a> {
        let inside = level.iter().filter(|table| overlaps(table, span));
        inside.fold(span, |(from, to), table| {
            (from.min(&table.first), to.max(&table.last))
        })
    }
    let (mut reached, mut kept_bytes, mut tombstone_bytes) = ((from, to), 0, 0);
    for level in tables.chunk_by(|a, b| a.level == b.level) {
        let is_first = level[0].level == 0;
        while is_first && widen(level, reached) != reached {
            reached = widen(level, reached);
        }
        for table in level.iter().filter(|table| overlaps(table, reached)) {
            kept_bytes += table.kept_bytes;
            tombstone_bytes += table.tombstone_bytes;
        }
        if !is_first {
            reached = widen(level, (from, to));
        }
    }
    kept_bytes.min(live_bytes.saturating_add(tombstone_bytes))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::state::storage::tests::{files_of, open, put, wait_for_compactions};
    use crate::state::storage::{Batch, Engine, Lookup as _};

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_slice_needs_room_for_the_files_that_it_drags_along() {
        let table = |level, first, last, kept_bytes| Table {
            level,
            first: vec![first],
            last: vec![last],
            kept_bytes,
            tombstone_bytes: 1,
        };
        let tables = [
            table(0, 0, 2, 1),
            table(0, 2, 5, 2),
            table(5, 0, 3, 10),
            table(5, 4, 7, 20),
            table(5, 8, 9, 40),
            table(6, 0, 1, 100),
            table(6, 2, 3, 200),
            table(6, 4, 8, 400),
            table(6, 9, 9, 800),
        ];
        let size = |from, to, live_bytes| output_bytes(&tables, &[from], &[to], live_bytes);
        assert_eq!(size(0, 1, u64::MAX), 333);
        assert_eq!(size(9, 9, u64::MAX), 1240);
        assert_eq!(size(0, 1, 50), 56);
    }

    /// Writes twelve files with two values of half a MiB each, and deletes one value of each.
    fn half_dead(engine: &Engine) {
        engine.generation().fit_merges(0).unwrap();
        let mut deletions = Batch::new();
        for file in 0..12 {
            let mut batch = Batch::new();
            for key in [[file, 0], [file, 1]] {
                let value = Vec::from_iter(rand::random_iter::<u8>().take(MIB as usize / 2));
                batch.put(Column::Values, &key, &value);
            }
            deletions.delete(Column::Values, &[file, 0]);
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        engine.write(deletions).unwrap();
        engine.flush().unwrap();
    }

    fn rewrite(engine: &Engine, free_bytes: &dyn Fn() -> u64) -> Result<(), RewriteError> {
        let rewrite = Rewrite {
            generation: &engine.generation(),
            scope: RewriteScope::All,
            current_bytes: u64::MAX,
            budget: &|| DiskBudget::with_free(free_bytes()),
        };
        rewrite.run()
    }

    #[test]
    fn blob_files_are_rewritten_a_few_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        half_dead(&engine);
        let garbage = Cell::new(Vec::new());
        let free_bytes = || {
            let mut seen = garbage.take();
            seen.push(engine.generation().blobs().garbage_bytes * 2 / MIB);
            garbage.set(seen);
            20 * MIB
        };
        rewrite(&engine, &free_bytes).unwrap();
        // A slice may take 2.5 MiB, so each has two files.
        assert_eq!(garbage.take(), [0, 0, 12, 10, 8, 6, 4, 2]);
        assert_eq!(engine.generation().blobs().bytes / MIB, 6);
        assert!((0..12).all(|file| engine.get(Column::Values, &[file, 1]).unwrap().is_some()));
    }

    #[test]
    fn the_end_of_a_read_rewrites_no_history_on_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        // RocksDB moves four files to the last level.
        for revision in 1..=4 {
            put(&engine, Column::Log, &keys::log(revision, 0), b"row");
            engine.flush().unwrap();
        }
        wait_for_compactions(&engine);
        let files = files_of(&engine, Column::Log);
        rewrite(&engine, &|| 0).unwrap_err();
        put(&engine, Column::Meta, b"later", b"");
        drop(engine.generation().snapshot());
        wait_for_compactions(&engine);
        assert_eq!(files_of(&engine, Column::Log), files);
    }

    #[test]
    fn a_rewrite_continues_after_the_tables_with_new_rows() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let write_table = |key| {
            put(&engine, Column::Values, &[key], b"value");
            engine.flush().unwrap();
            wait_for_compactions(&engine);
        };
        // RocksDB moves these to the last level, four at a time.
        (0..8).for_each(write_table);
        write_table(2);
        write_table(5);
        let old = files_of(&engine, Column::Values);
        assert_eq!(old.len(), 10);

        // With so little room, RocksDB rewrites no table by itself.
        rewrite(&engine, &|| 20 * MIB).unwrap();

        let mut left = files_of(&engine, Column::Values);
        left.retain(|name| old.contains(name));
        assert!(left.is_empty(), "not rewritten: {left:?}");
    }

    #[test]
    fn a_rewrite_that_does_not_fit_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        half_dead(&engine);
        let error = rewrite(&engine, &|| MIB).unwrap_err();
        assert!(matches!(error, RewriteError::NoRoom { .. }), "{error}");
        assert_eq!(engine.generation().blobs().bytes / MIB, 12);
    }
}
