//! A segment covers a span of revisions. It holds the sizes of the versions that were overwritten
//! or deleted in that span, sorted by key.
//!
//! A segment's rows are in `Meta` and never change. Its id is the (main, sub) pair of a change in
//! its last revision.
//!
//! | row | value |
//! |---|---|
//! | `history/pages/`, id, the page's last key | the size of all earlier pages; then for each key: the length of the prefix shared with the previous key, the suffix length, the suffix, its size |
//! | `history/merged/`, id, level (u8), the page's last key | the same, for a [merged](super::merge) segment |
//! | `history/versions/`, id | for each version in key order: its distance from the last revision (u32), its bytes (u32); then the sub-revision of each (u32) |
//!
//! Numbers in a page are varints. A size is two numbers: a version count and a byte count. Releases up
//! to 0.6.0 ignore the sub-revisions and do not write them. A missing one counts as 0.
//!
//! A size query reads the `versions` row only while the segment is partly compacted. The segment of a very
//! large deletion (a sweep) has no such row: it covers a single revision, so it is never partly
//! compacted. A merged segment has none either, because its parts replace it when it is partly
//! compacted.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use super::tail::OldVersion;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::DisjointRanges;
use crate::state::mvcc::revision::Revision;
use crate::state::storage::{Batch, Bounds, Column, Columns, Rows, StorageError, Value, keys};

const MERGED_PAGES: &[u8] = b"history/merged/";
const PAGES: &[u8] = b"history/pages/";
const VERSIONS: &[u8] = b"history/versions/";
const VERSION_BYTES: usize = 8;
const SUB_BYTES: usize = 4;

/// A page holds about 100 keys. On average, a query decodes half of them.
const PAGE_BYTES: usize = if cfg!(test) { 16 } else { 1 << 10 };

/// A page ends after the key that fills it, so it is larger than this only if that key is long.
const MAX_USUAL_PAGE_BYTES: usize = 4 * PAGE_BYTES;

/// A segment's lowest and highest keys are kept in memory, truncated to this length.
const MAX_BOUND_BYTES: usize = if cfg!(test) { 2 } else { 64 };

#[derive(Clone, prost::Message)]
pub(in crate::state::mvcc) struct HistorySegment {
    #[prost(int64, tag = "1")]
    pub(super) first_revision: i64,
    #[prost(int64, tag = "2")]
    pub(super) last_revision: i64,
    #[prost(uint32, tag = "3")]
    sub: u32,
    #[prost(int64, tag = "4")]
    versions: i64,
    #[prost(int64, tag = "5")]
    bytes: i64,
    #[prost(bytes = "bytes", tag = "6")]
    lowest_key: Bytes,
    #[prost(bytes = "bytes", tag = "7")]
    highest_key: Bytes,
    /// The segments that were merged into this one, if any.
    #[prost(message, repeated, tag = "8")]
    parts: Vec<HistorySegment>,
}

impl HistorySegment {
    pub(super) fn id(&self) -> Revision {
        Revision::new(self.last_revision, self.sub)
    }

    /// 0 for a segment that was not made by a merge.
    pub(super) fn level(&self) -> u8 {
        self.parts.first().map_or(0, |part| part.level() + 1)
    }

    pub(super) fn parts(&self) -> &[HistorySegment] {
        &self.parts
    }

    fn page_key(&self, key: &[u8]) -> Vec<u8> {
        match self.level() {
            0 => [PAGES, &self.id().to_bytes(), key].concat(),
            level => [MERGED_PAGES, &self.id().to_bytes(), &[level], key].concat(),
        }
    }

    fn versions_key(&self) -> Vec<u8> {
        [VERSIONS, &self.id().to_bytes()].concat()
    }

    fn total(&self) -> Size {
        let (keys, bytes) = (self.versions, self.bytes);
        Size { keys, bytes }
    }

    /// Sums the uncompacted versions in a part of the `versions` row. `positions` selects the part.
    fn sum_versions(&self, row: &[u8], positions: Range<i64>, compacted: i64) -> Option<Size> {
        let offset = |position: i64| position as usize * VERSION_BYTES;
        let versions = row.get(offset(positions.start)..offset(positions.end))?;
        let size = |mut version: &[u8]| {
            let revision = self.last_revision - i64::from(version.get_u32());
            (revision > compacted).then(|| Size::one(version.get_u32() as usize))
        };
        Some(versions.chunks(VERSION_BYTES).filter_map(size).sum())
    }
}

/// The changes that have made the versions of a segment of level 0.
pub(super) struct SegmentVersions<'a> {
    id: Revision,
    count: usize,
    /// `None` for a sweep, and if a compaction has deleted the segment.
    row: Option<Value<'a>>,
}

