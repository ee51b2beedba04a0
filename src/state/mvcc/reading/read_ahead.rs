//! Finds the old states of a few hundred keys together, so that their log rows are read in order.
//!
//! Keys that are listed together have often changed together, and an iterator's step costs about a
//! tenth of a look-up. The first steps of the keys' [walks](super::walk) are therefore taken in two
//! passes over the log:
//!
//! 1. the rows of the keys' last changes, which answer for each key that has changed only once;
//! 2. for the other keys, the rows that the history index suggests.
//!
//! The first pass is left out if most of the previous changed keys had changed several times. A pass
//! ignores a row that is missing. Any walk that the passes have not ended is finished when its key is
//! taken, and that fails if a row that it needs is missing.

use std::collections::VecDeque;
use std::ops::Range;

use super::walk::{Position, Step, Walk, Wanted};
use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::history_sizes::search::Sweeps;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::storage::{Bounds, Column, Columns, Rows, StorageError, keys};

/// More keys would save few seeks, and would not stay in the processor's cache.
const MAX_KEYS: usize = if cfg!(test) { 16 } else { 512 };

/// No further key is added once the keys and their current records have this size.
const MAX_ADDED_BYTES: usize = if cfg!(test) { 1000 } else { 256 << 10 };

/// Old records may be larger than the current ones. Beyond this size, a pass only notes their rows.
const MAX_RECORD_BYTES: usize = 4 * MAX_ADDED_BYTES;

/// Stepping over this many rows costs about as much as a look-up.
const NEAR_ROWS: u64 = if cfg!(test) { 2 } else { 8 };

/// Opening an iterator costs about as much as this many look-ups.
const MIN_ITERATED_ROWS: usize = if cfg!(test) { 2 } else { 6 };

/// A key that was live at the target.
pub(super) struct OldRecord {
    pub(super) sub: u32,
    /// For [`HistoryReadAhead::stored`].
    place: Range<usize>,
}

enum KeyAhead {
    /// `None` if the key did not exist at the target.
    Known(Option<OldRecord>),
    /// This log row has the key's record, for which there was no room.
    InRow(Revision),
    Changed {
        /// The key's place in [`HistoryReadAhead::keys`].
        key: Range<usize>,
        last_change: Revision,
        position: Position,
    },
}

/// The next keys of a read, in key order. Add keys to an empty one, call [`HistoryReadAhead::read_log`], and
/// then take them. All calls in between must want the same.
pub(super) struct HistoryReadAhead<'a> {
    pub(super) walk: Walk<'a>,
    columns: Columns<'a>,
    queue: VecDeque<KeyAhead>,
    keys: Vec<u8>,
    records: Vec<u8>,
    /// The length of `records` after the passes. Later records replace each other.
    passed_bytes: usize,
    added_bytes: usize,
    searches_at_once: bool,
}

impl<'a> HistoryReadAhead<'a> {
    pub(super) fn new(walk: Walk<'a>, columns: Columns<'a>) -> HistoryReadAhead<'a> {
        HistoryReadAhead {
            walk,
            columns,
            queue: VecDeque::new(),
            keys: Vec::new(),
            records: Vec::new(),
            passed_bytes: 0,
            added_bytes: 0,
            searches_at_once: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.queue.clear();
        self.keys.clear();
        self.records.clear();
        self.added_bytes = 0;
    }

    /// Whether another key may be added, if the caller needs no more than `max_keys`.
    pub(super) fn has_room(&self, max_keys: usize) -> bool {
        self.queue.len() < max_keys.min(MAX_KEYS) && self.added_bytes < MAX_ADDED_BYTES
    }

