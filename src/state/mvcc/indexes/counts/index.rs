//! The apply thread's side of the count index: updates, rebalancing and saving.
//!
//! The index counts the keys in blocks. A block's *fence* is its lowest possible key. "The log" is
//! the store's `Log` column, not the raft log.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::saved::SavedCounts;
use super::{
    Block, BlockGrowth, Counts, Group, MAX_BLOCK_KEYS, MAX_GROUP_BLOCKS, MIN_BLOCK_KEYS, Position,
    TARGET_BLOCK_KEYS,
};
use crate::state::mvcc::indexes::size::{self, LogExtent, Size, SizeChange};
use crate::state::storage::{Batch, Bounds, Column, Generation, Rows, StorageError};

#[derive(Debug)]
pub(crate) struct CountIndex {
    counts: Counts,
    /// Fences of blocks that may have become too large or too small.
    unbalanced: BTreeSet<Bytes>,
    /// Size changes caused by overwrites. They have not been added to `counts` yet.
    deferred: BlockGrowth,
    /// The number of changes since the byte sizes in `counts` were last exact.
    unpublished_changes: usize,
    saved: SavedCounts,
    log_bytes_since_save: usize,
}

/// The byte sizes are published after at most this many changes. Publishing after every overwrite
/// would copy too much memory. Readers get the later changes from the log, which takes about 0.1 ms.
const MAX_UNPUBLISHED_CHANGES: usize = if cfg!(test) { 5 } else { 256 };

/// Startup replays the log written since the last save. This many bytes take about 10 ms.
const SAVE_EVERY_LOG_BYTES: usize = if cfg!(test) { 2 << 10 } else { 2 << 20 };
/// A large index is saved less often, so that saves add at most a twelfth to the bytes written. A
/// saved block takes about 56 bytes.
const SAVE_EVERY_LOG_BYTES_PER_BLOCK: usize = if cfg!(test) { 1 } else { 12 * 56 };

impl CountIndex {
    pub(in crate::state::mvcc) fn counts(&self) -> &Counts {
        &self.counts
    }

    fn new(counts: Counts, saved: SavedCounts) -> CountIndex {
        CountIndex {
            counts,
            unbalanced: BTreeSet::new(),
            deferred: BlockGrowth::default(),
            unpublished_changes: 0,
            saved,
            log_bytes_since_save: 0,
        }
    }

    /// Loads the saved index and replays the log up to `revision`, the store's current revision. If
    /// that is not possible, counts every key.
    pub(in crate::state::mvcc) fn open(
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
        let rows = generation.rows(Column::Current, Bounds::default().bulk());
        let blocks = count_blocks(rows, b"", TARGET_BLOCK_KEYS)?;
        let counts = Counts::new(revision, Group::many(blocks).collect());
        // The next commit saves the index, so that the next start need not count again.
        Ok(CountIndex::new(counts, saved.outdated()))
    }

    /// Returns false if the log is incomplete or contradicts the index.
    fn replay(&mut self, generation: &Generation, revision: i64) -> Result<bool, StorageError> {
        let (revisions, mut is_sound) = ((self.counts.revision, revision), true);
        let is_whole =
            size::visit_log(generation.columns(), revisions, LogExtent::Bulk, |change| {
                is_sound &= self.add(change);
                Ok(())
            })?;
        if is_whole && is_sound {
            self.advance(generation, revision)?;
            self.update_bytes();
        }
        Ok(is_whole && is_sound)
    }

    /// Adds a change to the counts. The change must be written to RocksDB before the next call to
    /// [`CountIndex::advance`]. Returns false if a count has become negative.
    #[must_use]
    pub(in crate::state::mvcc) fn add(&mut self, change: SizeChange<'_>) -> bool {
        self.log_bytes_since_save += change.row_bytes;
        self.unpublished_changes += 1;
        let growth = change.growth();
        if growth.keys != 0 {
            return self.adjust(self.counts.position(change.key), growth);
        }
        if growth.bytes != 0 {
            self.deferred.add(&self.counts, change.key, growth);
        }
        true
    }

    /// Like [`CountIndex::add`], but for all deletions of a sweep (the part of a very large
    /// deletion that is written before the commit).
    #[must_use]
    pub(in crate::state::mvcc) fn add_sweep(
        &mut self,
        growth: &BlockGrowth,
        log_bytes: usize,
    ) -> bool {
        self.log_bytes_since_save += log_bytes;
        let mut blocks = growth.blocks.iter();
        blocks.all(|&(at, growth)| self.adjust(at, growth))
    }

    fn adjust(&mut self, at: Position, growth: Size) -> bool {
        // Force the next `advance` to update the byte sizes. Only overwrites may be missing from
        // the published sizes, never a creation or a deletion.
        self.unpublished_changes = MAX_UNPUBLISHED_CHANGES;
        let keys = self.counts.adjust(at, growth);
        if !(MIN_BLOCK_KEYS..=MAX_BLOCK_KEYS).contains(&keys) {
            let fence = self.counts.groups[at.group].fences[at.block].clone();
            self.unbalanced.insert(fence);
        }
        keys >= 0
    }

    /// Adds the size changes in `deferred` to the counts, which makes their byte sizes exact.
    pub(in crate::state::mvcc) fn update_bytes(&mut self) {
        for (at, growth) in std::mem::take(&mut self.deferred).blocks {
            self.counts.adjust(at, growth);
        }
        self.counts.bytes_revision = self.counts.revision;
        self.unpublished_changes = 0;
    }

