//! Finds a key's first change after a revision, for a read at that revision.
//!
//! The history index has an entry for each overwrite and deletion, so it is also an index of the
//! changes by key. A search asks the segments after the revision, oldest first, and then the tail. It
//! skips the parts of a merged segment that lacks the key. So its cost follows the number of levels,
//! and not the number of the key's changes.
//!
//! **The index only suggests a change, and the log confirms it.** A search may therefore miss the first
//! change, and return a later one or none. It misses creations, the changes that are not published yet,
//! and segments that a compaction has just deleted. Its caller then walks further.

use foldhash::HashMap;

use super::HistorySizes;
use super::segment::{self, HistorySegment, PageCursor, SegmentVersions};
use super::tail::OldVersion;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::storage::{Column, Columns, Rows, StorageError, Value};

/// Releases up to 0.6.0 stored no sub-revisions, so the search tries this many changes of a revision.
/// That is etcd's default limit on the operations of a transaction.
const MAX_TRIED_CHANGES: u32 = 128;

/// The limit on the memory of one read's cursors. That is enough for thousands of segments.
const MAX_CURSORS_BYTES: usize = if cfg!(test) { 100 } else { 4 << 20 };

/// One read keeps the versions of this many segments, which take about 3 MB.
const MAX_KEPT_VERSIONS: usize = if cfg!(test) { 2 } else { 16 };

/// A change, and its row of `Log`.
pub(crate) type LoggedChange<'a> = (Revision, Value<'a>);

/// The searches of one read. They are cheapest if their keys ascend.
pub(crate) struct ChangeSearch<'a> {
    history: &'a HistorySizes,
    columns: Columns<'a>,
    target: Revision,
    range: KeyRange<'a>,

    pages: Rows<'a>,
    /// For each segment's id and level. No cursor has been asked for a key above `last_key`.
    cursors: HashMap<(Revision, u8), PageCursor>,
    last_key: Vec<u8>,
    /// For each segment's id.
    versions: HashMap<Revision, SegmentVersions<'a>>,

    /// The versions of the tail that no search has passed yet.
    tail: Box<dyn Iterator<Item = OldVersion<'a>> + 'a>,
    /// For each key of the range, the first change after the target that the searches have passed.
    first_in_tail: HashMap<&'a [u8], Revision>,
}

impl<'a> ChangeSearch<'a> {
    pub(crate) fn new(
        history: &'a HistorySizes,
        columns: Columns<'a>,
        target: Revision,
        range: KeyRange<'a>,
    ) -> ChangeSearch<'a> {
        ChangeSearch {
            history,
            columns,
            target,
            range,
            pages: segment::pages(columns),
            cursors: HashMap::default(),
            last_key: Vec::new(),
            versions: HashMap::default(),
            tail: Box::new(history.tail.versions_from(target.main)),
            first_in_tail: HashMap::default(),
        }
    }

    /// Returns a change of `key` after the target, usually the first one. The key must be in the range.
    pub(crate) fn first_change(
        &mut self,
        key: &[u8],
    ) -> Result<Option<LoggedChange<'a>>, StorageError> {
        let cursors_bytes = self.cursors.len() * PageCursor::usual_bytes(key);
        if key < &self.last_key[..] || cursors_bytes > MAX_CURSORS_BYTES {
            self.cursors.clear();
        }
        key.clone_into(&mut self.last_key);

        if let Some(change) = self.search_segments(&self.history.segments, key)? {
            return Ok(Some(change));
        }
        match self.search_tail(key) {
            Some(suggested) => self.confirm(key, suggested),
            None => Ok(None),
        }
    }

    fn search_segments(
        &mut self,
        segments: &[HistorySegment],
        key: &[u8],
    ) -> Result<Option<LoggedChange<'a>>, StorageError> {
        for segment in segments {
            if segment.last_revision < self.target.main {
                continue;
            }
            if let Some(change) = self.search_segment(segment, key)? {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }

    fn search_segment(
        &mut self,
        segment: &HistorySegment,
        key: &[u8],
    ) -> Result<Option<LoggedChange<'a>>, StorageError> {
        let id = segment.id();
        let cursor = self.cursors.entry((id, segment.level())).or_default();
        let Some(positions) = cursor.find(key, segment, &mut self.pages)? else {
            return Ok(None);
        };
        if segment.level() > 0 {
            return self.search_segments(segment.parts(), key);
        }

        if !self.versions.contains_key(&id) {
            if self.versions.len() == MAX_KEPT_VERSIONS {
                self.versions.clear();
            }
            let versions = SegmentVersions::read(self.columns, segment)?;
            self.versions.insert(id, versions);
        }
        match self.versions[&id].first_after(self.target, positions) {
            Some(suggested) => self.confirm(key, suggested),
            None => Ok(None),
        }
    }

    /// Continues one scan for all keys of the read.
    fn search_tail(&mut self, key: &[u8]) -> Option<Revision> {
        if let Some(first) = self.first_in_tail.get(key) {
            return Some(*first);
        }

        for version in &mut self.tail {
            if version.at <= self.target || !self.range.contains(version.key) {
                continue;
            }
            self.first_in_tail.entry(version.key).or_insert(version.at);
            if version.key == key {
                return Some(version.at);
            }
        }
        None
    }

    /// Reads the key's change at `suggested`, or shortly after it in the same revision.
    fn confirm(
        &self,
        key: &[u8],
        suggested: Revision,
    ) -> Result<Option<LoggedChange<'a>>, StorageError> {
        for sub in suggested.sub..suggested.sub.saturating_add(MAX_TRIED_CHANGES) {
            let at = Revision::new(suggested.main, sub);
            let Some(row) = self.columns.get(Column::Log, &at.to_bytes())? else {
                break;
            };
            if LogRow::parse(at, &row)?.fields.key == key {
                return Ok(Some((at, row)));
            }
        }
        Ok(None)
    }
}
