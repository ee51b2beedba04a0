//! The apply thread's side of the count index: updates, rebalancing and saving.

use super::saved::SavedCounts;
use super::{
    BlockGrowth, Counts, Group, MAX_BLOCK_KEYS, MAX_GROUP_BLOCKS, MIN_BLOCK_KEYS, Position,
    TARGET_BLOCK_KEYS, life_changes,
};
use crate::storage::{Batch, Bounds, Column, Generation, Rows, StorageError};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug)]
pub(in crate::mvcc) struct CountIndex {
    counts: Counts,
    /// Fences of blocks that may have become too large or too small.
    unbalanced: BTreeSet<Bytes>,
    saved: SavedCounts,
    log_bytes_since_save: usize,
}

/// A start replays the log since the last save: about 0.1 s for this many bytes.
const SAVE_EVERY_LOG_BYTES: usize = if cfg!(test) { 2 << 10 } else { 32 << 20 };
/// Limits saves of a large index to a twelfth of the written bytes. A block takes about 48.
const SAVE_EVERY_LOG_BYTES_PER_BLOCK: usize = if cfg!(test) { 1 } else { 12 * 48 };

impl CountIndex {
    pub(in crate::mvcc) fn counts(&self) -> &Counts {
        &self.counts
    }

    fn new(counts: Counts, saved: SavedCounts) -> CountIndex {
        CountIndex {
            counts,
            unbalanced: BTreeSet::new(),
            saved,
            log_bytes_since_save: 0,
        }
    }

    /// Loads the saved index and replays the log up to the engine's `revision`. If that is
    /// not possible, counts every key.
    pub(in crate::mvcc) fn open(
        generation: &Generation,
        revision: i64,
        compacted_revision: i64,
    ) -> Result<CountIndex, StorageError> {
        let saved = SavedCounts::load(generation)?;
        if (compacted_revision..=revision).contains(&saved.revision())
            && let Some(counts) = saved.counts()
        {
            let mut index = CountIndex::new(counts, saved.clone());
            if index.replay(generation, revision)? {
                return Ok(index);
            }
        }
        let counts = count_all(generation, revision)?;
        // The next commit saves the index, so that the next start need not count again.
        Ok(CountIndex::new(counts, saved.outdated()))
    }

    /// Returns false if the log is incomplete or contradicts the index.
    fn replay(&mut self, generation: &Generation, revision: i64) -> Result<bool, StorageError> {
        let log = |bounds: Bounds| generation.rows(Column::Log, bounds.bulk());
        let mut is_sound = true;
        let is_whole = life_changes(self.counts.revision, revision, log, |change| {
            if change.delta != 0 {
                is_sound &= self.try_adjust(change.key, change.delta);
            }
            self.log_bytes_since_save += change.row_bytes;
        })?;
        if is_whole && is_sound {
            self.advance(generation, revision)?;
        }
        Ok(is_whole && is_sound)
    }

    /// Counts a creation (1) or deletion (-1). The engine must contain the change by the
    /// next [`CountIndex::advance`].
    ///
    /// # Panics
    /// If a count would become negative. The next start then counts all keys again.
    pub(in crate::mvcc) fn adjust(&mut self, key: &[u8], delta: i64) {
        assert!(self.try_adjust(key, delta), "a key that goes was counted");
    }

    /// Returns false and changes nothing if a count would become negative.
    fn try_adjust(&mut self, key: &[u8], delta: i64) -> bool {
        let at = self.counts.position(key);
        let Some(block_keys) = self.counts.adjust(at, delta) else {
            return false;
        };
        if !(MIN_BLOCK_KEYS..=MAX_BLOCK_KEYS).contains(&block_keys) {
            let fence = self.counts.groups[at.group].fences[at.block].clone();
            self.unbalanced.insert(fence);
        }
        true
    }

    /// [`CountIndex::adjust`] for many keys.
    pub(in crate::mvcc) fn grow(&mut self, growth: &BlockGrowth) {
        self.counts.grow(growth).expect("keys that go were counted");
        for (at, _) in &growth.blocks {
            let fence = self.counts.groups[at.group].fences[at.block].clone();
            self.unbalanced.insert(fence);
        }
    }

    /// Moves the index to `revision`, which must be the engine's, and rebalances its
    /// blocks.
    pub(in crate::mvcc) fn advance(
        &mut self,
        generation: &Generation,
        revision: i64,
    ) -> Result<(), StorageError> {
        self.counts.revision = revision;
        while let Some(fence) = self.unbalanced.pop_first() {
            let at = self.counts.position(&fence);
            let group = &self.counts.groups[at.group];
            if group.fences[at.block] != fence {
                continue; // Merged away meanwhile.
            }
            if group.block_keys[at.block] > MAX_BLOCK_KEYS {
                self.split(generation, at)?;
            } else if group.block_keys[at.block] < MIN_BLOCK_KEYS {
                self.merge(at);
            }
        }
        Ok(())
    }

