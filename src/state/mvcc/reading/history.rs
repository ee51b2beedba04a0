//! A [`Source`] that reads keys at an old revision.
//!
//! A key that was live at revision R is either still in `Current` or in `Deleted`. Both columns are
//! read in key order. If a key has changed after R, a [`Walk`] finds its last change at or before R.
//!
//! The source [reads ahead](super::read_ahead), but never more keys than it has read before. So a read
//! that stops early wastes at most half of its work.

use super::read_ahead::{HistoryReadAhead, OldRecord};
use super::source::{self, LiveKey, Source};
use super::values::Values;
use super::walk::{Walk, Wanted};
use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::counts::{Counts, WholeBlocks};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::storage::{Bounds, Column, Rows, Snapshot, StorageError, keys};

/// If counting a range reads more keys than this, the count is cached for the list's next page. A
/// count that uses the count index reads only two blocks of about 64 keys, so it stays below this
/// threshold.
const EXPENSIVE_COUNT_KEYS: usize = if cfg!(test) { 4 } else { 512 };

/// Reading a row of the log costs as much as counting about this many keys.
const KEYS_PER_LOG_ROW: u64 = if cfg!(test) { 1 } else { 4 };

/// Reads the state after a change from a RocksDB snapshot. The change must not be below the
/// snapshot's compacted revision.
pub(super) struct HistorySource<'a> {
    ahead: HistoryReadAhead<'a>,
    snapshot: &'a Snapshot,
    shared: &'a Shared,
    live: Rows<'a>,
    /// Ends at `end`, or else at the end of `range`.
    deleted: Rows<'a>,
    range: KeyRange<'a>,
    /// The `end` argument of the last seek.
    end: Option<Vec<u8>>,
    counts: &'a Counts,
    /// Keys looked at so far, live or not.
    keys_read: usize,
    /// See [`Source::limit_read_ahead`].
    max_keys_ahead: usize,
}

impl<'a> HistorySource<'a> {
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        shared: &'a Shared,
        target: Revision,
        range: &KeyRange<'a>,
        committed: &'a Committed,
    ) -> HistorySource<'a> {
        let walk = Walk::new(snapshot, shared, &committed.history, target, *range);
        HistorySource {
            ahead: HistoryReadAhead::new(walk, snapshot.columns()),
            snapshot,
            shared,
            live: snapshot.rows(Column::Current, range.bounds()),
            deleted: snapshot.rows(Column::Deleted, range.deleted_bounds()),
            range: *range,
            end: None,
            counts: &committed.counts,
            keys_read: 0,
            max_keys_ahead: usize::MAX,
        }
    }

    /// The indexes know only whole revisions. So this counts either the range's keys, or the previous
    /// revision plus the creations and deletions up to the target, whichever has fewer rows.
    fn count_within_revision(&mut self, range: &KeyRange<'_>) -> Result<i64, ReadError> {
        let target = self.ahead.walk.target();
        self.seek(range.start, None)?;
        self.limit_read_ahead(target.sub as usize + 1);
        let mut live_keys = 0;
        for _ in 0..=target.sub {
            match self.advance(Wanted::Existence)? {
                Some(found) => live_keys += i64::from(found.is_some()),
                None => return Ok(live_keys),
            }
        }
        self.ahead
            .walk
            .set_target(Revision::end_of(target.main - 1));
        let counted = self.count(range);
        self.ahead.walk.set_target(target);
        let mut count = counted?;
        let end = keys::log(target.main, target.sub + 1);
        let mut rows = self.snapshot.rows(Column::Log, Bounds::until(end));
        rows.seek(&keys::log(target.main, 0));
        while let Some((row_key, row)) = rows.row()? {
            let row = LogRow::parse(Revision::from_log_key(row_key)?, row)?;
            if range.contains(row.fields.key) {
                count += i64::from(row.is_create) - i64::from(row.is_tombstone);
            }
            rows.step();
        }
        Ok(count)
    }

    /// Consumes the next live or deleted key. Returns what [`HistoryReadAhead::take`] returns.
    fn advance(&mut self, wanted: Wanted) -> Result<Option<Option<OldRecord>>, ReadError> {
        if self.ahead.is_empty() {
            self.ahead.clear();
            let max_keys = self.keys_read.min(self.max_keys_ahead).max(1);
            while self.ahead.has_room(max_keys) && self.add_next_key(wanted)? {}
            self.ahead.read_log(wanted)?;
        }

        let found = self.ahead.take(wanted)?;
        self.keys_read += usize::from(found.is_some());
        Ok(found)
    }

    /// Consumes a row of `Current` or `Deleted`, and adds its key to `ahead`. Returns false at the end.
    fn add_next_key(&mut self, wanted: Wanted) -> Result<bool, StorageError> {
        let is_before_end = |key: &[u8]| self.end.as_deref().is_none_or(|end| key < end);
        let live = self.live.row()?.filter(|(key, _)| is_before_end(key));
        let deleted = match self.deleted.row()? {
            Some((key, at)) => Some((keys::parse_deleted_by_key(key)?, at)),
            None => None,
        };
        match (live, deleted) {
            (None, None) => return Ok(false),
            (Some((live, _)), Some((deleted, _))) if live == deleted => {
                // This row belongs to a large deletion that is not committed, so the key is still
                // live.
                self.deleted.step();
            }
            (Some((key, value)), deleted) if deleted.is_none_or(|(deleted, _)| key < deleted) => {
                let last = current_row::parse_fields(key, value)?;
                let step = self.ahead.walk.step_from_put(last, wanted);
                self.ahead.add(key, step, last.stored.len());
                self.live.step();
            }
            (_, Some((key, at))) => {
                let at = Revision::of_deletion(key, at)?;
                let step = self.ahead.walk.step_from_deletion(at);
                self.ahead.add(key, step, 0);
                self.deleted.step();
            }
            (Some(_), None) => unreachable!("a live key without a deletion comes first"),
        }
        Ok(true)
    }
}

