//! The count index: exact counts and sizes of key ranges without reading the keys.
//!
//! The live keys are divided into blocks of about 64. The index holds each block's lowest possible
//! key (its *fence*), its number of keys and their bytes. To measure a range, a reader sums the
//! blocks inside it and reads the two partial blocks at its edges. An overwrite that keeps the
//! value's length does not change the index.
//!
//! The apply thread owns the [`CountIndex`], and every commit publishes an immutable [`Counts`].
//! The two share memory. Adjacent blocks are stored in groups, and a commit copies only the list of
//! groups and the groups that it changes. Fences are not copied. Readers need no lock.
//!
//! The index is saved in the column `Meta` periodically. At startup, it is loaded and updated with
//! the later changes in the column `Log`.

mod index;
mod saved;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::size::{self, LogExtent, Size};
use crate::state::mvcc::range::{KeyRange, RangeEnd};
use crate::state::storage::{Column, Columns, StorageError};
pub(crate) use index::CountIndex;

/// A block with more than `MAX_BLOCK_KEYS` is split. A block with fewer than `MIN_BLOCK_KEYS` is
/// merged with a neighbour if the merged block is within the target size. Smaller blocks make the
/// edges of a range cheaper to read, but enlarge the index. With 64 keys per block, the index takes
/// 1.5 MB per million keys, and reading an edge takes about 10 us.
const TARGET_BLOCK_KEYS: i64 = if cfg!(test) { 4 } else { 64 };
const MAX_BLOCK_KEYS: i64 = TARGET_BLOCK_KEYS * 3 / 2;
const MIN_BLOCK_KEYS: i64 = TARGET_BLOCK_KEYS / 4;

/// Groups are kept small, because a commit that changes a block copies its whole group.
const MAX_GROUP_BLOCKS: usize = if cfg!(test) { 3 } else { 128 };

/// The counts of one revision; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Counts {
    revision: i64,
    /// The revision at which the byte sizes are exact. It may be lower than `revision`, but only if
    /// all changes in between are overwrites.
    bytes_revision: i64,
    /// Never empty. The first fence is the empty key, so every key belongs to a block.
    groups: Arc<Vec<Arc<Group>>>,
}

/// A block's fence, and the total size of the keys from that fence to the next.
type Block = (Bytes, Size);

/// A run of adjacent blocks. Fences are strictly ascending, both within and across groups.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    /// All copies of the group share this list, until a block is split or merged.
    fences: Arc<Vec<Bytes>>,
    sizes: Vec<Size>,
    /// The sum of `sizes`.
    total: Size,
}

/// The part of a range that the index can count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WholeBlocks {
    /// The start of the first whole block. The keys of the range before it form the lower edge.
    pub(crate) first: Bytes,
    /// The exclusive end of the last whole block, where the upper edge starts. `None` if the blocks
    /// extend to the end of the key space.
    pub(crate) last: Option<Bytes>,
    pub(crate) size: Size,
}

impl WholeBlocks {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.first <= key && self.last.as_deref().is_none_or(|last| key < last)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: usize,
    block: usize,
}

impl Group {
    fn new(blocks: impl IntoIterator<Item = Block>) -> Group {
        let (fences, sizes): (Vec<_>, Vec<_>) = blocks.into_iter().unzip();
        Group {
            fences: Arc::new(fences),
            total: sizes.iter().copied().sum(),
            sizes,
        }
    }

    /// Divides neighbouring blocks into groups of equal size.
    fn many(blocks: Vec<Block>) -> impl Iterator<Item = Arc<Group>> {
        let len = blocks
            .len()
            .div_ceil(blocks.len().div_ceil(MAX_GROUP_BLOCKS));
        let (groups, mut blocks) = (blocks.len().div_ceil(len), blocks.into_iter());
        (0..groups).map(move |_| Arc::new(Group::new(blocks.by_ref().take(len))))
    }

    fn blocks(&self) -> impl Iterator<Item = Block> {
        self.fences.iter().cloned().zip(self.sizes.iter().copied())
    }
}

