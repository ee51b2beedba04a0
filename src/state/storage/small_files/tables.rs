//! Merges small tables that are neighbours on one level into one table of that level.
//!
//! Such a merge touches no other file. So it also fits a disk on which RocksDB's own merges pause.

use rocksdb::LiveFile;

use super::{SMALL_BYTES, are_too_many, max_merged_bytes, without_large_ends};
use crate::state::storage::{Column, DiskBudget, DiskUse, Engine, StorageError};

/// A merge on level 0 has all its files open at once.
const MAX_FILES: usize = 64;

impl Engine {
    /// Runs one merge in each column that has too many tables, on the caller's thread. Returns
    /// whether it has merged any. It does nothing during a rewrite or a live copy, or in a damaged store.
    pub(crate) fn merge_small_tables(&self) -> Result<bool, StorageError> {
        let generation = self.generation();
        let mut has_merged = false;
        for column in Column::ALL {
            if are_too_many(generation.tables(column), generation.table_bytes(column))
                && !self.is_log_held()
                && self.damage().is_none()
                && let Some(_compacting) = self.try_compacting()
            {
                let budget = self.disk_budget().for_small_files();
                has_merged |= merge_once(self, column, &budget)?;
            }
        }
        Ok(has_merged)
    }
}

pub(super) fn merge_once(
    engine: &Engine,
    column: Column,
    budget: &DiskBudget,
) -> Result<bool, StorageError> {
    let generation = engine.generation();
    // RocksDB lists the files level by level: those of level 0 by age, and the others by key.
    let mut tables = generation.db.live_files()?;
    tables.retain(|table| table.column_family_name == column.name());

    let run = longest_run(&tables, max_merged_bytes(budget));
    if run.len() < 2 {
        return Ok(false);
    }

    let bytes = run.iter().map(bytes_of).sum::<u64>() + generation.former_blob_bytes(column);
    let Some(_room) = budget.reserve(DiskUse::Rewrite, bytes) else {
        return Ok(false);
    };

    engine.verify_inputs(run)?;
    generation.join_tables(column, run)
}

/// The most neighbours that one merge can take.
fn longest_run(mut tables: &[LiveFile], max_bytes: u64) -> &[LiveFile] {
    let mut longest = &tables[..0];
    while !tables.is_empty() {
        let run = first_run(tables, max_bytes);
        tables = &tables[run.len().max(1)..];

        let run = without_large_ends(run, bytes_of);
        if run.len() > longest.len() {
            longest = run;
        }
    }
    longest
}

/// The small tables at the start, as far as they are on one level and fit into one merge.
fn first_run(tables: &[LiveFile], max_bytes: u64) -> &[LiveFile] {
    let mut bytes = 0;
    for (count, table) in tables.iter().enumerate() {
        bytes += bytes_of(table);
        let belongs = bytes_of(table) < SMALL_BYTES && table.level == tables[0].level;
        if !belongs || bytes > max_bytes || count == MAX_FILES {
            return &tables[..count];
        }
    }
    tables
}

fn bytes_of(table: &LiveFile) -> u64 {
    table.size as u64
}