    /// Adds a key. `step` is the step from its last change, whose record has `record_bytes`.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], step: Step<'_>, record_bytes: usize) {
        self.added_bytes += key.len() + record_bytes;
        let ahead = match step {
            Step::Live { sub, stored } => {
                let place = append(&mut self.records, stored);
                KeyAhead::Known(Some(OldRecord { sub, place }))
            }
            Step::Absent => KeyAhead::Known(None),
            Step::Earlier(last_change) => KeyAhead::Changed {
                key: append(&mut self.keys, key),
                last_change,
                position: Position::at(last_change),
            },
        };
        self.queue.push_back(ahead);
    }

    /// Makes the passes for the keys that were added.
    pub(super) fn read_log(&mut self, wanted: Wanted) -> Result<(), StorageError> {
        if !self.keys.is_empty() {
            let mut rows = self.next_rows();
            let changed_keys = rows.len();
            if !self.searches_at_once {
                self.pass(&mut rows, wanted)?;
            }

            let often_changed_keys = self.search()?;
            self.searches_at_once = 2 * often_changed_keys > changed_keys;
            self.pass(&mut self.next_rows(), wanted)?;
        }
        self.passed_bytes = self.records.len();
        Ok(())
    }

    /// Takes the next key, or returns `None` if none is left. The inner `None` is a key that did not
    /// exist at the target.
    #[inline]
    pub(super) fn take(&mut self, wanted: Wanted) -> Result<Option<Option<OldRecord>>, ReadError> {
        let (key, position) = match self.queue.pop_front() {
            None => return Ok(None),
            Some(KeyAhead::Known(record)) => return Ok(Some(record)),
            // This walk ends at its first row, so it needs no key.
            Some(KeyAhead::InRow(at)) => (0..0, Position::at(at)),
            Some(KeyAhead::Changed { key, position, .. }) => (key, position),
        };

        self.records.truncate(self.passed_bytes);
        let key = &self.keys[key];
        let sub = self.walk.finish(key, position, wanted, &mut self.records)?;
        let place = self.passed_bytes..self.records.len();
        Ok(Some(sub.map(|sub| OldRecord { sub, place })))
    }

    /// The record or stub of the key that was last taken.
    pub(super) fn stored(&self, record: OldRecord) -> &[u8] {
        &self.records[record.place]
    }

    /// For each unfinished walk, the row to try next and the key's index in the queue.
    fn next_rows(&self) -> Vec<(Revision, usize)> {
        let mut rows = Vec::new();
        for (index, ahead) in self.queue.iter().enumerate() {
            if let KeyAhead::Changed { position, .. } = ahead {
                rows.push((position.suggested.unwrap_or(position.next), index));
            }
        }
        rows
    }

    /// Gets a suggestion for each unfinished walk. Returns how many keys have changed several times.
    fn search(&mut self) -> Result<usize, StorageError> {
        let mut often_changed_keys = 0;
        for ahead in &mut self.queue {
            let KeyAhead::Changed {
                key,
                last_change,
                position,
            } = ahead
            else {
                continue;
            };

            let key = &self.keys[key.clone()];
            let first = self.walk.search(key, *last_change, Sweeps::Guess)?;
            if first.at < *last_change {
                often_changed_keys += 1;
            }
            if first.at < position.next {
                position.suggested = Some(first.at);
                position.has_guessed = first.is_guess;
            }
        }
        Ok(often_changed_keys)
    }

    /// Reads `rows` in the order of the log: those that are close together with an iterator, and the
    /// others by look-ups.
    fn pass(&mut self, rows: &mut [(Revision, usize)], wanted: Wanted) -> Result<(), StorageError> {
        rows.sort_unstable();
        let columns = self.columns;
        for near_rows in rows.chunk_by(|one, next| may_be_near(one.0, next.0)) {
            if near_rows.len() < MIN_ITERATED_ROWS {
                for &(at, index) in near_rows {
                    if let Some(row) = columns.get(Column::Log, &at.to_bytes())? {
                        self.step(index, at, &row, wanted)?;
                    }
                }
                continue;
            }

            let first = near_rows[0].0;
            let last = near_rows[near_rows.len() - 1].0;
            let bounds = Bounds::until(keys::successor(&last.to_bytes()));
            let mut log = columns.rows(Column::Log, bounds);
            log.seek(&first.to_bytes());
            for &(at, index) in near_rows {
                let row_key = at.to_bytes();
                move_on_to(&mut log, &row_key)?;
                if let Some((found_key, row)) = log.row()?
                    && found_key == row_key
                {
                    self.step(index, at, row, wanted)?;
                }
            }
        }
        Ok(())
    }

    /// Continues the walk of the key at `index` with the row of `at`.
    fn step(
        &mut self,
        index: usize,
        at: Revision,
        row: &[u8],
        wanted: Wanted,
    ) -> Result<(), StorageError> {
        let ahead = &mut self.queue[index];
        let KeyAhead::Changed { key, position, .. } = ahead else {
            unreachable!("a pass has one row for each unfinished walk");
        };
        let row = LogRow::parse(at, row)?;
        if position.suggested.is_some() && row.fields.key != &self.keys[key.clone()] {
            position.suggested = Some(Revision::new(at.main, at.sub + 1));
            return Ok(());
        }

        match self.walk.step(at, &row, wanted)? {
            Step::Earlier(next) => *position = Position::at(next),
            Step::Absent => *ahead = KeyAhead::Known(None),
            Step::Live { .. } if self.records.len() >= MAX_RECORD_BYTES => {
                *ahead = KeyAhead::InRow(at);
            }
            Step::Live { sub, stored } => {
                let place = append(&mut self.records, stored);
                *ahead = KeyAhead::Known(Some(OldRecord { sub, place }));
            }
        }
        Ok(())
    }
}

/// Returns the place of `bytes` in `buffer`.
#[inline]
fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    let start = buffer.len();
    buffer.extend_from_slice(bytes);
    start..buffer.len()
}

/// This assumes that the revisions before `later` have no further changes. After a large command has
/// failed, an iterator also steps over its erased rows, until they are flushed.
fn may_be_near(earlier: Revision, later: Revision) -> bool {
    let rows = if earlier.main == later.main {
        u64::from(later.sub - earlier.sub)
    } else {
        later.main.abs_diff(earlier.main) + u64::from(later.sub)
    };
    rows <= NEAR_ROWS
}

/// Moves forward to the first row whose key is `>= row_key`. It seeks if that row is not near.
fn move_on_to(log: &mut Rows<'_>, row_key: &[u8]) -> Result<(), StorageError> {
    for _ in 0..=NEAR_ROWS {
        if log.row()?.is_none_or(|(found_key, _)| found_key >= row_key) {
            return Ok(());
        }
        log.step();
    }
    log.seek(row_key);
    Ok(())
}
