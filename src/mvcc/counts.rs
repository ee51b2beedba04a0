//! How many keys live where: exact counts without reading the keys.
//!
//! The live keys, in order, are cut into blocks of about 64; the index holds
//! the first possible key of each block (its *fence*) and the number of keys in
//! it. A count of a range is the sum over the blocks that lie wholly within it
//! plus its two edges, which the caller reads: at most two blocks. An overwrite
//! touches nothing here, a create or delete one number.
//!
//! The index belongs to the apply thread ([`CountIndex`]); readers get an
//! immutable [`Counts`] with every commit. The two share structure: a commit
//! copies the groups it touches (some hundred bytes each) and the list of
//! groups, never the fences. So a reader has counts of one exact revision and
//! no lock is shared.
//!
//! It is not derived from scratch at a start: a checkpoint of it lies in `Meta`, a
//! row for each group, of which those are written that have changed since the last
//! time; the creates and deletes of the log since then are applied to it.

mod index;
mod saved;

pub(super) use index::CountIndex;

use super::log_row::LogRow;
use super::range::{KeyRange, RangeEnd};
use super::revision::Revision;
use crate::storage::{Bounds, Column, Columns, Rows, StorageError, keys};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A block is split when it has more keys than the maximum, and merged with a
/// neighbour when it has fewer than the minimum and both fit the target.
/// Smaller blocks make cheaper edges and a larger index: at 64 a million keys
/// take 1.5 MB, and an edge costs some 10 us.
/// Tests make do with a few keys.
const TARGET_BLOCK_KEYS: u32 = if cfg!(test) { 4 } else { 64 };
const MAX_BLOCK_KEYS: u32 = TARGET_BLOCK_KEYS * 3 / 2;
const MIN_BLOCK_KEYS: u32 = TARGET_BLOCK_KEYS / 4;

/// Blocks in a group: what a commit copies when it touches one of them.
const MAX_GROUP_BLOCKS: usize = if cfg!(test) { 3 } else { 128 };

/// The counts of one revision; cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    revision: i64,
    /// Never empty; the first fence of the first group is the empty key, so
    /// every key lies in a block.
    groups: Arc<Vec<Arc<Group>>>,
}

/// Neighbouring blocks. Fences ascend strictly, also over groups.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    /// Shared by all versions of the group until a block is split or merged.
    fences: Arc<Vec<Bytes>>,
    block_keys: Vec<u32>,
    /// The sum of `block_keys`.
    total: i64,
}

/// The part of a range that needs no reading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WholeBlocks {
    /// First key of the part; everything before it in the range is an edge.
    pub(super) first: Bytes,
    /// End of the part, exclusive, and start of the other edge. `None` when
    /// the part reaches to the end of all keys.
    pub(super) last: Option<Bytes>,
    pub(super) keys: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: usize,
    block: usize,
}

impl Group {
    fn new(fences: Vec<Bytes>, block_keys: Vec<u32>) -> Group {
        assert_eq!(fences.len(), block_keys.len());
        let total = block_keys.iter().map(|&keys| i64::from(keys)).sum();
        Group {
            fences: Arc::new(fences),
            block_keys,
            total,
        }
    }

    /// Groups of a sensible size from any number of neighbouring blocks.
    fn many(fences: &[Bytes], block_keys: &[u32]) -> Vec<Arc<Group>> {
        let parts = fences.len().div_ceil(MAX_GROUP_BLOCKS).max(1);
        let len = fences.len().div_ceil(parts).max(1);
        fences
            .chunks(len)
            .zip(block_keys.chunks(len))
            .map(|(fences, block_keys)| Arc::new(Group::new(fences.to_vec(), block_keys.to_vec())))
            .collect()
    }
}

impl Counts {
    /// Of a store without keys.
    #[cfg(test)]
    pub(super) fn empty(revision: i64) -> Counts {
        Counts::from_blocks(revision, &[Bytes::new()], &[0])
    }

