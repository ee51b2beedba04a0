//! The count index: exact counts and sizes of key ranges without reading the keys.
//!
//! The live keys are divided into blocks of about 64. The index holds each block's lowest
//! possible key (its *fence*), its number of keys and their bytes. To measure a range, a reader
//! sums the blocks inside it and reads the two partial blocks at its edges. An overwrite that
//! keeps the value's length changes nothing.
//!
//! The apply thread owns the [`CountIndex`], and every commit publishes an immutable
//! [`Counts`]. The two share memory: a commit copies only the list of groups and the groups
//! that it changes, without their fences. Readers need no lock.
//!
//! The index is saved in `Meta` from time to time. A start loads it and replays the log.

mod index;
mod saved;

pub(super) use index::CountIndex;

use super::range::{KeyRange, RangeEnd};
use super::size::{self, Size};
use crate::storage::{Column, Columns, StorageError};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A block above the maximum is split. A block below the minimum is merged with a neighbour
/// if both together fit the target. Smaller blocks mean cheaper edges and a larger index:
/// at 64, a million keys take 1.5 MB and an edge about 10 us.
const TARGET_BLOCK_KEYS: i64 = if cfg!(test) { 4 } else { 64 };
const MAX_BLOCK_KEYS: i64 = TARGET_BLOCK_KEYS * 3 / 2;
const MIN_BLOCK_KEYS: i64 = TARGET_BLOCK_KEYS / 4;

/// A commit that changes a block copies its whole group.
const MAX_GROUP_BLOCKS: usize = if cfg!(test) { 3 } else { 128 };

/// The counts of one revision; cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    revision: i64,
    /// The bytes may be older than the counts, but only by overwrites.
    bytes_revision: i64,
    /// Never empty. The first fence is the empty key, so every key belongs to a block.
    groups: Arc<Vec<Arc<Group>>>,
}

/// Neighbouring blocks. Fences ascend strictly, also across groups.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    /// Shared by all versions of the group until a block is split or merged.
    fences: Arc<Vec<Bytes>>,
    sizes: Vec<Size>,
    /// The sum of `sizes`.
    total: Size,
}

/// The part of a range that the index can count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WholeBlocks {
    /// First key of the part; everything before it in the range is an edge.
    pub(super) first: Bytes,
    /// End of the part, exclusive, and start of the other edge. `None` when
    /// the part reaches to the end of all keys.
    pub(super) last: Option<Bytes>,
    pub(super) size: Size,
}

impl WholeBlocks {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.first <= key && self.last.as_deref().is_none_or(|last| key < last)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: usize,
    block: usize,
}

impl Group {
    fn new(fences: Vec<Bytes>, sizes: Vec<Size>) -> Group {
        assert_eq!(fences.len(), sizes.len());
        let total = sizes.iter().copied().sum();
        Group {
            fences: Arc::new(fences),
            sizes,
            total,
        }
    }

    /// Divides neighbouring blocks into groups of equal size.
    fn many(fences: &[Bytes], sizes: &[Size]) -> Vec<Arc<Group>> {
        let parts = fences.len().div_ceil(MAX_GROUP_BLOCKS).max(1);
        let len = fences.len().div_ceil(parts).max(1);
        fences
            .chunks(len)
            .zip(sizes.chunks(len))
            .map(|(fences, sizes)| Arc::new(Group::new(fences.to_vec(), sizes.to_vec())))
            .collect()
    }
}

impl Counts {
    #[cfg(test)]
    pub(super) fn empty(revision: i64) -> Counts {
        Counts::from_blocks(revision, &[Bytes::new()], &[Size::ZERO])
    }

    fn from_blocks(revision: i64, fences: &[Bytes], sizes: &[Size]) -> Counts {
        Counts {
            revision,
            bytes_revision: revision,
            groups: Arc::new(Group::many(fences, sizes)),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn bytes_revision(&self) -> i64 {
        self.bytes_revision
    }

    /// The size of a range, and the part of it that comes from the index. The rest is read
    /// from `columns`.
    pub(super) fn measure(
        &self,
        columns: Columns<'_>,
        range: &KeyRange<'_>,
    ) -> Result<(Size, Option<WholeBlocks>), StorageError> {
        if *range == KeyRange::all() {
            let (first, last, size) = (Bytes::new(), None, self.total());
            return Ok((size, Some(WholeBlocks { first, last, size })));
        }
        let whole = self.whole_blocks(range);
        let mut size = whole.as_ref().map_or(Size::ZERO, |whole| whole.size);
        let mut rows = columns.rows(Column::Current, range.bounds());
        rows.seek(range.start);
        while let Some((key, row)) = rows.row()? {
            match whole.as_ref().filter(|whole| whole.contains(key)) {
                Some(whole) => match &whole.last {
                    Some(last) => rows.seek(last),
                    None => break,
                },
                None => {
                    size += Size::of_current_row(key, row)?;
                    rows.step();
                }
            }
        }
        Ok((size, whole))
    }

    /// The size of all keys. Takes about 200 additions for a million keys.
    pub(super) fn total(&self) -> Size {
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
            size: self.sum(first, end),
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

    /// The size of the blocks `first..end`.
    fn sum(&self, first: Position, end: Position) -> Size {
        let part = |sizes: &[Size]| sizes.iter().copied().sum::<Size>();
        let groups = &self.groups;
        if first.group == end.group {
            return part(&groups[first.group].sizes[first.block..end.block]);
        }
        let head = part(&groups[first.group].sizes[first.block..]);
        let between: Size = groups[first.group + 1..end.group]
            .iter()
            .map(|group| group.total)
            .sum();
        let tail = groups
            .get(end.group)
            .map_or(Size::ZERO, |group| part(&group.sizes[..end.block]));
        head + between + tail
    }

    /// Derives the counts of another revision from the creations and deletions between the
    /// two. The bytes are not updated. Returns `None` if a compaction has dropped a part of
    /// that log.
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
        let is_whole = size::visit_log(columns, (older, newer), false, |change| {
            let keys = change.growth().keys;
            if keys != 0 {
                *growth.entry(self.position(change.key)).or_default() += sign * keys;
            }
            Ok(())
        })?;
        if !is_whole {
            return Ok(None);
        }
        for (at, keys) in growth.into_iter().filter(|(_, keys)| *keys != 0) {
            if counts.adjust(at, Size { keys, bytes: 0 }) < 0 {
                return Ok(None);
            }
        }
        Ok(Some(counts))
    }

    /// Returns the block's new number of keys.
    fn adjust(&mut self, at: Position, growth: Size) -> i64 {
        let group = Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[at.group]);
        group.total += growth;
        group.sizes[at.block] += growth;
        group.sizes[at.block].keys
    }
}

/// Changes of size by block. Valid only until a block is split or merged.
#[derive(Debug, Default)]
pub(super) struct BlockGrowth {
    blocks: Vec<(Position, Size)>,
}

impl BlockGrowth {
    pub(super) fn add(&mut self, counts: &Counts, key: &[u8], delta: Size) {
        let at = counts.position(key);
        match self.blocks.last_mut() {
            Some((last, sum)) if *last == at => *sum += delta,
            _ => self.blocks.push((at, delta)),
        }
    }
}
