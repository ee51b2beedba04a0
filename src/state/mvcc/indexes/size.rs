//! Sizes of keys, and how each change affects them.
//!
//! A size counts the bytes of keys and values. It does not depend on how they are stored, so
//! it is the same on every member.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub};

use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, Fields, current_row};
use crate::state::storage::{Bounds, Column, Columns, StorageError, keys};

/// A count of keys or old versions, and their total bytes. Both numbers can be negative if the
/// value is the difference between two sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) keys: i64,
    pub(crate) bytes: i64,
}

impl Size {
    pub(crate) const ZERO: Size = Size { keys: 0, bytes: 0 };

    pub(crate) fn one(bytes: usize) -> Size {
        let bytes = bytes as i64;
        Size { keys: 1, bytes }
    }

    /// The size of one record's key and value, or zero for a tombstone.
    pub(crate) fn of(fields: &Fields<'_>) -> Size {
        match fields.is_tombstone() {
            true => Size::ZERO,
            false => Size::one(fields.key.len() + fields.value_len()),
        }
    }

    pub(crate) fn of_current_row(key: &[u8], row: &[u8]) -> Result<Size, StorageError> {
        let (_, stored) = current_row::parse(key, row)?;
        Ok(Size::of(&record::parse_in(Column::Current, key, stored)?))
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        let (keys, bytes) = (self.keys + other.keys, self.bytes + other.bytes);
        Size { keys, bytes }
    }
}

impl Sub for Size {
    type Output = Size;

    fn sub(self, other: Size) -> Size {
        let (keys, bytes) = (self.keys - other.keys, self.bytes - other.bytes);
        Size { keys, bytes }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        *self = *self + other;
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::ZERO, Add::add)
    }
}

/// The size of a key-value pair before and after a change. A key that does not exist has size zero.
#[derive(Clone, Copy)]
pub(crate) struct SizeChange<'a> {
    pub(crate) at: Revision,
    pub(crate) key: &'a [u8],
    pub(crate) before: Size,
    pub(crate) after: Size,
    /// The length of the change's log row.
    pub(crate) row_bytes: usize,
}

impl SizeChange<'_> {
    pub(crate) fn growth(&self) -> Size {
        self.after - self.before
    }

    /// The old versions that this change adds to the history: the version that it replaces, if any,
    /// and a tombstone if the change is a deletion.
    pub(super) fn old_versions(&self) -> impl Iterator<Item = Size> {
        let replaced = (self.before != Size::ZERO).then_some(self.before);
        let tombstone = (self.after == Size::ZERO).then(|| Size::one(self.key.len()));
        replaced.into_iter().chain(tombstone)
    }
}

/// How much of the log a reader expects to visit.
#[derive(Clone, Copy)]
pub(crate) enum LogExtent {
    /// Any number of changes. Their rows stay out of the block cache.
    Bulk,
    AtMost(u64),
}

/// Visits the changes in the revisions `older + 1..=newer`, in order. Returns false if some are
/// missing from the log, or are beyond the `extent`.
pub(crate) fn visit_log(
    columns: Columns<'_>,
    (older, newer): (i64, i64),
    extent: LogExtent,
    mut visit: impl FnMut(SizeChange<'_>) -> Result<(), StorageError>,
) -> Result<bool, StorageError> {
    let bounds = Bounds::until(keys::log(newer + 1, 0));
    let (bounds, mut changes_left) = match extent {
        LogExtent::Bulk => (bounds.bulk(), u64::MAX),
        LogExtent::AtMost(changes) => (bounds, changes),
    };

    let mut rows = columns.rows(Column::Log, bounds);
    rows.seek(&keys::log(older + 1, 0));
    let (mut seen, mut is_whole) = (older, true);
    while let Some((row_key, value)) = rows.row()? {
        if changes_left == 0 {
            return Ok(false);
        }
        changes_left -= 1;

        let at = Revision::from_log_key(row_key)?;
        is_whole &= at.main <= seen + 1;
        seen = at.main;
        let row = LogRow::parse(at, value)?;
        let before = match row.predecessor {
            Predecessor::None | Predecessor::Tombstone(_) => Size::ZERO,
            Predecessor::Inline { stored, .. } => {
                Size::of(&record::parse_in(Column::Log, row_key, stored)?)
            }
            Predecessor::Put(put_at) => match columns.get(Column::Log, &put_at.to_bytes())? {
                Some(put) => Size::of(&LogRow::parse(put_at, &put)?.fields),
                None => return Ok(false),
            },
        };
        visit(SizeChange {
            at,
            key: row.fields.key,
            before,
            after: Size::of(&row.fields),
            row_bytes: value.len(),
        })?;
        rows.step();
    }
    Ok(is_whole && seen == newer)
}
