//! A [`Source`] that reads keys at the current revision from the column `Current`.

use super::source::{LiveKey, Source};
use super::values::Values;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::counts::{Counts, WholeBlocks};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::rows::record::current_row;
use crate::state::storage::{Column, Columns, Rows, StorageError, keys};

pub(crate) struct CurrentSource<'a> {
    rows: Rows<'a>,
    revision: i64,
    /// The `end` argument of the last seek.
    end: Option<Vec<u8>>,
    /// True if `next` has already returned the row at the iterator's position.
    is_on_row: bool,
    counts: &'a Counts,
    columns: Columns<'a>,
}

impl<'a> CurrentSource<'a> {
    /// `columns` must be at `revision`. `counts` may be slightly older, because a commit writes to
    /// RocksDB before it publishes the new counts.
    pub(crate) fn new(
        columns: Columns<'a>,
        revision: i64,
        range: &KeyRange<'_>,
        counts: &'a Counts,
    ) -> CurrentSource<'a> {
        CurrentSource {
            rows: columns.rows(Column::Current, range.bounds()),
            revision,
            end: None,
            is_on_row: false,
            counts,
            columns,
        }
    }

    /// Moves to the first key `>= start`.
    pub(crate) fn start(&mut self, start: &[u8], end: Option<&[u8]>) {
        debug_assert_ne!(start, keys::REVISION, "no range begins with the empty key");
        self.rows.seek(start);
        self.end = end.map(<[u8]>::to_vec);
        self.is_on_row = false;
    }

    /// Moves on to the first key `>= key`.
    pub(crate) fn skip_to(&mut self, key: &[u8]) {
        self.rows.seek(key);
    }

    /// The key at the iterator's position, or `None` past the end.
    pub(crate) fn peek(&self) -> Result<Option<LiveKey<'_>>, StorageError> {
        match self.rows.row()? {
            Some((key, value)) if self.end.as_deref().is_none_or(|end| key < end) => {
                let (sub, stored) = current_row::parse(key, value)?;
                Ok(Some(LiveKey { key, sub, stored }))
            }
            _ => Ok(None),
        }
    }

    /// Moves to the next key. Must not be called past the end.
    pub(crate) fn step(&mut self) {
        self.rows.step();
    }
}

impl<'a> Source<'a> for CurrentSource<'a> {
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError> {
        self.start(start, end);
        Ok(())
    }

    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError> {
        if self.is_on_row {
            self.step();
        }
        // Setting this flag is safe even past the end, because callers stop at the first `None`.
        self.is_on_row = true;
        Ok(self.peek()?)
    }

    fn values(&self) -> Values<'a> {
        Values::of(self.columns)
    }

    fn counts(&self) -> &'a Counts {
        self.counts
    }

    fn whole_blocks(&mut self, range: &KeyRange<'_>) -> Result<Option<WholeBlocks>, ReadError> {
        let whole = self.counts.whole_blocks(range);
        if whole.is_none() || self.counts.revision() == self.revision {
            return Ok(whole);
        }
        let counts = self.counts.as_of(self.revision, self.columns, u64::MAX)?;
        Ok(counts.and_then(|counts| counts.whole_blocks(range)))
    }
}
