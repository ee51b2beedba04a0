//! The count index: exact counts of key ranges without reading the keys.
//!
//! The live keys are divided into blocks of about 64. The index holds each block's lowest
//! possible key (its *fence*) and its number of keys. To count a range, a reader sums the
//! blocks inside it and reads the two partial blocks at its edges. A creation or deletion
//! changes one number, an overwrite none.
//!
//! The apply thread owns the [`CountIndex`], and every commit publishes an immutable
//! [`Counts`]. The two share memory: a commit copies only the list of groups and the groups
//! that it changes, without their fences. Readers need no lock.
//!
//! The index is saved in `Meta` from time to time. A start loads it and replays the log.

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

/// A block above the maximum is split. A block below the minimum is merged with a neighbour
/// if both together fit the target. Smaller blocks mean cheaper edges and a larger index:
/// at 64, a million keys take 1.5 MB and an edge about 10 us.
const TARGET_BLOCK_KEYS: u32 = if cfg!(test) { 4 } else { 64 };
const MAX_BLOCK_KEYS: u32 = TARGET_BLOCK_KEYS * 3 / 2;
const MIN_BLOCK_KEYS: u32 = TARGET_BLOCK_KEYS / 4;

/// A commit that changes a block copies its whole group.
const MAX_GROUP_BLOCKS: usize = if cfg!(test) { 3 } else { 128 };

/// The counts of one revision; cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    revision: i64,
    /// Never empty. The first fence is the empty key, so every key belongs to a block.
    groups: Arc<Vec<Arc<Group>>>,
}

/// Neighbouring blocks. Fences ascend strictly, also across groups.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    /// Shared by all versions of the group until a block is split or merged.
    fences: Arc<Vec<Bytes>>,
    block_keys: Vec<u32>,
    /// The sum of `block_keys`.
    total: i64,
}

/// The part of a range that the index can count.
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

    /// Divides neighbouring blocks into groups of equal size.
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

    /// The number of all keys. Takes about 200 additions for a million keys.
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

    /// The block that `key` belongs to, whether or not the key exists.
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

    /// Derives the counts of another revision from the creations and deletions between the
    /// two. Returns `None` if a compaction has dropped a part of that log.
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
        // Sum first: going backwards, a key that was created and deleted would make its
        // block's count negative for a moment.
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

    /// `growth` must have been collected for the same blocks.
    fn grow(&mut self, growth: &BlockGrowth) -> Option<()> {
        for &(at, delta) in &growth.blocks {
            self.adjust(at, delta)?;
        }
        Some(())
    }

    /// Returns the block's new count. If that would be negative, changes nothing and
    /// returns `None`.
    fn adjust(&mut self, at: Position, delta: i64) -> Option<u32> {
        let group = Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[at.group]);
        let block_keys = &mut group.block_keys[at.block];
        *block_keys = u32::try_from(i64::from(*block_keys) + delta).ok()?;
        group.total += delta;
        Some(*block_keys)
    }
}

/// Creations and deletions in key order, summed by block. Valid only for the counts that it
/// was collected with, and until the next [`CountIndex::advance`].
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

/// The effect of one log row on the number of keys.
struct LifeChange<'r> {
    key: &'r [u8],
    /// 1 for a creation, -1 for a deletion, 0 for an overwrite.
    delta: i64,
    row_bytes: usize,
}

/// Visits the changes after revision `older` up to `newer`, in order. Returns false if some
/// are missing from the log.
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
