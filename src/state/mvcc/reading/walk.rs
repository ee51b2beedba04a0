//! The walk from a key's last change back to its state at an old revision, the *target*.
//!
//! Each row of the log names the key's previous change, so a step is one look-up. The walk may continue
//! at any change after the target, and a [`ChangeSearch`] suggests the first one. So a read usually takes
//! one or two steps for a key, however often the key has changed since.
//!
//! If the suggested row is another key's, each further step also tries the next row of that revision. So
//! a wrong suggestion at most doubles the look-ups.
//!
//! For a deletion by a sweep, the search can only guess the row. If the guess is wrong, a second search
//! skips the sweeps. It finds the key's first other overwrite or deletion, and the walk continues there.
//!
//! Most keys have changed only once, and their first step is cheaper than a search. So a walk searches
//! after its first step, but at once if the read's last changed key has changed several times.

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
    searches_at_once: bool,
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
            searches_at_once: false,
        }
    }

    pub(super) fn target(&self) -> Revision {
        self.target
    }

    pub(super) fn set_target(&mut self, target: Revision) {
        self.target = target;
        self.search = None;
    }

    /// Like [`Walk::back`], for a key whose last change is the put `last`.
    #[inline]
    pub(super) fn back_from_put(
        &mut self,
        last: StoredPut<'_>,
        wanted: Wanted,
        out: &mut Vec<u8>,
    ) -> Result<Option<u32>, ReadError> {
        if self.take_if_wanted(last, wanted, out) {
            return Ok(Some(last.at.sub));
        }
        self.back(last.key, last.at, wanted, out)
    }

    /// Walks back from the key's last change, which is a deletion or is after the target. If the key
    /// was live at the target, copies the wanted record or stub to `out`, and returns its sub-revision.
    pub(super) fn back(
        &mut self,
        key: &[u8],
        last: Revision,
        wanted: Wanted,
        out: &mut Vec<u8>,
    ) -> Result<Option<u32>, ReadError> {
        if last <= self.target {
            return Ok(None);
        }

        let searching_step = if self.searches_at_once { 0 } else { 1 };
        let mut next = last;
        let mut suggested = None;
        let mut is_guess = false;
        let mut after_sweeps = None;
        for step in 0_u64.. {
            if step == searching_step {
                let first = self.search(key, last, Sweeps::Guess)?;
                self.searches_at_once = first.at < last;
                suggested = Some(first.at);
                is_guess = first.is_guess && first.at < next;
            }
            if step == MAX_STEPS_IN_PLACE {
                check_may_wait("a key's history is long")?;
            }

            let mut change = self.try_suggested(key, &mut suggested, next)?;
            if std::mem::take(&mut is_guess) && change.is_none() {
                after_sweeps = Some(self.search(key, next, Sweeps::Skip)?.at);
            }
            if change.is_none() {
                change = self.try_suggested(key, &mut after_sweeps, next)?;
            }
            let (at, value) = match change {
                Some(change) => change,
                None => self.read(next)?,
            };

            let row = LogRow::parse(at, &value)?;
            if at <= self.target {
                // The key was changed again later in the same revision.
                row.stored.clone_into(out);
                return Ok(Some(at.sub));
            }
            next = match row.predecessor {
                Predecessor::None => break,
                Predecessor::Tombstone(deletion) if deletion <= self.target => break,
                Predecessor::Tombstone(earlier) | Predecessor::Put(earlier) => earlier,
                Predecessor::Inline { sub, stored } => {
                    let fields = record::parse_in(Column::Log, &at.to_bytes(), stored)?;
                    let put = StoredPut::new(sub, stored, &fields);
                    if self.take_if_wanted(put, wanted, out) {
                        return Ok(Some(sub));
                    }
                    put.at
                }
            };
            if next >= at {
                let problem = format!("the predecessor {next} is not earlier");
                return Err(StorageError::corrupt(Column::Log, &at.to_bytes(), problem).into());
            }
        }
        Ok(None)
    }

    /// Whether the walk ends at this put. The key must not have changed between the put and the target.
    #[inline]
    fn take_if_wanted(&self, put: StoredPut<'_>, wanted: Wanted, out: &mut Vec<u8>) -> bool {
        let is_seen = put.at <= self.target;
        match wanted {
            Wanted::Record => {
                if is_seen {
                    put.stored.clone_into(out);
                }
                is_seen
            }
            // A key lives without a break from its creation to each of its later puts.
            Wanted::Existence => is_seen || Revision::end_of(put.create_revision) <= self.target,
        }
    }

    fn search(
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
