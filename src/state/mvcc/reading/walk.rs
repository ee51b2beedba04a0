//! The walk from a key's last change back to its state at an old revision, the *target*.
//!
//! Each row of the log names the key's previous change, so a step is one look-up. The walk may start at
//! any change after the target, and a [`ChangeSearch`] usually finds the first one. So a read takes one or
//! two steps for a key, however often the key has changed since.
//!
//! Most keys have changed only once, and their first step is cheaper than a search. So a walk searches
//! after its first step. It searches at once if that has saved a step for the read's previous key.

use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::history_sizes::HistorySizes;
use crate::state::mvcc::indexes::history_sizes::search::{ChangeSearch, LoggedChange};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, StoredPut};
use crate::state::mvcc::shared::Shared;
use crate::state::storage::{Column, Snapshot, StorageError};

#[derive(Clone, Copy)]
pub(super) enum Wanted {
    /// The key's last put at or before the target.
    Record,
    /// Any put which shows that the key existed at the target. It is not copied.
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
    pub(super) fn from_put(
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
        for step in 0_u64.. {
            let mut found = None;
            if step == searching_step {
                found = self.search(key)?.filter(|(first, _)| *first <= next);
                self.searches_at_once = found.as_ref().is_some_and(|(first, _)| *first < last);
            }
            let (at, value) = match found {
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

    fn search(&mut self, key: &[u8]) -> Result<Option<LoggedChange<'a>>, StorageError> {
        let columns = self.snapshot.columns();
        let begin = || ChangeSearch::new(self.history, columns, self.target, self.range);
        self.search.get_or_insert_with(begin).first_change(key)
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
