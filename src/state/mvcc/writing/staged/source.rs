//! Merges the committed keys with the staged changes, for ranges that a command reads.

use std::collections::btree_map;
use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;

use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::counts::{Counts, WholeBlocks};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::reading::current::CurrentSource;
use crate::state::mvcc::reading::source::{LiveKey, Source};
use crate::state::mvcc::reading::values::Values;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::shared::Committed;
use crate::state::mvcc::writing::key_state::KeyState;
use crate::state::mvcc::writing::pending::Pending;
use crate::state::storage::StorageError;

pub(super) struct StagedSource<'a> {
    pending: &'a Pending,
    stored: CurrentSource<'a>,
    values: Values<'a>,
    staged: Peekable<btree_map::Range<'a, Bytes, KeyState>>,
    /// The end of the source's range.
    upper_bound: Option<Vec<u8>>,
    /// These two flags say which iterators point to the key last returned. The next call advances
    /// those iterators. If both point to that key, the staged state takes precedence.
    is_on_stored: bool,
    is_on_staged: bool,
    /// How many more live or deleted keys may be read. At 0, the source acts as if it had ended.
    pub(super) keys_left: usize,
}

impl<'a> StagedSource<'a> {
    pub(super) fn new(
        committed: &'a Committed,
        pending: &'a Pending,
        range: &KeyRange<'_>,
    ) -> Self {
        let columns = committed.generation.columns();
        StagedSource {
            pending,
            stored: CurrentSource::new(columns, committed.revision, range, &committed.counts),
            values: pending.values(&committed.generation),
            staged: btree_map::Range::default().peekable(),
            upper_bound: range.upper_bound().map(Into::into),
            is_on_stored: false,
            is_on_staged: false,
            keys_left: usize::MAX,
        }
    }

    pub(super) fn start(&mut self, start: &[u8], end: Option<&[u8]>) {
        (self.is_on_stored, self.is_on_staged) = (false, false);
        if self.keys_left == 0 {
            return;
        }
        self.stored.start(start, end);
        let end = end.or(self.upper_bound.as_deref());
        let range = (
            Bound::Included(start),
            end.map_or(Bound::Unbounded, Bound::Excluded),
        );
        self.staged = self.pending.keys().range::<[u8], _>(range).peekable();
    }

    /// Skips committed keys that a staged sweep (a very large deletion) deletes.
    fn skip_swept(&mut self) -> Result<(), StorageError> {
        while self.keys_left > 0
            && let Some(row) = self.stored.peek()?
            && let Some(end) = self.pending.swept_until(row.key)
        {
            self.keys_left -= 1;
            self.stored.skip_to(&end);
        }
        Ok(())
    }

    /// Moves to the next live key and returns it.
    pub(super) fn next_row(&mut self) -> Result<Option<LiveKey<'_>>, StorageError> {
        loop {
            if self.is_on_stored {
                self.stored.step();
            }
            if self.is_on_staged {
                self.staged.next();
            }
            self.skip_swept()?;
            if self.keys_left == 0 {
                return Ok(None);
            }
            self.keys_left -= 1;
            let stored = self.stored.peek()?.map(|row| row.key);
            let staged = self.staged.peek().copied();
            let staged = staged.filter(|(key, _)| stored.is_none_or(|stored| &key[..] <= stored));
            self.is_on_staged = staged.is_some();
            self.is_on_stored = stored.is_some_and(|it| staged.is_none_or(|(key, _)| key == it));
            let Some((key, state)) = staged else {
                return self.stored.peek();
            };
            if let Some((Revision { sub, .. }, stored)) = state.last_put() {
                return Ok(Some(LiveKey { key, sub, stored }));
            }
        }
    }
}

impl<'a> Source<'a> for StagedSource<'a> {
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError> {
        self.start(start, end);
        Ok(())
    }

    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError> {
        Ok(self.next_row()?)
    }

    fn values(&self) -> Values<'a> {
        self.values
    }

    fn counts(&self) -> &'a Counts {
        self.stored.counts()
    }

    fn whole_blocks(&mut self, range: &KeyRange<'_>) -> Result<Option<WholeBlocks>, ReadError> {
        if self.pending.has_sweeps() {
            return Ok(None);
        }
        let Some(mut whole) = self.stored.whole_blocks(range)? else {
            return Ok(None);
        };
        for (key, state) in self.pending.keys().range::<Bytes, _>(&whole.first..) {
            if !whole.contains(key) {
                break;
            }
            whole.size.keys += state.growth();
        }
        Ok(Some(whole))
    }
}