    fn from_blocks(revision: i64, fences: &[Bytes], block_keys: &[u32]) -> Counts {
        Counts {
            revision,
            groups: Arc::new(Group::many(fences, block_keys)),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// All keys. One addition per group: some 200 at a million keys.
    pub(super) fn total(&self) -> i64 {
        self.groups.iter().map(|group| group.total).sum()
    }

    /// The blocks wholly within `range`; `None` when there are none.
    pub(super) fn whole_blocks(&self, range: &KeyRange<'_>) -> Option<WholeBlocks> {
        let first = self.first_fence_from(range.start)?;
        let end = match range.end {
            RangeEnd::Single => return None,
            RangeEnd::Before(end) => self.position(end),
            RangeEnd::Open => Position {
                group: self.groups.len(),
                block: 0,
            },
        };
        if first >= end {
            return None;
        }
        let last = self
            .groups
            .get(end.group)
            .map(|group| group.fences[end.block].clone());
        let first_fence = self.groups[first.group].fences[first.block].clone();
        Some(WholeBlocks {
            first: first_fence,
            last,
            keys: self.sum(first, end),
        })
    }

    /// The block that `key` belongs to, whether or not it is there.
    fn position(&self, key: &[u8]) -> Position {
        let group = self.groups.partition_point(|group| group.fences[0] <= key) - 1;
        let block = self.groups[group]
            .fences
            .partition_point(|fence| fence <= key)
            - 1;
        Position { group, block }
    }

    /// The first block whose fence is `>= key`.
    fn first_fence_from(&self, key: &[u8]) -> Option<Position> {
        let at = self.position(key);
        let group = &self.groups[at.group];
        if group.fences[at.block] == key {
            Some(at)
        } else if at.block + 1 < group.fences.len() {
            Some(Position {
                block: at.block + 1,
                ..at
            })
        } else {
            (at.group + 1 < self.groups.len()).then_some(Position {
                group: at.group + 1,
                block: 0,
            })
        }
    }

    /// Keys in the blocks `first..end`.
    fn sum(&self, first: Position, end: Position) -> i64 {
        let part = |keys: &[u32]| keys.iter().map(|&keys| i64::from(keys)).sum::<i64>();
        let groups = &self.groups;
        if first.group == end.group {
            return part(&groups[first.group].block_keys[first.block..end.block]);
        }
        let head = part(&groups[first.group].block_keys[first.block..]);
        let between: i64 = groups[first.group + 1..end.group]
            .iter()
            .map(|group| group.total)
            .sum();
        let tail = groups
            .get(end.group)
            .map_or(0, |group| part(&group.block_keys[..end.block]));
        head + between + tail
    }

    /// The counts of another revision, in the same blocks: these, corrected by
    /// the creates and deletes between the two, . `None` when
    /// the log does not have them all: a compaction may be dropping its files.
    pub(super) fn as_of(
        &self,
        revision: i64,
        columns: Columns<'_>,
    ) -> Result<Option<Counts>, StorageError> {
        let mut counts = self.clone();
        counts.revision = revision;
        if revision == self.revision {
            return Ok(Some(counts));
        }
        let (older, newer) = (self.revision.min(revision), self.revision.max(revision));
        let sign = if newer == revision { 1 } else { -1 };
        // Summed up before they are applied: backwards, a key that came and went
        // again would leave its block with less than nothing.
        let mut growth = BTreeMap::<Position, i64>::new();
        let log = |bounds| columns.rows(Column::Log, bounds);
        let is_whole = life_changes(older, newer, log, |change| {
            if change.delta != 0 {
                *growth.entry(self.position(change.key)).or_default() += sign * change.delta;
            }
        })?;
        if !is_whole {
            return Ok(None);
        }
        for (at, delta) in growth.into_iter().filter(|(_, delta)| *delta != 0) {
            if counts.adjust(at, delta).is_none() {
                return Ok(None);
            }
        }
        Ok(Some(counts))
    }

    /// Applies growth that was noted for these very blocks.
    fn grow(&mut self, growth: &BlockGrowth) -> Option<()> {
        for &(at, delta) in &growth.blocks {
            self.adjust(at, delta)?;
        }
        Some(())
    }

    /// Returns how many keys the block has then. `None`, and nothing is changed,
    /// when more keys would go than it has.
    fn adjust(&mut self, at: Position, delta: i64) -> Option<u32> {
        let group = Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[at.group]);
        let block_keys = &mut group.block_keys[at.block];
        *block_keys = u32::try_from(i64::from(*block_keys) + delta).ok()?;
        group.total += delta;
        Some(*block_keys)
    }
}

/// Keys that come or go, summed up by block: for many of them in key order. Good
/// for the counts it was made with and until the next [`CountIndex::advance`].
#[derive(Debug, Default)]
pub(super) struct BlockGrowth {
    blocks: Vec<(Position, i64)>,
}

impl BlockGrowth {
    pub(super) fn add(&mut self, counts: &Counts, key: &[u8], delta: i64) {
        let at = counts.position(key);
        match self.blocks.last_mut() {
            Some((last, sum)) if *last == at => *sum += delta,
            _ => self.blocks.push((at, delta)),
        }
    }
}

/// What a row of the log did to a key's life.
struct LifeChange<'r> {
    key: &'r [u8],
    /// By how much the number of keys changed.
    delta: i64,
    row_bytes: usize,
}

/// Visits the changes after revision `older` up to `newer`, in their order.
/// False when the log does not have them all.
fn life_changes<'l>(
    older: i64,
    newer: i64,
    log: impl FnOnce(Bounds) -> Rows<'l>,
    mut visit: impl FnMut(LifeChange<'_>),
) -> Result<bool, StorageError> {
    let mut rows = log(Bounds::until(keys::log(newer + 1, 0)));
    rows.seek(&keys::log(older + 1, 0));
    let mut seen = older;
    while let Some((key, value)) = rows.row()? {
        let at = Revision::from_log_key(key)?;
        if at.main > seen + 1 {
            return Ok(false);
        }
        seen = at.main;
        let row = LogRow::parse(at, value)?;
        visit(LifeChange {
            key: row.fields.key,
            delta: i64::from(row.is_create) - i64::from(row.is_tombstone),
            row_bytes: key.len() + value.len(),
        });
        rows.step();
    }
    Ok(seen == newer)
}
