//! Copies the sound rows of a damaged store into an empty engine, and records what is missing.
//!
//! `Current` and the history stand in for each other. The history supplies each key that changed in
//! it. If the history has a gap, the copy counts as compacted after that gap.
//!
//! The copy is good only for [`Changes`](crate::state::mvcc::Changes). It lacks the column `Deleted`,
//! the indexes and the leases' attachments, which a restore derives from the keys.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::scan::read_log;
use crate::state::mvcc::revision::{FIRST_MAIN, NEVER_COMPACTED, Revision};
use crate::state::mvcc::rows::log_row::Predecessor;
use crate::state::mvcc::rows::meta;
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::mvcc::writing::sweep::SWEEP_AFTER;
use crate::state::storage::{
    Batch, Bounds, Column, DamagedStore, Engine, Hole, Lookup as _, StorageError, Unreadable, keys,
};

/// The prefixes of the rows of `Meta` that are derived from the keys.
const DERIVED: [&[u8]; 4] = [b"attach/", b"counts", b"history", b"sizes"];

/// What the copy lacks.
#[derive(Debug, Default)]
pub(crate) struct StoreLosses {
    /// The revisions that can no longer be read.
    pub(crate) history: Range<i64>,
    /// Keys in these ranges may be missing, unless they changed after `whole_after`.
    pub(crate) key_holes: Vec<Hole>,
    pub(crate) whole_after: i64,
    /// These keys may have been changed or deleted later.
    pub(crate) outdated: BTreeSet<Bytes>,
    /// The copy has these keys with their revisions and leases, but with empty values.
    pub(crate) valueless: BTreeSet<Bytes>,
    pub(crate) meta_holes: Vec<Hole>,
    /// The copy's revision, if the store may have had another one.
    pub(crate) guessed_revision: Option<i64>,
    /// The store may have applied more entries than the copy says.
    pub(crate) is_applied_unknown: bool,
}

pub(crate) fn rescue(from: &DamagedStore, to: &Engine) -> Result<StoreLosses, StorageError> {
    let losses = StoreLosses {
        is_applied_unknown: from.get(Column::Meta, meta::APPLIED).is_err(),
        ..StoreLosses::default()
    };
    let mut rescue = Rescue { from, to, losses };
    rescue.run()?;
    Ok(rescue.losses)
}

struct Rescue<'a> {
    from: &'a DamagedStore,
    to: &'a Engine,
    losses: StoreLosses,
}

