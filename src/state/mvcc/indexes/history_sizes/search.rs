//! Suggests a key's first change after a revision, for a read at that revision.
//!
//! The history index has an entry for each overwrite and deletion, so it is also an index of the
//! changes by key. A search asks only the segments that could have an earlier change than it has found so
//! far, and skips the parts of a merged segment that lacks the key. So its cost follows the number of
//! levels, and not the number of the key's changes.
//!
//! **The caller must confirm the suggestion in the log.** The index lacks creations, the changes that are
//! not published yet, and segments that a compaction has just deleted. The sub-revision is a guess for a
//! sweep, and 0 if release 0.6.0 or an earlier one has indexed the change.

use foldhash::HashMap;

use super::HistorySizes;
use super::segment::{self, HistorySegment, PageCursor, SegmentVersions};
use super::tail::OldVersion;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::storage::{Columns, Rows, StorageError};

/// One read keeps the versions of this many segments, which take about 3 MB.
const MAX_KEPT_VERSIONS: usize = if cfg!(test) { 2 } else { 16 };

/// A change that is probably the key's.
#[derive(Clone, Copy)]
pub(crate) struct Suggestion {
    pub(crate) at: Revision,
    /// True for a deletion by a sweep. It is right only if the sweep has deleted in key order.
    pub(crate) is_guess: bool,
}

/// How a search treats the deletions by sweeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sweeps {
    Guess,
    Skip,
}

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

    /// Returns the first change of `key` after the target, or `known` if it finds no earlier one. The key
    /// must be in the range.
    pub(crate) fn first_change(
        &mut self,
        key: &[u8],
        known: Revision,
        sweeps: Sweeps,
    ) -> Result<Suggestion, StorageError> {
        if key < &self.last_key[..] {
            self.cursors.clear();
        }
        key.clone_into(&mut self.last_key);

        let known = Suggestion {
            at: known,
            is_guess: false,
        };
        let first = self.search_segments(&self.history.segments, key, known, sweeps)?;
        let at = self.search_tail(key, first.at);
        let is_guess = first.is_guess && at == first.at;
        Ok(Suggestion { at, is_guess })
    }

    /// The segments are not quite in order, because that of a sweep can precede earlier changes.
    fn search_segments(
        &mut self,
        segments: &[HistorySegment],
        key: &[u8],
        mut first: Suggestion,
        sweeps: Sweeps,
    ) -> Result<Suggestion, StorageError> {
        for segment in segments {
            if segment.last_revision > self.target.main && segment.first_revision <= first.at.main {
                first = self.search_segment(segment, key, first, sweeps)?;
            }
        }
        Ok(first)
    }

    fn search_segment(
        &mut self,
        segment: &HistorySegment,
        key: &[u8],
        known: Suggestion,
        sweeps: Sweeps,
    ) -> Result<Suggestion, StorageError> {
        let id = segment.id();
        let cursor = self.cursors.entry((id, segment.level())).or_default();
        let positions = cursor.find(key, segment, &mut self.pages)?;
        if cursor.has_long_keys() {
            // The cursors of all segments together could take much memory.
            *cursor = PageCursor::default();
        }

        let Some(positions) = positions else {
            return Ok(known);
        };
        if segment.level() > 0 {
            return self.search_segments(segment.parts(), key, known, sweeps);
        }

        if !self.versions.contains_key(&id) {
            if self.versions.len() == MAX_KEPT_VERSIONS {
                self.versions.clear();
            }
            let versions = SegmentVersions::read(self.columns, segment)?;
            self.versions.insert(id, versions);
        }
        let versions = &self.versions[&id];
        let is_guess = versions.is_of_sweep();
        if is_guess && sweeps == Sweeps::Skip {
            return Ok(known);
        }
        match versions.first_after(self.target.main, positions) {
            Some(at) if at < known.at => Ok(Suggestion { at, is_guess }),
            _ => Ok(known),
        }
    }

    /// Continues one scan for all keys of the read.
    fn search_tail(&mut self, key: &[u8], known: Revision) -> Revision {
        let oldest = self.history.tail.versions().next();
        if oldest.is_none_or(|oldest| oldest.at >= known) {
            return known;
        }
        if let Some(first) = self.first_in_tail.get(key) {
            return known.min(*first);
        }

        for version in &mut self.tail {
            if version.at <= self.target || !self.range.contains(version.key) {
                continue;
            }
            self.first_in_tail.entry(version.key).or_insert(version.at);
            if version.key == key {
                return known.min(version.at);
            }
        }
        known
    }
}
