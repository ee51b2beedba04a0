//! The changes that etcd's database would hold, in the order of their revisions.
//!
//! After a compaction to revision C, etcd keeps every change after C and the deletions made at C
//! itself (CMP-4). The column `Log` holds those changes. For each key that is live at C, etcd also
//! keeps the last put at or before C. These puts are called *survivors*. A survivor is in `Current`
//! if its key has not changed since, and otherwise in the log row that replaced it. One scan of
//! `Current` and one of `Log` find all survivors, and a [`Sorter`] orders them.
//!
//! A restore with `--bump-revision` writes a row with an empty record, the *bump row*. etcd takes
//! it for a put of a key with an empty name, which no client can read or delete. So the latest bump
//! row survives every compaction, and counts in HashKV. This store keeps only its revision.
//!
//! HashKV and the export to a snapshot file both use these scans. A hash that matches etcd's
//! therefore also verifies the exported data.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::reading::values::ValueScan;
use crate::state::mvcc::revision::{NEVER_COMPACTED, Revision};
use crate::state::mvcc::rows::etcd_row::{Change, ChangeKey};
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::meta;
use crate::state::mvcc::rows::record;
use crate::state::mvcc::shared::Shared;
use crate::state::storage::{
    Bounds, Column, Lookup, RowHead, Snapshot, Sorted, Sorter, StorageError, keys,
};

/// Marks a tombstone in a sorted row's `summary`. The other bits hold the record's length.
const IS_TOMBSTONE: u64 = 1 << 63;

/// All changes of a store at one moment. Later writes and compactions do not affect this value, but
/// compactions cannot free disk space until this value is dropped.
pub struct Changes {
    snapshot: Snapshot,
    revision: i64,
    compacted_revision: i64,
    /// The revision of the bump row. It is never above the compacted revision.
    bumped_revision: Option<i64>,
    /// The changes up to the compacted revision. Cached, because an export visits them twice.
    sorted: OnceLock<Sorted>,
}

impl Changes {
    pub(in crate::state::mvcc) fn new(shared: &Shared) -> Result<Changes, StorageError> {
        let snapshot = shared.load().generation.snapshot_with_log();
        let revision = record::current_row::read_revision(snapshot.columns())?;
        // The snapshot may contain a commit that is not published yet. Record its revision, so that
        // later reads do not report a lower one.
        if revision > shared.load().revision {
            shared.raise_viewed_revision(revision);
        }
        let compacted_revision = meta::read_revision(&snapshot, meta::COMPACT_SCHEDULED)?;
        let compacted_revision = compacted_revision.unwrap_or(NEVER_COMPACTED);
        Ok(Changes {
            bumped_revision: meta::read_revision(&snapshot, meta::BUMPED)?,
            snapshot,
            revision,
            compacted_revision,
            sorted: OnceLock::new(),
        })
    }

    /// The store's revision when these changes were captured.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// -1 when nothing was ever compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }

    /// The revision of the bump row, if a restore has ever raised the revision.
    pub fn bumped_revision(&self) -> Option<i64> {
        self.bumped_revision
    }

    /// Leaves the bump row out of all later hashes and visits.
    pub fn without_bump_row(self) -> Changes {
        Changes {
            bumped_revision: None,
            sorted: OnceLock::new(),
            ..self
        }
    }

