//! Removes the rows that a compaction has made unreadable.
//!
//! A compaction to R takes effect when it is committed: reads below R are refused. The compacted
//! rows are removed afterwards in short steps, which resume after a restart:
//!
//! 1. The `Deleted` rows of deletions at or before R. They are indexed by revision, so a
//!    step reads only the rows that it removes.
//! 2. The large values that were replaced at or before R. They too are indexed by revision. A value
//!    that was both put and replaced at R stays until the next compaction, because a watch from R
//!    needs it.
//! 3. The files of `Log` that hold only revisions below R. They are dropped after the next flush.
//!    If a file also holds later revisions, its compacted rows stay until another compaction or a
//!    rewrite of the files. R's own rows always stay, because a watch from R must see its deletions
//!    (CMP-4).
//!
//! `Current` has no history and is not touched. Each remaining log row contains the record that it
//! replaced, so it does not depend on any removed row.

use super::revision::{NEVER_COMPACTED, Revision};
use super::rows::meta;
use super::shared::Shared;
use crate::metrics;
use crate::state::storage::{Batch, Bounds, Column, Generation, StorageError, keys};

/// Tracks how far the removal of compacted rows has progressed.
pub(super) struct Compaction {
    /// The target revision. If it is raised, a running removal continues to the new target.
    pub(super) scheduled_revision: i64,
    pub(super) finished_revision: i64,
    /// Cursor: the key of the next deletion row to remove. It never moves back, because RocksDB
    /// would then have to skip over all the rows that were already removed.
    next_deletion: Vec<u8>,
    /// Like `next_deletion`, but for the rows of superseded values.
    next_value: Vec<u8>,
    /// The key of the first row that the `next_value` cursor has passed without removing it. The
    /// next compaction starts from that row.
    first_kept_value: Option<Vec<u8>>,
}

impl Compaction {
    pub(super) fn open(generation: &Generation) -> Result<Compaction, StorageError> {
        let scheduled_revision =
            meta::read_revision(generation, meta::COMPACT_SCHEDULED)?.unwrap_or(NEVER_COMPACTED);
        let finished_revision =
            meta::read_revision(generation, meta::COMPACT_FINISHED)?.unwrap_or(NEVER_COMPACTED);
        if finished_revision > scheduled_revision {
            let problem = format!(
                "the finished compaction {finished_revision} is after the scheduled compaction \
                 {scheduled_revision}"
            );
            return Err(StorageError::corrupt(
                Column::Meta,
                meta::COMPACT_FINISHED,
                problem,
            ));
        }
        // Repeat the last compaction's drop of `Log` files, in case the process stopped before they
        // were deleted.
        drop_files(generation, finished_revision);
        Ok(Compaction {
            scheduled_revision,
            finished_revision,
            next_deletion: keys::deleted_by_revision(finished_revision.max(0), 0).to_vec(),
            // Start at the first row, because a restored store can have superseded values below its
            // compacted revision.
            next_value: keys::SUPERSEDED_VALUES.to_vec(),
            first_kept_value: None,
        })
    }

    pub(super) fn step(
        &mut self,
        shared: &Shared,
        generation: &Generation,
        max_rows: usize,
    ) -> Result<bool, StorageError> {
        if self.finished_revision >= self.scheduled_revision {
            return Ok(false);
        }
        shared.raise_removed_revision(self.scheduled_revision);
        let engine = &shared.engine;
        let mut batch = Batch::new();
        if self.clear_deleted(generation, max_rows, &mut batch)?
            || self.clear_values(generation, max_rows, &mut batch)?
        {
            engine.write(batch)?;
            return Ok(true);
        }
        let target = self.scheduled_revision;
        batch.put(Column::Meta, meta::COMPACT_FINISHED, &target.to_be_bytes());
        engine.write(batch)?;
        drop_files(generation, target);
        let before = self.finished_revision.max(0);
        let revisions = u64::try_from(target - before).unwrap_or_default();
        metrics::DEBUGGING_MVCC_DB_COMPACTION_KEYS_TOTAL.inc_by(revisions);
        self.finished_revision = target;
        if let Some(kept) = self.first_kept_value.take() {
            self.next_value = kept;
        }
        shared.set_finished_revision(target);
        Ok(false)
    }

    /// Removes the rows of compacted deletions. Returns true if more rows remain.
    fn clear_deleted(
        &mut self,
        generation: &Generation,
        max_rows: usize,
        batch: &mut Batch,
    ) -> Result<bool, StorageError> {
        let end = keys::deleted_by_revision(self.scheduled_revision.max(0) + 1, 0);
        let mut rows = generation.rows(Column::Deleted, Bounds::until(end));
        rows.seek(&self.next_deletion);
        let mut by_revision = Vec::new();
        while by_revision.len() < max_rows.max(1)
            && !batch.is_full()
            && let Some((row_key, user_key)) = rows.row()?
        {
            batch.delete(Column::Deleted, &keys::deleted_by_key(user_key));
            by_revision.push(row_key.to_vec());
            rows.step();
        }

        // The two rows of a deletion are always written and removed together. They must not alternate
        // in the batch, because the memtable inserts ascending keys fastest.
        for row_key in &by_revision {
            batch.delete(Column::Deleted, row_key);
        }

        let next_row = rows.row()?;
        self.next_deletion = next_row.map_or(&end[..], |(row_key, _)| row_key).to_vec();
        Ok(next_row.is_some())
    }

    /// Removes superseded large values. Returns true if more rows may remain.
    fn clear_values(
        &mut self,
        generation: &Generation,
        max_rows: usize,
        batch: &mut Batch,
    ) -> Result<bool, StorageError> {
        let target = self.scheduled_revision;
        let end = keys::superseded_value(target.max(0) + 1, 0);
        let mut rows = generation.rows(Column::Deleted, Bounds::until(end));
        rows.seek(&self.next_value);
        for _ in 0..max_rows.max(1) {
            let Some((row_key, value)) = rows.row()? else {
                return Ok(false);
            };
            let (main, sub) = keys::parse_superseded_value(row_key)?;
            let put_at = Revision::from_bytes(value)
                .filter(|put_at| *put_at < Revision::new(main, sub))
                .ok_or_else(|| {
                    StorageError::corrupt(Column::Deleted, row_key, "no earlier put was superseded")
                })?;
            if put_at.main < target {
                batch.delete(Column::Values, &put_at.to_bytes());
                batch.delete(Column::Deleted, row_key);
            } else if self.first_kept_value.is_none() {
                self.first_kept_value = Some(row_key.to_vec());
            }
            self.next_value = keys::successor(row_key);
            rows.step();
        }
        Ok(true)
    }
}

/// Drops the log files below `revision` after the next flush.
fn drop_files(generation: &Generation, revision: i64) {
    if revision > 0 {
        generation.drop_log_after_flush(&keys::log(revision - 1, u32::MAX));
    }
}