impl Counts {
    #[cfg(test)]
    pub(super) fn empty(revision: i64) -> Counts {
        Counts::new(revision, Group::many(vec![Block::default()]).collect())
    }

    fn new(revision: i64, groups: Vec<Arc<Group>>) -> Counts {
        Counts {
            revision,
            bytes_revision: revision,
            groups: Arc::new(groups),
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    pub(crate) fn bytes_revision(&self) -> i64 {
        self.bytes_revision
    }

    /// Returns the size of a range, and the whole blocks within it. The blocks are measured with
    /// the index, and the remaining keys are read from `columns`.
    pub(crate) fn measure(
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
    pub(crate) fn total(&self) -> Size {
        self.groups.iter().map(|group| group.total).sum()
    }

    /// The blocks wholly within `range`; `None` when there are none.
    pub(crate) fn whole_blocks(&self, range: &KeyRange<'_>) -> Option<WholeBlocks> {
        let mut first = self.position(range.start);
        if self.fence(first)? != range.start {
            first = self.next(first);
        }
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
        Some(WholeBlocks {
            first: self.fence(first)?.clone(),
            last: self.fence(end).cloned(),
            size: self.sum(first, end),
        })
    }

    /// The highest fence below `end`, which must not be empty. `None` means no end.
    pub(crate) fn fence_below(&self, end: Option<&[u8]>) -> &[u8] {
        let is_below = |fence: &Bytes| end.is_none_or(|end| fence < end);
        let groups_below = self
            .groups
            .partition_point(|group| is_below(&group.fences[0]));
        let fences = &self.groups[groups_below - 1].fences;
        &fences[fences.partition_point(is_below) - 1]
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

    fn is_in_block(&self, at: Position, key: &[u8]) -> bool {
        let has_reached = |at| self.fence(at).is_some_and(|fence| fence <= key);
        has_reached(at) && !has_reached(self.next(at))
    }

    /// The fence of the block at this position, or `None` past the last block.
    fn fence(&self, at: Position) -> Option<&Bytes> {
        Some(&self.groups.get(at.group)?.fences[at.block])
    }

    fn next(&self, at: Position) -> Position {
        let block = (at.block + 1) % self.groups[at.group].fences.len();
        let group = at.group + usize::from(block == 0);
        Position { group, block }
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

    /// Derives the counts of another revision from the creations and deletions between the two
    /// revisions. Byte sizes are not updated. Returns `None` if a compaction has dropped log rows
    /// that are needed, or if there are more than `max_changes`.
    pub(crate) fn as_of(
        &self,
        revision: i64,
        columns: Columns<'_>,
        max_changes: u64,
    ) -> Result<Option<Counts>, StorageError> {
        let mut counts = self.clone();
        counts.revision = revision;
        if revision == self.revision {
            return Ok(Some(counts));
        }
        let (older, newer) = (self.revision.min(revision), self.revision.max(revision));
        let sign = if newer == revision { 1 } else { -1 };
        // Sum the changes before applying them. When moving to an older revision, a key that was
        // created and then deleted could otherwise make its block's count briefly negative.
        let mut growth = BTreeMap::<Position, i64>::new();
        let extent = LogExtent::AtMost(max_changes);
        let is_whole = size::visit_log(columns, (older, newer), extent, |change| {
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

    /// Adds `growth` to a block's size, and returns the block's new number of keys.
    fn adjust(&mut self, at: Position, growth: Size) -> i64 {
        let group = Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[at.group]);
        group.total += growth;
        group.sizes[at.block] += growth;
        group.sizes[at.block].keys
    }
}

/// The size change of each block. Valid only until a block is split or merged.
#[derive(Debug, Default)]
pub(crate) struct BlockGrowth {
    blocks: Vec<(Position, Size)>,
}

impl BlockGrowth {
    pub(crate) fn add(&mut self, counts: &Counts, key: &[u8], delta: Size) {
        match self.blocks.last_mut() {
            Some((last, sum)) if counts.is_in_block(*last, key) => *sum += delta,
            _ => self.blocks.push((counts.position(key), delta)),
        }
    }
}