impl<'a> SegmentVersions<'a> {
    pub(super) fn read(
        columns: Columns<'a>,
        segment: &HistorySegment,
    ) -> Result<SegmentVersions<'a>, StorageError> {
        Ok(SegmentVersions {
            id: segment.id(),
            count: segment.versions as usize,
            row: columns.get(Column::Meta, &segment.versions_key())?,
        })
    }

    /// Whether [`SegmentVersions::first_after`] can only guess the sub-revision.
    pub(super) fn is_of_sweep(&self) -> bool {
        self.row.is_none()
    }

    /// Among the versions at `positions`, a change of the first main revision after `target`.
    pub(super) fn first_after(&self, target: i64, positions: Range<usize>) -> Option<Revision> {
        let Some(row) = &self.row else {
            // A sweep usually deletes in key order, from its id on. Each deletion makes two versions.
            let earlier_deletions = u32::try_from(positions.start / 2).ok()?;
            let sub = self.id.sub.checked_add(earlier_deletions)?;
            return (self.id.main > target).then(|| Revision::new(self.id.main, sub));
        };

        // A hot key has thousands of versions here, so this loop reads nothing but their distances.
        let (versions, _) = row.as_chunks::<VERSION_BYTES>();
        let target_distance = self.id.main - target;
        let mut first_distance = -1;
        let mut first_position = None;
        for (version, position) in versions.get(positions.clone())?.iter().zip(positions) {
            let distance = (u64::from_be_bytes(*version) >> 32) as i64;
            if first_distance < distance && distance < target_distance {
                first_distance = distance;
                first_position = Some(position);
            }
        }

        let sub_offset = self.count * VERSION_BYTES + first_position? * SUB_BYTES;
        let mut subs = row.get(sub_offset..).unwrap_or_default();
        let sub = subs.try_get_u32().unwrap_or(0);
        Some(Revision::new(self.id.main - first_distance, sub))
    }
}

fn corrupt(row_key: &[u8]) -> StorageError {
    StorageError::corrupt(Column::Meta, row_key, "the row is missing or malformed")
}

/// The segments that contain uncompacted versions. A merged segment that is partly compacted is
/// replaced by its parts.
pub(super) fn uncompacted(segments: &[HistorySegment], compacted: i64) -> Vec<&HistorySegment> {
    let mut found = Vec::new();
    for segment in segments.iter().filter(|it| it.last_revision > compacted) {
        match segment.parts.is_empty() || segment.first_revision > compacted {
            true => found.push(segment),
            false => found.extend(uncompacted(&segment.parts, compacted)),
        }
    }
    found
}

