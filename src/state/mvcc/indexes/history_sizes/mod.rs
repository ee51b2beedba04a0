//! The history index: the exact size of the old versions in any key range. Reads at an old revision
//! also [`search`] it for a key's next change.
//!
//! An overwrite adds one old version to the history. A deletion adds two: the deleted key-value
//! pair and the tombstone. Those versions are removed when a compaction reaches the revision of the
//! overwrite or deletion.
//!
//! ```text
//!           compacted revision
//!                   v
//! [ deleted ] [ segment ] [ segment ] [ segment ] [ tail ] [ log ]
//!             on disk, sorted by key, with sums   in memory
//! ```
//!
//! Adding a change only appends to the [`tail`]. A full tail is sorted once and becomes a
//! [`segment`]. A query seeks twice in each segment and scans the tail, and [`merge`] keeps the
//! number of segments small. A compaction deletes whole segments. Tracking history in the blocks of
//! [`counts`](super::counts) would not work: one block's history can grow without limit, and a
//! compaction would have to read every log row that it drops.
//!
//! The index is derived from the log (the store's `Log` column). Startup replays the log written
//! since the last save, or the whole log if the state has no saved index.

mod merge;
pub(crate) mod search;
pub(crate) mod segment;
mod tail;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::size::{self, LogExtent, Size, SizeChange};
use crate::state::mvcc::range::DisjointRanges;
use crate::state::mvcc::revision::FIRST_MAIN;
use crate::state::storage::{Batch, Column, Columns, StorageError, decode_meta};
use merge::SegmentMerge;
use segment::{HistorySegment, SegmentBuilder};
use tail::{Chunk, HistoryTail, TailChunks};

/// Writes a batch to the RocksDB instance that the index belongs to.
pub(crate) type WriteRows<'a> = &'a dyn Fn(Batch) -> Result<(), StorageError>;

/// The row of `Meta` with the [`SavedHistory`].
const ROW: &[u8] = b"history";

/// A save is due once the log has grown by this many bytes plus a multiple of the saved index's
/// size. That keeps saves below 3 % of the bytes written.
const SAVE_EVERY_LOG_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };
const LOG_BYTES_PER_SAVED_BYTE: usize = if cfg!(test) { 1 } else { 32 };

/// The index is published after at most this many changes. Readers get the later ones from the log.
/// Publishing after each change would copy too much memory.
const MAX_UNPUBLISHED_CHANGES: usize = if cfg!(test) { 5 } else { 32 };

#[derive(Message)]
struct SavedHistory {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(message, repeated, tag = "2")]
    segments: Vec<HistorySegment>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    tail: Vec<Bytes>,
    /// The sub-revisions of each chunk of `tail`.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    tail_subs: Vec<Bytes>,
}

/// The index as of one revision, for readers.
pub(crate) struct HistorySizes {
    pub(crate) revision: i64,
    segments: Arc<Vec<HistorySegment>>,
    tail: TailChunks,
}

impl HistorySizes {
    pub(super) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the size of the history in each of the ranges.
    pub(crate) fn measure(
        &self,
        columns: Columns<'_>,
        ranges: &DisjointRanges<'_>,
        compacted_revision: i64,
    ) -> Result<Vec<Size>, StorageError> {
        let mut sizes = segment::measure(columns, &self.segments, ranges, compacted_revision)?;
        for version in self.tail.versions() {
            if version.at.main > compacted_revision
                && let Some(range) = ranges.position(version.key)
            {
                sizes[range] += Size::one(version.bytes as usize);
            }
        }
        Ok(sizes)
    }
}

/// The apply thread's side of the index.
pub(crate) struct HistoryIndex {
    segments: Arc<Vec<HistorySegment>>,
    tail: HistoryTail,
    merge: Option<SegmentMerge>,
    published: Arc<HistorySizes>,
    unpublished_changes: usize,
    log_bytes_since_save: usize,
}

impl HistoryIndex {
    /// Loads the index as it was last saved.
    pub(crate) fn load(columns: Columns<'_>) -> Result<HistoryIndex, StorageError> {
        let row = columns.get(Column::Meta, ROW)?;
        let saved: SavedHistory = decode_meta(ROW, row.as_deref().unwrap_or_default())?;

        let mut tail = HistoryTail::default();
        let mut all_subs = saved.tail_subs.into_iter();
        for versions in saved.tail {
            let subs = all_subs.next().unwrap_or_default();
            for version in (Chunk { versions, subs }).versions() {
                tail.push(version);
            }
        }

        let published = HistorySizes {
            revision: saved.revision.max(FIRST_MAIN),
            segments: Arc::new(saved.segments),
            tail: tail.chunks(),
        };
        Ok(HistoryIndex {
            segments: Arc::clone(&published.segments),
            tail,
            merge: None,
            published: Arc::new(published),
            unpublished_changes: 0,
            log_bytes_since_save: 0,
        })
    }

    /// Brings a loaded index up to `revision`, the store's current revision.
    pub(crate) fn replay(
        &mut self,
        columns: Columns<'_>,
        revision: i64,
        compacted_revision: i64,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        let saved_revision = self.published.revision;
        // A crash may have left segments that the saved index does not list.
        if segment::any_after(columns, saved_revision)? {
            let mut batch = Batch::new();
            segment::delete(&mut batch, saved_revision + 1..i64::MAX);
            write(batch)?;
        }
        let revisions = (saved_revision.max(compacted_revision), revision);
        if !size::visit_log(columns, revisions, LogExtent::Bulk, |change| {
            self.add(change, write)
        })? {
            tracing::warn!("some revisions are missing; run `stele inspect DATA_DIR check`");
        }
        self.advance(revision, write)?;
        self.compact(revision, compacted_revision, write)
    }