    /// Reads the keys of a block and splits it.
    fn split(&mut self, generation: &Generation, at: Position) -> Result<(), StorageError> {
        let group = &self.counts.groups[at.group];
        let end = match group.fences.get(at.block + 1) {
            Some(fence) => Some(fence),
            None => self
                .counts
                .groups
                .get(at.group + 1)
                .map(|group| &group.fences[0]),
        };
        let start = &group.fences[at.block];
        let expected = group.block_keys[at.block];
        // Equal sizes avoid a small last block.
        let block_len = expected.div_ceil(expected.div_ceil(TARGET_BLOCK_KEYS));
        let bounds = Bounds {
            end: end.map(|fence| fence.to_vec()),
            is_bulk: false,
        };
        let blocks = count_blocks(generation.rows(Column::Current, bounds), start, block_len)?;
        let counted: u32 = blocks.iter().map(|(_, keys)| keys).sum();
        if counted != expected {
            let problem = format!("{counted} keys follow, {expected} were counted");
            return Err(StorageError::corrupt(Column::Current, start, problem));
        }
        self.replace(at.group, at.block..at.block + 1, blocks);
        Ok(())
    }

    /// Merges a small block with a neighbour. If it is alone in its group, merges the group
    /// with the previous one.
    fn merge(&mut self, at: Position) {
        let group = &self.counts.groups[at.group];
        let pair = match at.block {
            0 if group.fences.len() == 1 => return self.join_group_with_previous(at.group),
            0 => 0..2,
            block => block - 1..block + 1,
        };
        let keys = group.block_keys[pair.start] + group.block_keys[pair.start + 1];
        if keys <= TARGET_BLOCK_KEYS {
            let fence = group.fences[pair.start].clone();
            self.replace(at.group, pair, vec![(fence, keys)]);
        }
    }

    fn join_group_with_previous(&mut self, group: usize) {
        if group == 0 {
            return;
        }
        let groups = Arc::make_mut(&mut self.counts.groups);
        let removed = groups.remove(group);
        let previous = &groups[group - 1];
        let mut fences = previous.fences.to_vec();
        let mut block_keys = previous.block_keys.clone();
        fences.extend_from_slice(&removed.fences);
        block_keys.extend_from_slice(&removed.block_keys);
        // The small block now has a neighbour.
        self.unbalanced.extend(removed.fences.iter().cloned());
        groups.splice(group - 1..group, Group::many(&fences, &block_keys));
    }

    fn replace(&mut self, group: usize, blocks: std::ops::Range<usize>, by: Vec<(Bytes, u32)>) {
        let groups = Arc::make_mut(&mut self.counts.groups);
        let (new_fences, new_keys): (Vec<_>, Vec<_>) = by.into_iter().unzip();
        let mut fences = groups[group].fences.to_vec();
        let mut block_keys = groups[group].block_keys.clone();
        fences.splice(blocks.clone(), new_fences);
        block_keys.splice(blocks, new_keys);
        groups.splice(group..=group, Group::many(&fences, &block_keys));
    }

    pub(in crate::mvcc) fn note_log_bytes(&mut self, bytes: usize) {
        self.log_bytes_since_save = self.log_bytes_since_save.saturating_add(bytes);
    }

    /// A save is also due before a compaction drops the log that a start would replay.
    pub(in crate::mvcc) fn is_save_due(&self, compacted_revision: i64) -> bool {
        let blocks = self.counts.groups.len() * MAX_GROUP_BLOCKS;
        let log_bytes = SAVE_EVERY_LOG_BYTES.max(blocks * SAVE_EVERY_LOG_BYTES_PER_BLOCK);
        self.log_bytes_since_save > log_bytes || self.saved.revision() < compacted_revision.max(0)
    }

    /// Adds the index to a batch. Its revision may be older than the rest of the batch.
    pub(in crate::mvcc) fn save(&mut self, batch: &mut Batch) {
        self.saved.replace(&self.counts, batch);
        self.log_bytes_since_save = 0;
    }
}

fn count_all(generation: &Generation, revision: i64) -> Result<Counts, StorageError> {
    let rows = generation.rows(Column::Current, Bounds::default().bulk());
    let (fences, block_keys): (Vec<_>, Vec<_>) = count_blocks(rows, b"", TARGET_BLOCK_KEYS)?
        .into_iter()
        .unzip();
    Ok(Counts::from_blocks(revision, &fences, &block_keys))
}

/// Reads the keys from `start` on and cuts them into blocks of `block_len`,
/// the first of which has `start` as its fence.
fn count_blocks(
    mut rows: Rows<'_>,
    start: &[u8],
    block_len: u32,
) -> Result<Vec<(Bytes, u32)>, StorageError> {
    // The empty key is the store's revision, not a key.
    rows.seek(if start.is_empty() { b"\0" } else { start });
    let mut blocks = vec![(Bytes::copy_from_slice(start), 0)];
    while let Some((key, _)) = rows.row()? {
        match blocks.last_mut() {
            Some((_, keys)) if *keys < block_len => *keys += 1,
            _ => blocks.push((Bytes::copy_from_slice(key), 1)),
        }
        rows.step();
    }
    Ok(blocks)
}