    /// The underlying RocksDB snapshot, for reading other columns at the same point in time.
    pub(crate) fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Visits every change of a key. Stops at the first error from the visitor or from storage.
    pub fn visit<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let unless_bump_row = |change: Change<'_>| match change.record {
            [] => Ok(()),
            _ => visit(change),
        };
        self.visit_paced(|| Ok(()), unless_bump_row)
    }

    /// Like [`Changes::visit`], but includes the bump row. Calls `pace` for each row that it reads
    /// while sorting the compacted changes. `pace` may sleep, or return an error to abort the
    /// visit.
    pub fn visit_paced<E: From<StorageError>>(
        &self,
        pace: impl Fn() -> Result<(), E>,
        mut visit: impl FnMut(Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut values = self.values();
        let visit_survivor = |head: RowHead, stored: &[u8]| {
            visit(Change {
                main: head.main,
                sub: head.sub,
                is_tombstone: head.summary & IS_TOMBSTONE != 0,
                record: values.whole(stored)?,
            })
        };
        self.visit_compacted(true, pace, visit_survivor)?;
        drop(values);

        self.visit_log(self.revision, &mut visit)
    }

    /// Like [`Changes::visit_paced`], but passes only the key of each change and the
    /// length of its record, which is much cheaper.
    pub fn visit_lens<E: From<StorageError>>(
        &self,
        pace: impl Fn() -> Result<(), E>,
        mut visit: impl FnMut(ChangeKey, usize) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit_compacted(false, pace, |RowHead { main, sub, summary }, _| {
            let key = ChangeKey::new(main, sub, summary & IS_TOMBSTONE != 0);
            visit(key, (summary & !IS_TOMBSTONE) as usize)
        })?;
        let first = self.compacted_revision.max(0) + 1;
        read_log(&self.snapshot, first..=self.revision, |at, row| {
            let key = ChangeKey::new(at.main, at.sub, row.is_tombstone);
            visit(key, record::whole_len(etcd_record(row)))
        })
    }

    /// Visits the changes up to the compacted revision. The first call sorts them.
    fn visit_compacted<E: From<StorageError>>(
        &self,
        needs_records: bool,
        pace: impl Fn() -> Result<(), E>,
        visit: impl FnMut(RowHead, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let fill = |sorter: &mut Sorter| self.push_compacted(sorter, &pace);
        let sorted = match self.sorted.get() {
            Some(sorted) => sorted,
            None => {
                let mut sorter = self.snapshot.sorter();
                fill(&mut sorter)?;
                self.sorted.get_or_init(|| sorter.finish())
            }
        };
        sorted.visit(needs_records, fill, visit)
    }

    fn push_compacted<E: From<StorageError>>(
        &self,
        sorter: &mut Sorter,
        pace: &impl Fn() -> Result<(), E>,
    ) -> Result<(), E> {
        let compacted = self.compacted_revision;
        if compacted <= 0 {
            return Ok(());
        }
        let mut push = |Revision { main, sub }, flags: u64, stored: &[u8]| {
            let summary = flags | record::whole_len(stored) as u64;
            sorter.push(RowHead { main, sub, summary }, stored);
        };
        self.read_survivors(compacted, pace, |at, stored| push(at, 0, stored))?;
        read_log(&self.snapshot, compacted..=compacted, |at, row| {
            if row.is_tombstone {
                push(at, IS_TOMBSTONE, etcd_record(row));
            }
            pace()
        })
    }

    /// Visits the survivors that have not been overwritten or deleted by `revision`, in arbitrary
    /// order. Each is passed as a record, or as a stub that lacks its large value. Returns whether
    /// any key is live at `revision`. The bump row counts as a live key.
    pub(super) fn read_survivors<E: From<StorageError>>(
        &self,
        revision: i64,
        pace: &impl Fn() -> Result<(), E>,
        mut visit: impl FnMut(Revision, &[u8]),
    ) -> Result<bool, E> {
        let mut is_any_live = false;
        let mut on_put = |main: i64, sub: u32, stored: &[u8]| {
            is_any_live |= main <= revision;
            if main <= self.compacted_revision {
                visit(Revision::new(main, sub), stored);
            }
        };
        if let Some(main) = self.bumped_revision {
            on_put(main, 0, &[]);
        }
        let bounds = Bounds::default().bulk();
        let mut rows = self.snapshot.rows(Column::Current, bounds);
        rows.seek(KeyRange::all().start);
        while let Some((key, value)) = rows.row()? {
            let (at, stored) = record::current_row::parse_put(key, value)?;
            on_put(at.main, at.sub, stored);
            pace()?;
            rows.step();
        }
        read_log(&self.snapshot, revision + 1..=self.revision, |at, row| {
            if let Predecessor::Inline { sub, stored } = row.predecessor {
                let fields = record::parse_in(Column::Log, &at.to_bytes(), stored)?;
                on_put(fields.mod_revision, sub, stored);
            }
            pace()
        })?;
        Ok(is_any_live)
    }

    /// Visits the changes after the compacted revision, up to the revision `last`.
    pub(in crate::state::mvcc) fn visit_log<E: From<StorageError>>(
        &self,
        last: i64,
        visit: &mut impl FnMut(Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let first = self.compacted_revision.max(0) + 1;
        let mut values = self.values();
        read_log(&self.snapshot, first..=last, |at, row| {
            visit(Change {
                main: at.main,
                sub: at.sub,
                is_tombstone: row.is_tombstone,
                record: values.whole(etcd_record(row))?,
            })
        })
    }

    pub(super) fn values(&self) -> ValueScan<'_> {
        ValueScan::new(self.snapshot.columns())
    }
}

/// Visits the `Log` rows of these revisions, without filling the cache.
pub(super) fn read_log<E: From<StorageError>>(
    state: &impl Lookup,
    revisions: RangeInclusive<i64>,
    mut visit: impl FnMut(Revision, &LogRow<'_>) -> Result<(), E>,
) -> Result<(), E> {
    if revisions.is_empty() {
        return Ok(());
    }
    let end = keys::log(revisions.end() + 1, 0);
    state.with_columns(|columns| {
        let mut rows = columns.rows(Column::Log, Bounds::until(end).bulk());
        rows.seek(&keys::log(*revisions.start(), 0));
        while let Some((key, value)) = rows.row()? {
            let at = Revision::from_log_key(key)?;
            visit(at, &LogRow::parse(at, value)?)?;
            rows.step();
        }
        Ok(())
    })
}

/// The record of a log row, or its stub if the value is large. A tombstone is cut down to its key,
/// as etcd stores it.
fn etcd_record<'a>(row: &LogRow<'a>) -> &'a [u8] {
    if row.is_tombstone {
        &row.stored[..row.fields.after_key]
    } else {
        row.stored
    }
}