    /// Moves the index to `revision` and rebalances its blocks. The data in RocksDB must be at that
    /// revision.
    pub(in crate::state::mvcc) fn advance(
        &mut self,
        generation: &Generation,
        revision: i64,
    ) -> Result<(), StorageError> {
        self.counts.revision = revision;
        if self.deferred.blocks.is_empty() || self.unpublished_changes >= MAX_UNPUBLISHED_CHANGES {
            self.update_bytes();
        }
        while let Some(fence) = self.unbalanced.pop_first() {
            let at = self.counts.position(&fence);
            let group = &self.counts.groups[at.group];
            if group.fences[at.block] != fence {
                continue; // An earlier step has merged this block.
            }
            if group.sizes[at.block].keys > MAX_BLOCK_KEYS {
                self.split(generation, at)?;
            } else if group.sizes[at.block].keys < MIN_BLOCK_KEYS {
                self.merge(at);
            }
        }
        Ok(())
    }

    /// Reads the keys of a block and splits it.
    fn split(&mut self, generation: &Generation, at: Position) -> Result<(), StorageError> {
        let group = &self.counts.groups[at.group];
        let end = self.counts.fence(self.counts.next(at));
        let start = &group.fences[at.block];
        let expected = group.sizes[at.block];
        // Split into equal parts, so that the last block is not too small.
        let keys = expected.keys.unsigned_abs();
        let block_len = keys.div_ceil(keys.div_ceil(TARGET_BLOCK_KEYS.unsigned_abs())) as i64;
        let rows = Rows::between_writes(generation, end.map(|fence| fence.to_vec()));
        let blocks = count_blocks(rows, start, block_len)?;
        let counted: Size = blocks.iter().map(|(_, size)| *size).sum();
        if counted != expected {
            let problem = format!("the block has {counted:?}, but the index has {expected:?}");
            return Err(StorageError::corrupt(Column::Current, start, problem));
        }
        self.replace(at.group, at.block..at.block + 1, blocks);
        Ok(())
    }

    /// Merges a small block with a neighbour. If the block is alone in its group, merges that group
    /// with the previous group.
    fn merge(&mut self, at: Position) {
        let group = &self.counts.groups[at.group];
        let pair = match at.block {
            0 if group.fences.len() == 1 => return self.join_group_with_previous(at.group),
            0 => 0..2,
            block => block - 1..block + 1,
        };
        let size = group.sizes[pair.start] + group.sizes[pair.start + 1];
        if size.keys <= TARGET_BLOCK_KEYS {
            let fence = group.fences[pair.start].clone();
            self.replace(at.group, pair, vec![(fence, size)]);
        }
    }

    fn join_group_with_previous(&mut self, group: usize) {
        if group == 0 {
            return;
        }
        let groups = Arc::make_mut(&mut self.counts.groups);
        let removed = groups.remove(group);
        let blocks = groups[group - 1].blocks().chain(removed.blocks()).collect();
        // Joining the groups gives the small block a neighbour, so try again to merge it.
        self.unbalanced.extend(removed.fences.iter().cloned());
        groups.splice(group - 1..group, Group::many(blocks));
    }

    fn replace(&mut self, group: usize, blocks: std::ops::Range<usize>, by: Vec<Block>) {
        let groups = Arc::make_mut(&mut self.counts.groups);
        let mut all: Vec<_> = groups[group].blocks().collect();
        all.splice(blocks, by);
        groups.splice(group..=group, Group::many(all));
    }

    /// A save is due after enough log has been written, and before a compaction drops log rows that
    /// startup would need to replay.
    pub(in crate::state::mvcc) fn is_save_due(&self, compacted_revision: i64) -> bool {
        let blocks = self.counts.groups.len() * MAX_GROUP_BLOCKS;
        let log_bytes = SAVE_EVERY_LOG_BYTES.max(blocks * SAVE_EVERY_LOG_BYTES_PER_BLOCK);
        self.log_bytes_since_save > log_bytes || self.saved.revision() < compacted_revision.max(0)
    }

    /// Writes the index to a batch. The index may be at an older revision than the rest of the
    /// batch.
    pub(in crate::state::mvcc) fn save(&mut self, batch: &mut Batch) {
        self.update_bytes();
        self.saved.replace(&self.counts, batch);
        self.log_bytes_since_save = 0;
    }
}

/// Reads the keys from `start` onwards and divides them into blocks of `block_len` keys. The first
/// block's fence is `start`.
fn count_blocks(
    mut rows: Rows<'_>,
    start: &[u8],
    block_len: i64,
) -> Result<Vec<Block>, StorageError> {
    // Skip the row with the empty key, which holds the store's revision.
    rows.seek(if start.is_empty() { b"\0" } else { start });
    let mut blocks = vec![(Bytes::copy_from_slice(start), Size::ZERO)];
    while let Some((key, row)) = rows.row()? {
        let size = Size::of_current_row(key, row)?;
        match blocks.last_mut() {
            Some((_, block)) if block.keys < block_len => *block += size,
            _ => blocks.push((Bytes::copy_from_slice(key), size)),
        }
        rows.step();
    }
    Ok(blocks)
}