impl Rescue<'_> {
    fn run(&mut self) -> Result<(), StorageError> {
        let (from, to) = (self.from, self.to);
        self.losses.meta_holes = from.scan(Column::Meta, |key, row, _| {
            match DERIVED.iter().any(|prefix| key.starts_with(prefix)) {
                true => Ok(()),
                false => set(to, Column::Meta, key, Some(row)),
            }
        })?;
        let compacted = meta::read_revision(to, meta::COMPACT_SCHEDULED)?
            .max(meta::read_revision(to, meta::BUMPED)?)
            .unwrap_or(NEVER_COMPACTED);
        let first = compacted.max(FIRST_MAIN);
        let mut last = Revision::new(self.copy_current()?.max(first), 0);
        let log_holes = from.scan(Column::Log, |key, row, _| {
            last = last.max(Revision::from_log_key(key)?);
            set(to, Column::Log, key, Some(row))
        })?;
        let may_exist = |main, sub| {
            !log_holes.is_empty()
                && !matches!(from.get(Column::Log, &keys::log(main, sub)), Ok(None))
        };

        let mut is_end_lost = false;
        let revision = match from.get(Column::Current, keys::REVISION) {
            Ok(Some(row)) => current_row::parse_revision(&row)?,
            Ok(None) => FIRST_MAIN,
            Err(Unreadable) => {
                is_end_lost = may_exist(last.main + 1, 0);
                // The rows of a very large deletion are written before it commits.
                let is_guess = is_end_lost || last.sub as usize >= SWEEP_AFTER;
                self.losses.guessed_revision = is_guess.then_some(last.main);
                last.main
            }
        };
        let gap = match is_end_lost {
            true => Some(revision),
            false => self.last_gap(first, revision, may_exist)?,
        };
        self.losses.whole_after = gap.unwrap_or(first);
        if !self.losses.key_holes.is_empty() {
            self.fill_from_history(revision)?;
        }
        if gap.is_none() && first == FIRST_MAIN {
            self.losses.key_holes.clear();
        }

        // A watch may start at the compacted revision, so that revision should be whole too.
        let gap = gap.max(self.copy_values(self.losses.whole_after, revision)?);
        let compacted = gap.map_or(compacted, |gap| revision.min(gap + 1));
        self.losses.history = first..compacted;
        for name in [meta::COMPACT_SCHEDULED, meta::COMPACT_FINISHED] {
            set(to, Column::Meta, name, Some(&compacted.to_be_bytes()))?;
        }
        set(
            to,
            Column::Current,
            keys::REVISION,
            Some(&revision.to_be_bytes()),
        )
    }

    /// Returns the highest revision of a key.
    fn copy_current(&mut self) -> Result<i64, StorageError> {
        let mut highest = FIRST_MAIN;
        self.losses.key_holes = self.from.scan(Column::Current, |key, row, is_sure| {
            if key == keys::REVISION {
                return Ok(());
            }
            highest = highest.max(current_row::parse_put(key, row)?.0.main);
            if !is_sure {
                self.losses.outdated.insert(Bytes::copy_from_slice(key));
            }
            set(self.to, Column::Current, key, Some(row))
        })?;
        let first_key = keys::successor(keys::REVISION);
        self.losses
            .key_holes
            .retain(|it| it.overlaps(&first_key, None));
        Ok(highest)
    }

    /// The last revision after `first` of which a change may be missing.
    fn last_gap(
        &self,
        first: i64,
        revision: i64,
        may_exist: impl Fn(i64, u32) -> bool,
    ) -> Result<Option<i64>, StorageError> {
        let (mut gap, mut last) = (None, Revision::new(first, 0));
        let mut step = |at: Revision| -> Result<(), StorageError> {
            if at.sub > 0 && last != Revision::new(at.main, at.sub - 1) {
                gap = Some(at.main);
            } else if at.sub == 0
                && (last.main + 1 < at.main
                    || (last.main > first && may_exist(last.main, last.sub + 1)))
            {
                gap = Some(at.main - 1);
            }
            last = at;
            Ok(())
        };
        read_log(self.to, first + 1..=revision, |at, _| step(at))?;
        step(Revision::new(revision + 1, 0))?;
        Ok(gap)
    }

    /// Gives each key its last change. A change before a gap may not really be the last one.
    fn fill_from_history(&mut self, revision: i64) -> Result<(), StorageError> {
        let (from, to, losses) = (self.from, self.to, &mut self.losses);
        read_log(to, 1..=revision, |at, change| {
            let (key, is_sure) = (change.fields.key, at.main > losses.whole_after);
            if !is_sure {
                let end = keys::successor(key);
                if !losses
                    .key_holes
                    .iter()
                    .any(|it| it.overlaps(key, Some(&end)))
                {
                    return Ok(());
                }
                if let Ok(row) = from.get(Column::Current, key) {
                    return set(to, Column::Current, key, row.as_deref());
                }
                if let Some(row) = to.get(Column::Current, key)?
                    && current_row::parse_put(key, &row)?.0 > at
                {
                    return Ok(());
                }
            }
            match is_sure || change.is_tombstone {
                true => losses.outdated.remove(key),
                false => losses.outdated.insert(Bytes::copy_from_slice(key)),
            };
            let row = [&at.sub.to_be_bytes(), change.stored].concat();
            set(
                to,
                Column::Current,
                key,
                (!change.is_tombstone).then_some(&row),
            )
        })
    }

    /// Copies the large values. Returns the last revision whose event needs a lost one.
    fn copy_values(&mut self, after: i64, revision: i64) -> Result<Option<i64>, StorageError> {
        let (to, mut gap) = (self.to, None);
        read_log::<StorageError>(to, after + 1..=revision, |at, change| {
            let has_previous = match change.predecessor {
                Predecessor::Inline { stored, .. } => self.copy_value(stored)?,
                _ => true,
            };
            if !(self.copy_value(change.stored)? && has_previous) {
                gap = Some(at.main);
            }
            Ok(())
        })?;
        let generation = to.generation();
        let mut rows = generation.rows(Column::Current, Bounds::default().bulk());
        rows.seek(&keys::successor(keys::REVISION));
        while let Some((key, row)) = rows.row()? {
            let (sub, stored) = current_row::parse(key, row)?;
            if !self.copy_value(stored)? {
                self.losses.valueless.insert(Bytes::copy_from_slice(key));
                let bare = record::parse_in(Column::Current, key, stored)?.record;
                set(
                    to,
                    Column::Current,
                    key,
                    Some(&[&sub.to_be_bytes(), bare].concat()),
                )?;
            }
            rows.step();
        }
        Ok(gap)
    }

    /// Returns false if `stored` is a stub whose value is lost.
    fn copy_value(&self, stored: &[u8]) -> Result<bool, StorageError> {
        if !record::is_stub(stored) {
            return Ok(true);
        }
        let at = record::parse_in(Column::Values, stored, stored)?
            .put_at()
            .to_bytes();
        if self.to.get(Column::Values, &at)?.is_none() {
            let Ok(Some(whole)) = self.from.get(Column::Values, &at) else {
                return Ok(false);
            };
            set(self.to, Column::Values, &at, Some(&whole))?;
        }
        Ok(true)
    }
}

fn set(to: &Engine, column: Column, key: &[u8], row: Option<&[u8]>) -> Result<(), StorageError> {
    let mut batch = Batch::new();
    match row {
        Some(row) => batch.put(column, key, row),
        None => batch.delete(column, key),
    }
    to.write(batch)
}
