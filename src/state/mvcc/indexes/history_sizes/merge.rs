//! Merges the segments of the history index, so that a size query reads few of them however long
//! the history is. A segment holds the sizes of the versions that were overwritten or deleted in
//! one span of revisions.
//!
//! ```text
//! level 2   [                                 ]
//! level 1   [               ] [               ] [               ]
//! level 0   [   ] [   ] [   ] [   ] [   ] [   ] [   ] [   ] [   ] [   ]
//! ```
//!
//! For each span of revisions, a query reads only the segment at the highest level. The segments
//! that were merged (the *parts*) stay on disk. They replace the merged segment once its first
//! revision is compacted. So a compaction never rewrites a segment.

use super::segment::{self, HistorySegment, PageCursor, SegmentBuilder};
use crate::state::mvcc::indexes::size::Size;
use crate::state::storage::{Batch, Columns, Rows, StorageError};

/// The number of segments that are merged into one. With a smaller number, a query would read fewer
/// segments, but each old version would be merged more often.
const PARTS: usize = if cfg!(test) { 2 } else { 8 };

/// A merge in progress. It runs in short steps on the apply thread.
pub(super) struct SegmentMerge {
    builder: SegmentBuilder,
    /// For each part that has keys left: its cursor, and its index in `parts()`. Sorted by the
    /// cursors' keys, in descending order.
    cursors: Vec<(PageCursor, usize)>,
}

/// Adjacent segments of one level that can be merged, if there are any.
pub(super) fn next_parts(segments: &[HistorySegment], compacted: i64) -> Option<&[HistorySegment]> {
    segments.windows(PARTS).find(|parts| {
        let level = parts[0].level();
        parts
            .iter()
            .all(|part| part.level() == level && part.first_revision > compacted)
    })
}

impl SegmentMerge {
    pub(super) fn begin(
        parts: &[HistorySegment],
        columns: Columns<'_>,
        batch: &mut Batch,
    ) -> Result<SegmentMerge, StorageError> {
        let mut merge = SegmentMerge {
            builder: SegmentBuilder::merging(parts, batch),
            cursors: Vec::new(),
        };
        let mut pages = segment::pages(columns);
        for part in 0..parts.len() {
            merge.advance((PageCursor::default(), part), &mut pages)?;
        }
        Ok(merge)
    }

    pub(super) fn parts(&self) -> &[HistorySegment] {
        self.builder.parts()
    }

    /// Merges up to `max_keys` keys, and adds the full pages to `batch`. Stops at a full batch.
    pub(super) fn step(
        &mut self,
        max_keys: usize,
        columns: Columns<'_>,
        batch: &mut Batch,
    ) -> Result<(), StorageError> {
        let (mut pages, mut key) = (segment::pages(columns), Vec::new());
        for _ in 0..max_keys {
            let Some((lowest, _)) = self.cursors.last() else {
                break;
            };
            key.clone_from(&lowest.key);
            let mut size = Size::ZERO;
            while let Some(next) = self.cursors.pop_if(|(cursor, _)| cursor.key == key) {
                size += next.0.size;
                self.advance(next, &mut pages)?;
            }
            self.builder.add(&key, size, batch);
            if batch.is_full() {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn is_complete(&self) -> bool {
        self.cursors.is_empty()
    }

    /// Adds the last page to `batch`, and puts the merged segment in place of its parts.
    pub(super) fn finish(self, segments: &mut Vec<HistorySegment>, batch: &mut Batch) {
        let first = (self.parts()[0].id(), self.parts()[0].level());
        let at = segments
            .iter()
            .position(|it| (it.id(), it.level()) == first);
        let at = at.expect("a compaction that reaches a part cancels the merge");
        segments.splice(at..at + PARTS, [self.builder.finish(batch)]);
    }

    /// Moves a cursor to its next key and inserts it into `cursors`, unless its part has ended.
    fn advance(
        &mut self,
        (mut cursor, part): (PageCursor, usize),
        pages: &mut Rows<'_>,
    ) -> Result<(), StorageError> {
        if cursor.step(&self.parts()[part], pages)? {
            let at = self
                .cursors
                .partition_point(|(other, _)| other.key > cursor.key);
            self.cursors.insert(at, (cursor, part));
        }
        Ok(())
    }
}
