//! Finds the keys that changed between two revisions, with a limited amount of work per call.
//!
//! There are two methods. The first checks each key's last change in the columns `Current` and
//! `Deleted`. It is cheap if the range is small or many of its keys have changed. The second reads
//! the log (the column `Log`), and is cheap if the two revisions are close. The second method is
//! tried when the first has used up its budget.

use std::collections::BTreeSet;

use super::View;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::mvcc::rows::record::current_row;
use crate::state::mvcc::{KeyRange, RangeEnd, ReadError};
use crate::state::storage::{Bounds, Column, StorageError, keys};

/// The budget of each scan. Reading this much takes about ten milliseconds.
pub(super) const SCAN_BYTES: usize = if cfg!(test) { 1000 } else { 8 << 20 };

/// Stepping to a row costs about as much as reading this many bytes.
pub(super) const ROW_BYTES: usize = 200;

/// One page of [`View::change_candidates`].
#[derive(Debug, Default)]
pub struct ChangeCandidates {
    pub keys: BTreeSet<Vec<u8>>,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<Vec<u8>>,
}

impl ChangeCandidates {
    /// Adds a key. If the page then exceeds `limit`, its highest key is left for the next page.
    fn insert(&mut self, key: &[u8], limit: usize) {
        if self.covers(key) && self.keys.insert(key.to_vec()) && self.keys.len() > limit {
            self.next = self.keys.pop_last();
        }
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.next.as_deref().is_none_or(|next| key < next)
    }
}

impl View {
    /// Up to `limit` keys of `range` that may differ between the revisions `from` and `to`. All
    /// other keys of `range` before the page's `next` key are the same at both revisions.
    pub fn change_candidates(
        &self,
        range: &KeyRange<'_>,
        from: i64,
        to: i64,
        limit: usize,
    ) -> Result<ChangeCandidates, ReadError> {
        if to > self.revision {
            return Err(ReadError::FutureRevision);
        }
        let mut page = ChangeCandidates::default();
        if !range.is_empty() {
            for column in [Column::Deleted, Column::Current] {
                self.scan_last_changes(column, range, from, limit, &mut page)?;
            }
        }
        // Try the log if the scan ran out of budget. Also try it if the end revision (`to`) is in
        // the past, because the keys found so far may have changed only after that revision.
        if page.next.is_some() && (page.keys.len() < limit || to < self.revision) {
            page = self.scan_log(range, from, to, limit)?.unwrap_or(page);
        }
        // Check the compacted revision last, because a compaction may drop log files during the
        // read.
        if from < self.shared.load().compacted_revision {
            return Err(ReadError::Compacted);
        }
        Ok(page)
    }

    /// Adds the keys in `column` whose last change has a revision greater than `from`.
    fn scan_last_changes(
        &self,
        column: Column,
        range: &KeyRange<'_>,
        from: i64,
        limit: usize,
        page: &mut ChangeCandidates,
    ) -> Result<(), StorageError> {
        // End the scan where the page ends. Otherwise RocksDB could step over all the tombstones of
        // a large deletion.
        let next = page.next.clone();
        let end = next.as_deref().map_or(range.end, RangeEnd::Before);
        let range = KeyRange { end, ..*range };
        let (start, bounds) = match column {
            Column::Deleted => (keys::deleted_by_key(range.start), range.deleted_bounds()),
            _ => (range.start.to_vec(), range.bounds()),
        };
        let mut rows = self.snapshot.rows(column, bounds);
        rows.seek(&start);
        let mut read_bytes = 0;
        while let Some((row_key, row)) = rows.row()? {
            let (key, at) = match column {
                Column::Deleted => (
                    keys::parse_deleted_by_key(row_key)?,
                    Revision::of_deletion(row_key, row)?,
                ),
                _ => (row_key, current_row::parse_put(row_key, row)?.0),
            };
            if !page.covers(key) {
                break;
            }
            if read_bytes > SCAN_BYTES {
                page.keys.retain(|kept| kept.as_slice() < key);
                page.next = Some(key.to_vec());
                break;
            }
            if at.main > from {
                page.insert(key, limit);
            }
            read_bytes += ROW_BYTES + row_key.len() + row.len();
            rows.step();
        }
        Ok(())
    }

    /// Finds the changed keys in the log. Returns `None` if reading it would exceed the budget.
    fn scan_log(
        &self,
        range: &KeyRange<'_>,
        from: i64,
        to: i64,
        limit: usize,
    ) -> Result<Option<ChangeCandidates>, StorageError> {
        if to - from > (SCAN_BYTES / ROW_BYTES) as i64 {
            return Ok(None);
        }
        let bounds = Bounds::until(keys::log(to + 1, 0));
        let mut rows = self.snapshot.rows(Column::Log, bounds);
        rows.seek(&keys::log(from + 1, 0));
        let (mut page, mut read_bytes) = (ChangeCandidates::default(), 0);
        while let Some((row_key, row)) = rows.row()? {
            read_bytes += ROW_BYTES + row.len();
            if read_bytes > SCAN_BYTES {
                return Ok(None);
            }
            let at = Revision::from_log_key(row_key)?;
            let key = LogRow::parse(at, row)?.fields.key;
            if range.contains(key) {
                page.insert(key, limit);
            }
            rows.step();
        }
        Ok(Some(page))
    }
}
