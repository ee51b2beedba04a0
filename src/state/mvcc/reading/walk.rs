//! The walk from a key's last change back to its state at an old revision, the *target*.
//!
//! Each row of the log names the key's previous change, so a step reads one row. The walk may continue
//! at any change after the target, and a [`ChangeSearch`] suggests the first one. So a read usually takes
//! one or two steps for a key, however often the key has changed since.
//! [`read_ahead`](super::read_ahead) takes those steps for many keys together. [`Walk::finish`] takes any
//! further ones.
//!
//! If the suggested row is another key's, each further step also tries the next row of that revision. So
//! a wrong suggestion at most doubles the look-ups.
//!
//! For a deletion by a sweep, the search can only guess the row. If the guess is wrong, a second search
//! skips the sweeps. It finds the key's first other overwrite or deletion, and the walk continues there.

use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::history_sizes::HistorySizes;
use crate::state::mvcc::indexes::history_sizes::search::{ChangeSearch, Suggestion, Sweeps};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, StoredPut};
use crate::state::mvcc::shared::Shared;
use crate::state::storage::{Column, Snapshot, StorageError, Value, check_may_wait};

/// A longer walk leaves the thread that serves connections.
const MAX_STEPS_IN_PLACE: u64 = 100;

/// A change, and its row of `Log`.
type LoggedChange<'a> = (Revision, Value<'a>);

#[derive(Clone, Copy)]
pub(super) enum Wanted {
    /// The key's last put at or before the target.
    Record,
    /// Only whether the key existed at the target. The record and its sub-revision are then arbitrary.
    Existence,
}

/// What one change of a key tells about its state at the target.
pub(super) enum Step<'r> {
    /// The key had this record or stub.
    Live { sub: u32, stored: &'r [u8] },
    /// The key did not exist.
    Absent,
    /// The walk must continue at this change.
    Earlier(Revision),
}

/// Where the walk of one key continues.
#[derive(Clone, Copy)]
pub(super) struct Position {
    /// The earliest change of the key that is known, and not read yet.
    pub(super) next: Revision,
    /// A change before `next` that may be the key's.
    pub(super) suggested: Option<Revision>,
    /// Whether the search has suggested a deletion by a sweep, and no row has confirmed it.
    pub(super) has_guessed: bool,
}

impl Position {
    pub(super) fn at(next: Revision) -> Position {
        Position {
            next,
            suggested: None,
            has_guessed: false,
        }
    }
}