/// An iterator that can reach the pages of all segments.
pub(super) fn pages(columns: Columns<'_>) -> Rows<'_> {
    columns.rows(Column::Meta, Bounds::until(VERSIONS))
}

/// For each range, sums the size of the uncompacted history over all segments.
pub(super) fn measure(
    columns: Columns<'_>,
    segments: &[HistorySegment],
    ranges: &DisjointRanges<'_>,
    compacted: i64,
) -> Result<Vec<Size>, StorageError> {
    let mut sizes = vec![Size::ZERO; ranges.iter().len()];
    let mut rows = pages(columns);
    for segment in uncompacted(segments, compacted) {
        let mut versions = None;
        if segment.first_revision <= compacted {
            let row = columns.get(Column::Meta, &segment.versions_key())?;
            versions = Some(row.ok_or_else(|| corrupt(&segment.versions_key()))?);
        }
        let mut cursor = PageCursor::default();
        for (size, (start, end)) in sizes.iter_mut().zip(ranges.iter()) {
            let below = cursor.size_below(start, segment, &mut rows)?;
            let until = match end {
                Some(end) => cursor.size_below(end, segment, &mut rows)?,
                None => segment.total(),
            };
            *size += match &versions {
                None => until - below,
                Some(row) => segment
                    .sum_versions(row, below.keys..until.keys, compacted)
                    .ok_or_else(|| corrupt(&segment.versions_key()))?,
            };
        }
    }
    Ok(sizes)
}

/// Whether any stored segment ends after `revision`.
pub(super) fn any_after(columns: Columns<'_>, revision: i64) -> Result<bool, StorageError> {
    let mut rows = pages(columns);
    rows.seek(&[PAGES, &keys::log(revision + 1, 0)].concat());
    Ok(rows.row()?.is_some())
}

/// Deletes the segments whose last revision is within `revisions`.
pub(in crate::state::mvcc) fn delete(batch: &mut Batch, revisions: Range<i64>) {
    for prefix in [MERGED_PAGES, PAGES, VERSIONS] {
        let key = |main| [prefix, &keys::log(main, 0)].concat();
        batch.delete_range(Column::Meta, &key(revisions.start), &key(revisions.end));
    }
}

/// Moves forward through the keys of one segment.
#[derive(Default)]
pub(super) struct PageCursor {
    pub(super) key: Vec<u8>,
    pub(super) size: Size,
    /// The size of all keys before `key`.
    below: Size,
    /// The page's entries after `key`.
    rest: Bytes,
    page_bytes: usize,
    last_key_of_page: Vec<u8>,
}

impl PageCursor {
    /// Whether the cursor holds much more than a usual page.
    pub(super) fn has_long_keys(&self) -> bool {
        self.page_bytes + self.last_key_of_page.len() > MAX_USUAL_PAGE_BYTES
    }

    /// The positions of a key's versions among all of the segment's, if it has any. The key must not
    /// decrease from one call to the next.
    pub(super) fn find(
        &mut self,
        key: &[u8],
        segment: &HistorySegment,
        rows: &mut Rows<'_>,
    ) -> Result<Option<Range<usize>>, StorageError> {
        let is_found =
            key >= &segment.lowest_key[..] && self.move_to(key, segment, rows)? && self.key == key;
        if !is_found {
            return Ok(None);
        }

        let first = self.below.keys as usize;
        let end = first.saturating_add(self.size.keys as usize);
        if end > segment.versions as usize {
            return Err(corrupt(&segment.page_key(&self.last_key_of_page)));
        }
        Ok(Some(first..end))
    }

    /// The size of all keys below `bound`. The bound must not decrease from one call to the next.
    fn size_below(
        &mut self,
        bound: &[u8],
        segment: &HistorySegment,
        rows: &mut Rows<'_>,
    ) -> Result<Size, StorageError> {
        if bound <= &segment.lowest_key[..] {
            return Ok(Size::ZERO);
        }
        if !self.move_to(bound, segment, rows)? {
            return Ok(segment.total());
        }
        Ok(self.below)
    }

    /// Moves on to the first key `>= key`. Returns false if there is none.
    fn move_to(
        &mut self,
        key: &[u8],
        segment: &HistorySegment,
        rows: &mut Rows<'_>,
    ) -> Result<bool, StorageError> {
        if cut(key) > &segment.highest_key[..] {
            return Ok(false);
        }
        if key > &self.last_key_of_page[..] && !self.load_page(key, segment, rows)? {
            return Ok(false);
        }
        while &self.key[..] < key {
            if !self.step(segment, rows)? {
                return Err(corrupt(&segment.page_key(key)));
            }
        }
        Ok(true)
    }

    /// Moves to the next key. Returns false if there is none.
    pub(super) fn step(
        &mut self,
        segment: &HistorySegment,
        rows: &mut Rows<'_>,
    ) -> Result<bool, StorageError> {
        if self.rest.is_empty() && !self.load_page(&keys::successor(&self.key), segment, rows)? {
            return Ok(false);
        }
        let entry = self.read_entry();
        entry.ok_or_else(|| corrupt(&segment.page_key(&self.last_key_of_page)))?;
        Ok(true)
    }

    /// Moves to the start of the first page with a key `>= key`. Returns false if there is none.
    fn load_page(
        &mut self,
        key: &[u8],
        segment: &HistorySegment,
        rows: &mut Rows<'_>,
    ) -> Result<bool, StorageError> {
        let target = segment.page_key(key);
        let prefix = &target[..target.len() - key.len()];
        rows.seek(&target);
        let Some((row_key, mut page)) = rows.row()?.filter(|row| row.0.starts_with(prefix)) else {
            return Ok(false);
        };
        *self = PageCursor {
            below: take_size(&mut page).ok_or_else(|| corrupt(row_key))?,
            rest: Bytes::copy_from_slice(page),
            page_bytes: page.len(),
            last_key_of_page: row_key[prefix.len()..].to_vec(),
            ..PageCursor::default()
        };
        Ok(true)
    }

    fn read_entry(&mut self) -> Option<()> {
        let mut rest = &self.rest[..];
        self.key.truncate(decode_varint(&mut rest).ok()? as usize);
        let suffix_len = decode_varint(&mut rest).ok()? as usize;
        self.key.extend_from_slice(rest.split_off(..suffix_len)?);
        self.below += std::mem::replace(&mut self.size, take_size(&mut rest)?);
        self.rest.advance(self.rest.len() - rest.len());
        Some(())
    }
}

pub(in crate::state::mvcc) struct SegmentBuilder {
    segment: HistorySegment,
    page: Vec<u8>,
    last_key: Vec<u8>,
}

impl SegmentBuilder {
    /// Starts a segment that covers only the revision `id.main`.
    pub(in crate::state::mvcc) fn new(id: Revision) -> SegmentBuilder {
        SegmentBuilder {
            segment: HistorySegment {
                first_revision: id.main,
                last_revision: id.main,
                sub: id.sub,
                ..HistorySegment::default()
            },
            page: Vec::new(),
            last_key: Vec::new(),
        }
    }

    /// Starts the segment that replaces `parts`. An interrupted merge may have left pages with the
    /// same id, so their deletion is added to `rows`.
    pub(super) fn merging(parts: &[HistorySegment], rows: &mut Batch) -> SegmentBuilder {
        let id = parts.iter().map(HistorySegment::id).max();
        let mut builder = SegmentBuilder::new(id.expect("a merge has parts"));
        let segment = &mut builder.segment;
        let first_revisions = parts.iter().map(|part| part.first_revision);
        segment.first_revision = first_revisions.fold(i64::MAX, i64::min);
        segment.parts = parts.to_vec();
        let prefix = segment.page_key(b"");
        let end = keys::prefix_end(&prefix).expect("the prefix begins with text");
        rows.delete_range(Column::Meta, &prefix, &end);
        builder
    }

    pub(super) fn parts(&self) -> &[HistorySegment] {
        self.segment.parts()
    }

    /// Makes a segment and its rows from versions in key order.
    pub(super) fn build(id: Revision, versions: &[OldVersion<'_>]) -> (HistorySegment, Batch) {
        let (mut builder, mut rows) = (SegmentBuilder::new(id), Batch::new());
        for of_key in versions.chunk_by(|a, b| a.key == b.key) {
            let sizes = of_key.iter().map(|it| Size::one(it.bytes as usize));
            builder.add(of_key[0].key, sizes.sum(), &mut rows);
        }
        let mut segment = builder.finish(&mut rows);
        let mut row = Vec::with_capacity(versions.len() * (VERSION_BYTES + SUB_BYTES));
        for version in versions {
            // The distance from the segment's last revision fits in a u32. Each revision in between
            // has either added a version to this segment or created a key, and there are far fewer
            // than 2^32 of those.
            row.put_u32(u32::try_from(id.main - version.at.main).expect("fewer than 2^32 keys"));
            row.put_u32(version.bytes);
            segment.first_revision = segment.first_revision.min(version.at.main);
        }
        for version in versions {
            row.put_u32(version.at.sub);
        }
        rows.put_shared(Column::Meta, &segment.versions_key(), row.into());
        (segment, rows)
    }

    /// Adds a key. Keys must ascend strictly. Each full page is written to the batch `rows`.
    pub(in crate::state::mvcc) fn add(&mut self, key: &[u8], size: Size, rows: &mut Batch) {
        if self.page.is_empty() {
            self.segment.lowest_key = Bytes::copy_from_slice(cut(key));
            put_size(&mut self.page, Size::ZERO);
        } else if self.page.len() >= PAGE_BYTES {
            self.write_page(rows);
            self.page.clear();
            self.last_key.clear();
            put_size(&mut self.page, self.segment.total());
        }
        let pairs = key.iter().zip(&self.last_key);
        let shared = pairs.take_while(|(a, b)| a == b).count();
        encode_varint(shared as u64, &mut self.page);
        encode_varint((key.len() - shared) as u64, &mut self.page);
        self.page.put_slice(&key[shared..]);
        put_size(&mut self.page, size);
        key.clone_into(&mut self.last_key);
        self.segment.versions += size.keys;
        self.segment.bytes += size.bytes;
    }

    /// Writes the last page and returns the segment. At least one key must have been added.
    pub(in crate::state::mvcc) fn finish(mut self, rows: &mut Batch) -> HistorySegment {
        self.write_page(rows);
        self.segment.highest_key = Bytes::copy_from_slice(cut(&self.last_key));
        self.segment
    }

    fn write_page(&self, rows: &mut Batch) {
        let row_key = self.segment.page_key(&self.last_key);
        rows.put(Column::Meta, &row_key, &self.page);
    }
}

fn cut(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_BOUND_BYTES)]
}

fn put_size(page: &mut Vec<u8>, size: Size) {
    encode_varint(size.keys as u64, page);
    encode_varint(size.bytes as u64, page);
}

fn take_size(page: &mut &[u8]) -> Option<Size> {
    Some(Size {
        keys: decode_varint(page).ok()? as i64,
        bytes: decode_varint(page).ok()? as i64,
    })
}