impl<'a> Source<'a> for HistorySource<'a> {
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError> {
        // `Deleted` knows no gaps. Only the iterator's own bound keeps a seek from walking over all
        // tombstones after `end`.
        if end != self.end.as_deref() {
            let bounds = match end {
                Some(end) => Bounds::until(keys::deleted_by_key(end)),
                None => self.range.deleted_bounds(),
            };
            self.deleted = self.snapshot.rows(Column::Deleted, bounds);
        }

        self.live.seek(start);
        self.deleted.seek(&keys::deleted_by_key(start));
        self.end = end.map(<[u8]>::to_vec);
        self.ahead.clear();
        self.max_keys_ahead = usize::MAX;
        Ok(())
    }

    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError> {
        while let Some(found) = self.advance(Wanted::Record)? {
            if let Some(found) = found {
                let sub = found.sub;
                let stored = self.ahead.stored(found);
                let key = record::key_of(stored).expect("the record was parsed");
                return Ok(Some(LiveKey { key, sub, stored }));
            }
        }
        Ok(None)
    }

    fn skip(&mut self) -> Result<bool, ReadError> {
        while let Some(found) = self.advance(Wanted::Existence)? {
            if found.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn limit_read_ahead(&mut self, keys: usize) {
        self.max_keys_ahead = keys;
    }

    fn values(&self) -> Values<'a> {
        Values::of(self.snapshot.columns())
    }

    fn counts(&self) -> &'a Counts {
        self.counts
    }

    fn count(&mut self, range: &KeyRange<'_>) -> Result<i64, ReadError> {
        if !self.ahead.walk.target().is_end() {
            return self.count_within_revision(range);
        }
        let counted = &self.shared.counted_ranges;
        let larger = counted.containing(self.ahead.walk.target().main, range);
        let read_before = self.keys_read;
        let keys = match &larger {
            Some(larger) => {
                larger.keys - source::count_rows(self, &larger.start, Some(range.start))?
            }
            None => source::count(self, range)?,
        };
        if larger.is_some() || self.keys_read - read_before > EXPENSIVE_COUNT_KEYS {
            counted.keep(self.ahead.walk.target().main, range, keys);
        }
        Ok(keys)
    }

    fn whole_blocks(&mut self, range: &KeyRange<'_>) -> Result<Option<WholeBlocks>, ReadError> {
        let compacted_revision = || self.shared.load().compacted_revision;
        let past = &self.shared.past_counts;
        let target = self.ahead.walk.target().main;
        let nearest = past.nearest(target, self.counts, compacted_revision());
        let Some(whole) = nearest.whole_blocks(range) else {
            return Ok(None);
        };

        // Beyond this many changes, it is cheaper to count the keys than to adjust the counts.
        let max_changes = whole.size.keys.unsigned_abs() / KEYS_PER_LOG_ROW;
        let distance = nearest.revision().abs_diff(target);
        if distance > max_changes {
            return Ok(None);
        }
        let counts = nearest.as_of(target, self.snapshot.columns(), max_changes)?;

        // A compaction during the read may have dropped some of a revision's log rows. `as_of`
        // detects only revisions that are missing entirely.
        let is_reliable = compacted_revision() <= nearest.revision().min(target);
        let Some(counts) = counts.filter(|_| is_reliable) else {
            return Ok(None);
        };
        let whole = counts.whole_blocks(range);
        if distance > 0 {
            past.keep(counts);
        }
        Ok(whole)
    }
}