    pub(crate) fn sizes(&self) -> Arc<HistorySizes> {
        Arc::clone(&self.published)
    }

    /// Adds a committed change. Revisions must ascend.
    pub(crate) fn add(
        &mut self,
        change: SizeChange<'_>,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        self.unpublished_changes += 1;
        self.log_bytes_since_save += change.row_bytes;
        self.tail.add(change);
        if self.tail.is_full() {
            let chunks = std::mem::take(&mut self.tail).chunks();
            let (segment, rows) = SegmentBuilder::build(change.at, &tail::sorted(&chunks));
            write(rows)?;
            self.add_segment(segment);
        }
        Ok(())
    }

    /// Adds a segment to the index. The segment's rows must already be written.
    pub(crate) fn add_segment(&mut self, segment: HistorySegment) {
        Arc::make_mut(&mut self.segments).push(segment);
    }

    /// Saves and publishes the index when due. All changes up to `revision` must have been added.
    pub(crate) fn advance(
        &mut self,
        revision: i64,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        let saved_bytes = self.tail.bytes() + size_of_val(self.segments.as_slice());
        let max_log_bytes = SAVE_EVERY_LOG_BYTES + saved_bytes * LOG_BYTES_PER_SAVED_BYTE;
        let has_new_segments = !Arc::ptr_eq(&self.segments, &self.published.segments);
        if has_new_segments || self.log_bytes_since_save > max_log_bytes {
            return self.save(revision, Batch::new(), write);
        }
        if self.unpublished_changes >= MAX_UNPUBLISHED_CHANGES {
            self.publish(revision);
        }
        Ok(())
    }

    /// Saves the index, unless nothing has changed since the last save.
    pub(crate) fn save_if_changed(
        &mut self,
        revision: i64,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        match self.log_bytes_since_save {
            0 => Ok(()),
            _ => self.save(revision, Batch::new(), write),
        }
    }

    /// Deletes fully compacted segments. A merged segment that is partly compacted is replaced by
    /// its parts. The compacted revision must already be published to readers.
    pub(crate) fn compact(
        &mut self,
        revision: i64,
        compacted_revision: i64,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        let is_reached = |segment: &HistorySegment| segment.first_revision <= compacted_revision;
        self.merge
            .take_if(|merge| merge.parts().iter().any(is_reached));
        let must_go = |segment: &HistorySegment| match segment.level() {
            0 => segment.last_revision <= compacted_revision,
            _ => is_reached(segment),
        };
        if !self.segments.iter().any(must_go) {
            return Ok(());
        }
        let kept = segment::uncompacted(&self.segments, compacted_revision);
        self.segments = Arc::new(kept.into_iter().cloned().collect());
        let mut batch = Batch::new();
        segment::delete(&mut batch, 0..compacted_revision + 1);
        self.save(revision, batch, write)
    }

    /// Whether [`HistoryIndex::merge_step`] has work.
    pub(crate) fn can_merge(&self, compacted_revision: i64) -> bool {
        merge::next_parts(&self.segments, compacted_revision).is_some()
    }

    /// Starts or continues a merge of segments, and processes up to `max_keys` keys. Saves and
    /// publishes the index when a merge is complete.
    pub(crate) fn merge_step(
        &mut self,
        max_keys: usize,
        columns: Columns<'_>,
        (revision, compacted_revision): (i64, i64),
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        let parts = merge::next_parts(&self.segments, compacted_revision);
        let mut merge = match (self.merge.take(), parts) {
            (Some(merge), _) => merge,
            (None, Some(parts)) => SegmentMerge::begin(parts, columns, &mut batch)?,
            (None, None) => return Ok(()),
        };
        merge.step(max_keys, columns, &mut batch)?;
        if !merge.is_complete() {
            self.merge = Some(merge);
            return write(batch);
        }
        merge.finish(Arc::make_mut(&mut self.segments), &mut batch);
        self.save(revision, batch, write)
    }

    fn save(
        &mut self,
        revision: i64,
        mut batch: Batch,
        write: WriteRows<'_>,
    ) -> Result<(), StorageError> {
        self.publish(revision);
        self.log_bytes_since_save = 0;
        let chunks = self.published.tail.iter().cloned();
        let (tail, tail_subs) = chunks.map(|chunk| (chunk.versions, chunk.subs)).unzip();
        let saved = SavedHistory {
            revision,
            segments: self.segments.to_vec(),
            tail,
            tail_subs,
        };
        batch.put_shared(Column::Meta, ROW, saved.encode_to_vec().into());
        write(batch)
    }

    fn publish(&mut self, revision: i64) {
        self.unpublished_changes = 0;
        self.published = Arc::new(HistorySizes {
            revision,
            segments: Arc::clone(&self.segments),
            tail: self.tail.chunks(),
        });
    }
}

/// Rewrites the saved index as release 0.6.0 would have written it.
#[cfg(test)]
pub(in crate::state::mvcc) fn remove_subs(engine: &crate::state::storage::Engine) {
    use crate::state::storage::Lookup as _;

    let row = engine.get(Column::Meta, ROW).unwrap().unwrap();
    let mut saved: SavedHistory = decode_meta(ROW, &row).unwrap();
    saved.tail_subs.clear();
    let mut batch = Batch::new();
    batch.put(Column::Meta, ROW, &saved.encode_to_vec());

    for (key, row) in engine
        .scan_prefix(Column::Meta, b"history/versions/")
        .unwrap()
    {
        batch.put(Column::Meta, &key, &row[..row.len() / 3 * 2]);
    }
    engine.write(batch).unwrap();
}
