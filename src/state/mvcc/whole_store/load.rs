//! Fills an empty store with the changes of another store.
//!
//! No commands are run. The rows are built directly from the changes and bypass RocksDB's
//! memtables. The caller supplies each key's previous change.

use std::borrow::Cow;

use crate::state::mvcc::revision::{FIRST_MAIN, NEVER_COMPACTED, Revision};
use crate::state::mvcc::rows::etcd_row::{Change, FoundChange};
use crate::state::mvcc::rows::log_row::{self, Kv, Predecessor};
use crate::state::mvcc::rows::meta;
use crate::state::mvcc::rows::record;
use crate::state::storage::{Batch, Bulk, Column, Engine, StorageError, keys};

/// The columns that are filled in revision order.
const ORDERED: &[Column] = &[Column::Log, Column::Values];

/// Builds the key space in an empty engine.
pub(crate) struct Loader<'e> {
    engine: &'e Engine,
    compacted_revision: i64,
    bumped_revision: Option<i64>,
    rows: Bulk<'e>,
}

/// The state of a key before a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Earlier<'a> {
    /// The key's previous change.
    pub change: Change<'a>,
    /// The key's record as it was just before the main revision of `change`.
    pub before: Option<&'a [u8]>,
}

impl<'e> Loader<'e> {
    /// `compacted_revision` is -1 if nothing was ever compacted.
    pub(crate) fn new(engine: &'e Engine, compacted_revision: i64) -> Loader<'e> {
        Loader {
            engine,
            compacted_revision,
            bumped_revision: None,
            rows: Bulk::new(engine, ORDERED),
        }
    }

    /// Creates a loader that requires [`Loader::last`] to be called in key order. Such a loader
    /// does not have to sort the values in a temporary file.
    pub(crate) fn for_sorted_keys(engine: &'e Engine, compacted_revision: i64) -> Loader<'e> {
        Loader {
            engine,
            compacted_revision,
            bumped_revision: None,
            rows: Bulk::new(engine, &[Column::Log, Column::Values, Column::Current]),
        }
    }

    /// Adds a change to the history. Calls must be in revision order. Changes before the compacted
    /// revision get no log row.
    pub(crate) fn log(
        &mut self,
        found: &FoundChange<'_>,
        earlier: Option<Earlier<'_>>,
    ) -> Result<(), StorageError> {
        let change = found.change;
        let at = Revision::new(change.main, change.sub);
        let stored = self.stored(change)?;
        if record::is_stub(&stored) {
            let parts = [change.record];
            self.rows.put(Column::Values, &at.to_bytes(), &parts)?;
        }
        let earlier_stored = match earlier {
            Some(earlier) => self.stored(earlier.change)?,
            None => Cow::default(),
        };
        if let Some(earlier) = earlier
            && record::is_stub(&earlier_stored)
        {
            let put_at = Revision::new(earlier.change.main, earlier.change.sub);
            let row_key = keys::superseded_value(at.main, at.sub);
            let parts = [&put_at.to_bytes()[..]];
            self.rows.put(Column::Deleted, &row_key, &parts)?;
        }
        // A compacted change needs no log row. The rows written above are enough for the next
        // compaction to find superseded large values.
        if change.main < self.compacted_revision {
            return Ok(());
        }
        let before = match earlier {
            Some(earlier) if earlier.change.main == at.main => earlier.before,
            Some(earlier) if !earlier.change.is_tombstone => Some(&*earlier_stored),
            _ => None,
        };
        let predecessor = match earlier.map(|earlier| earlier.change) {
            None => Predecessor::None,
            Some(last) => {
                let earlier_at = Revision::new(last.main, last.sub);
                if last.is_tombstone {
                    Predecessor::Tombstone(earlier_at)
                } else if last.main == at.main {
                    Predecessor::Put(earlier_at)
                } else {
                    Predecessor::Inline {
                        sub: last.sub,
                        stored: &earlier_stored,
                    }
                }
            }
        };
        let kv = if change.is_tombstone {
            Kv::Tombstone(found.user_key, at.main)
        } else {
            Kv::Encoded(&stored, found.version)
        };
        // WAT-19: a put that creates a key has no `prev_kv`, even if the same revision deleted the
        // key first.
        let is_created = found.create_revision == at.main;
        let prev = before.filter(|_| !is_created);
        self.rows.put_with(Column::Log, &at.to_bytes(), |row| {
            log_row::encode(row, kv, predecessor, prev);
        })
    }

    /// Records the last change of a key. Keys may come in any order, unless the loader was created
    /// with `for_sorted_keys`.
    pub(crate) fn last(&mut self, found: &FoundChange<'_>) -> Result<(), StorageError> {
        let (change, key) = (found.change, found.user_key);
        if !change.is_tombstone {
            let stored = self.stored(change)?;
            let parts = [&change.sub.to_be_bytes()[..], &stored];
            return self.rows.put(Column::Current, key, &parts);
        }
        if change.main <= self.compacted_revision {
            return Ok(());
        }
        let at = Revision::new(change.main, change.sub).to_bytes();
        let by_key = keys::deleted_by_key(key);
        self.rows.put(Column::Deleted, &by_key, &[&at])?;
        let by_revision = keys::deleted_by_revision(change.main, change.sub);
        self.rows.put(Column::Deleted, &by_revision, &[key])
    }

    /// Records the bump row
    /// ([`Changes::bumped_revision`](crate::state::mvcc::Changes::bumped_revision)). No change may
    /// have this revision.
    pub(crate) fn bump_row(&mut self, revision: i64) {
        assert!((FIRST_MAIN..=self.compacted_revision).contains(&revision));
        self.bumped_revision = Some(revision);
    }

    /// The record of a put, or its stub if the value is large.
    fn stored<'c>(&self, change: Change<'c>) -> Result<Cow<'c, [u8]>, StorageError> {
        let large_bytes = self.engine.large_value_bytes();
        // A short record cannot have a large value, so it need not be parsed.
        if change.is_tombstone || change.record.len() < large_bytes {
            return Ok(Cow::Borrowed(change.record));
        }
        let at = Revision::new(change.main, change.sub).to_bytes();
        let fields = record::parse_in(Column::Log, &at, change.record)?;
        if fields.value.len() < large_bytes {
            return Ok(Cow::Borrowed(change.record));
        }
        let mut stub = Vec::new();
        record::encode_stub(change.record, change.sub, &mut stub);
        Ok(Cow::Owned(stub))
    }

    /// Sets the store's revision and makes all loaded rows durable.
    pub(crate) fn finish(self, revision: i64) -> Result<(), StorageError> {
        assert!(revision >= self.compacted_revision.max(FIRST_MAIN));
        self.rows.finish()?;
        let mut batch = Batch::new();
        batch.put(Column::Current, keys::REVISION, &revision.to_be_bytes());
        if self.compacted_revision > NEVER_COMPACTED {
            let compacted = self.compacted_revision.to_be_bytes();
            batch.put(Column::Meta, meta::COMPACT_SCHEDULED, &compacted);
            batch.put(Column::Meta, meta::COMPACT_FINISHED, &compacted);
        }
        if let Some(bumped) = self.bumped_revision {
            batch.put(Column::Meta, meta::BUMPED, &bumped.to_be_bytes());
        }
        self.engine.write(batch)?;
        self.engine.flush()
    }
}