/// The walks of one read.
pub(super) struct Walk<'a> {
    snapshot: &'a Snapshot,
    shared: &'a Shared,
    history: &'a HistorySizes,
    /// The last change that the read sees.
    target: Revision,
    range: KeyRange<'a>,
    /// Made by the first walk that needs it.
    search: Option<ChangeSearch<'a>>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        shared: &'a Shared,
        history: &'a HistorySizes,
        target: Revision,
        range: KeyRange<'a>,
    ) -> Walk<'a> {
        Walk {
            snapshot,
            shared,
            history,
            target,
            range,
            search: None,
        }
    }

    pub(super) fn target(&self) -> Revision {
        self.target
    }

    pub(super) fn set_target(&mut self, target: Revision) {
        self.target = target;
        self.search = None;
    }

    /// If the put is before the target, the key must not have changed between the two.
    #[inline]
    pub(super) fn step_from_put<'r>(&self, put: StoredPut<'r>, wanted: Wanted) -> Step<'r> {
        let is_seen = put.at <= self.target;
        let stored: &[u8] = match wanted {
            Wanted::Record if is_seen => put.stored,
            // A key lives without a break from its creation to each of its later puts.
            Wanted::Existence
                if is_seen || Revision::end_of(put.create_revision) <= self.target =>
            {
                &[]
            }
            _ => return Step::Earlier(put.at),
        };
        let sub = put.at.sub;
        Step::Live { sub, stored }
    }

    /// Like [`Walk::step_from_put`], for a deletion.
    pub(super) fn step_from_deletion(&self, at: Revision) -> Step<'static> {
        if at <= self.target {
            Step::Absent
        } else {
            Step::Earlier(at)
        }
    }

    /// Takes the step back from the change `at`, whose row is `row`.
    pub(super) fn step<'r>(
        &self,
        at: Revision,
        row: &LogRow<'r>,
        wanted: Wanted,
    ) -> Result<Step<'r>, StorageError> {
        if at <= self.target {
            // The key was changed again later in the same revision.
            return Ok(Step::Live {
                sub: at.sub,
                stored: row.stored,
            });
        }

        let step = match row.predecessor {
            Predecessor::None => Step::Absent,
            Predecessor::Tombstone(deletion) => self.step_from_deletion(deletion),
            Predecessor::Put(earlier) => Step::Earlier(earlier),
            Predecessor::Inline { sub, stored } => {
                let fields = record::parse_in(Column::Log, &at.to_bytes(), stored)?;
                self.step_from_put(StoredPut::new(sub, stored, &fields), wanted)
            }
        };
        if let Step::Earlier(next) = step
            && next >= at
        {
            let problem = format!("the predecessor {next} is not earlier");
            return Err(StorageError::corrupt(Column::Log, &at.to_bytes(), problem));
        }
        Ok(step)
    }

    /// Suggests the key's first change after the target, or `known` if it finds no earlier one.
    pub(super) fn search(
        &mut self,
        key: &[u8],
        known: Revision,
        sweeps: Sweeps,
    ) -> Result<Suggestion, StorageError> {
        let columns = self.snapshot.columns();
        let begin = || ChangeSearch::new(self.history, columns, self.target, self.range);
        let search = self.search.get_or_insert_with(begin);
        search.first_change(key, known, sweeps)
    }

    /// Walks on until the key's state is known. If the key was live at the target, appends the wanted
    /// record or stub to `out`, and returns its sub-revision.
    pub(super) fn finish(
        &mut self,
        key: &[u8],
        mut position: Position,
        wanted: Wanted,
        out: &mut Vec<u8>,
    ) -> Result<Option<u32>, ReadError> {
        let mut after_sweeps = None;
        let mut change = self.read(position.next)?;
        let mut steps = 0;
        loop {
            let (at, value) = change;
            let next = match self.step(at, &LogRow::parse(at, &value)?, wanted)? {
                Step::Live { sub, stored } => {
                    out.extend_from_slice(stored);
                    return Ok(Some(sub));
                }
                Step::Absent => return Ok(None),
                Step::Earlier(next) => next,
            };

            steps += 1;
            if steps == MAX_STEPS_IN_PLACE {
                check_may_wait("a key's history is long")?;
            }
            if std::mem::take(&mut position.has_guessed) {
                after_sweeps = Some(self.search(key, next, Sweeps::Skip)?.at);
            }

            let mut found = self.try_suggested(key, &mut position.suggested, next)?;
            if found.is_none() {
                found = self.try_suggested(key, &mut after_sweeps, next)?;
            }
            change = match found {
                Some(found) => found,
                None => self.read(next)?,
            };
        }
    }

    /// Returns the suggested change if it is the key's, and before `next`. If it is another key's,
    /// suggests the revision's next change.
    fn try_suggested(
        &self,
        key: &[u8],
        suggested: &mut Option<Revision>,
        next: Revision,
    ) -> Result<Option<LoggedChange<'a>>, StorageError> {
        let Some(at) = suggested.take().filter(|at| *at < next) else {
            return Ok(None);
        };
        let Some(row) = self.snapshot.get(Column::Log, &at.to_bytes())? else {
            return Ok(None);
        };
        if LogRow::parse(at, &row)?.fields.key == key {
            return Ok(Some((at, row)));
        }

        *suggested = Some(Revision::new(at.main, at.sub + 1));
        Ok(None)
    }

    /// A missing row is corruption, unless the target has been compacted. That test is reliable,
    /// because a compaction publishes its revision before it drops files.
    fn read(&self, at: Revision) -> Result<LoggedChange<'a>, ReadError> {
        let row_key = at.to_bytes();
        if let Some(row) = self.snapshot.get(Column::Log, &row_key)? {
            return Ok((at, row));
        }
        if self.shared.load().compacted_revision > self.target.main {
            return Err(ReadError::Compacted);
        }
        Err(StorageError::corrupt(Column::Log, &row_key, "the row is missing").into())
    }
}
