//! Stores the count index on disk, so that startup does not have to read every key.
//!
//! The index divides the keys into blocks. A block's *fence* is its lowest possible key, and
//! adjacent blocks form a *group*. There is one row for each group. A save writes only the groups
//! that have changed.
//!
//! The rows are only a cache. If they are missing or cannot be decoded, the keys are
//! counted again and the next save replaces them.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::{Counts, Group};
use crate::state::mvcc::indexes::size::Size;
use crate::state::storage::{Batch, Column, Generation, Lookup as _, StorageError};

/// The row with the revision (i64) and the number of groups (u32).
const HEAD_ROW: &[u8] = b"sizes";
/// The key of a group's row is this prefix and the group's first fence.
const GROUP_ROW_PREFIX: &[u8] = b"sizes/";
/// Old stores have counts without byte sizes under this prefix. Those rows are deleted unread.
const EARLIER_ROW_PREFIX: &[u8] = b"counts";

/// Older than any revision.
const NEVER_SAVED: i64 = -1;

/// An in-memory copy of the saved rows.
#[derive(Clone, Debug)]
pub(super) struct SavedCounts {
    revision: i64,
    /// The groups as last saved. Holding these `Arc`s makes the index copy a group before changing
    /// it, so a pointer comparison shows whether a group has changed.
    groups: Vec<Arc<Group>>,
    /// Keys of rows that could not be decoded. The next save deletes them.
    unusable_rows: Vec<Vec<u8>>,
}

impl SavedCounts {
    /// Loads the saved rows. The result has no groups if the rows are missing or unusable.
    pub(super) fn load(generation: &Generation) -> Result<SavedCounts, StorageError> {
        let head = generation.get(Column::Meta, HEAD_ROW)?;
        let rows = generation.scan_prefix(Column::Meta, GROUP_ROW_PREFIX)?;
        let (row_keys, rows): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
        let decoded = head.and_then(|head| SavedCounts::decode(&head, &row_keys, rows));
        let mut saved = decoded.unwrap_or(SavedCounts {
            revision: NEVER_SAVED,
            groups: Vec::new(),
            unusable_rows: row_keys,
        });
        for (row_key, _) in generation.scan_prefix(Column::Meta, EARLIER_ROW_PREFIX)? {
            saved.unusable_rows.push(row_key);
        }
        Ok(saved)
    }

    fn decode(mut head: &[u8], row_keys: &[Vec<u8>], rows: Vec<Vec<u8>>) -> Option<SavedCounts> {
        let (revision, saved_groups) = (head.try_get_i64().ok()?, head.try_get_u32().ok()?);
        if head.has_remaining() || rows.len() != saved_groups as usize {
            return None;
        }
        let mut groups = Vec::with_capacity(rows.len());
        for (row_key, row) in row_keys.iter().zip(rows) {
            let group = Group::decode(row).filter(|group| group.row_key() == *row_key)?;
            groups.push(Arc::new(group));
        }
        let fences = groups.iter().flat_map(|group| group.fences.iter());
        let is_sound = fences.clone().next()?.is_empty() && fences.is_sorted_by(|a, b| a < b);
        is_sound.then_some(SavedCounts {
            revision,
            groups,
            unusable_rows: Vec::new(),
        })
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn counts(&self) -> Option<Counts> {
        (!self.groups.is_empty()).then(|| Counts::new(self.revision, self.groups.clone()))
    }

    /// Marks the rows as unusable, so that the next commit saves the index.
    pub(super) fn outdated(self) -> SavedCounts {
        SavedCounts {
            revision: NEVER_SAVED,
            ..self
        }
    }

    /// Updates the rows to match `counts`.
    pub(super) fn replace(&mut self, counts: &Counts, batch: &mut Batch) {
        for row_key in self.unusable_rows.drain(..) {
            batch.delete(Column::Meta, &row_key);
        }
        let groups = u32::try_from(counts.groups.len()).expect("fewer than 2^32 groups");
        batch.put_parts(
            Column::Meta,
            HEAD_ROW,
            &[&counts.revision.to_be_bytes(), &groups.to_be_bytes()],
        );
        let mut saved = self.groups.iter().peekable();
        for group in counts.groups.iter() {
            // Delete the rows of saved groups that have since been merged or got a new first fence.
            while let Some(gone) = saved.next_if(|saved| saved.fences[0] < group.fences[0]) {
                batch.delete(Column::Meta, &gone.row_key());
            }
            let is_saved = saved
                .next_if(|saved| saved.fences[0] == group.fences[0])
                .is_some_and(|saved| Arc::ptr_eq(saved, group));
            if !is_saved {
                batch.put(Column::Meta, &group.row_key(), &group.encode());
            }
        }
        for gone in saved {
            batch.delete(Column::Meta, &gone.row_key());
        }
        self.revision = counts.revision;
        self.groups = counts.groups.to_vec();
    }
}

/// A group's row has, for each block: the length of the fence (u32), the fence, the number
/// of keys (u32), and their bytes (i64).
impl Group {
    fn row_key(&self) -> Vec<u8> {
        [GROUP_ROW_PREFIX, &self.fences[0]].concat()
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = Vec::new();
        for (fence, size) in self.fences.iter().zip(&self.sizes) {
            row.extend_from_slice(&(fence.len() as u32).to_be_bytes());
            row.extend_from_slice(fence);
            row.extend_from_slice(&(size.keys as u32).to_be_bytes());
            row.extend_from_slice(&size.bytes.to_be_bytes());
        }
        row
    }

    fn decode(row: Vec<u8>) -> Option<Group> {
        let mut blocks = Vec::new();
        let mut row = Bytes::from(row);
        while row.has_remaining() {
            let fence_len = row.try_get_u32().ok()? as usize;
            let fence = (fence_len <= row.len()).then(|| row.split_to(fence_len))?;
            let (keys, bytes) = (row.try_get_u32().ok()?.into(), row.try_get_i64().ok()?);
            blocks.push((fence, Size { keys, bytes }));
        }
        (!blocks.is_empty()).then(|| Group::new(blocks))
    }
}
