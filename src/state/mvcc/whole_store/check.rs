//! Checks every row of the key space and the references between rows
//! (docs/internals/on-disk.md). Reading all rows also makes RocksDB verify every block's checksum.

use std::collections::HashMap;
use std::sync::Arc;

use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::reading::values::Values;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::mvcc::store::Store;
use crate::state::storage::{Bounds, Column, Generation, Lookup as _, StorageError, keys};

/// The maximum number of problems to report. A longer list would not help the operator.
const MAX_PROBLEMS: usize = 100;

/// The result of [`Store::check`].
#[derive(Debug, Default)]
pub struct Checked {
    pub rows: u64,
    /// The first 100 problems that were found.
    pub problems: Vec<StorageError>,
    /// The number of live keys for each lease id.
    pub keys_of_leases: HashMap<i64, usize>,
}

impl Store {
    /// Checks the whole state. There must be no concurrent writes.
    pub fn check(&self) -> Checked {
        let committed = self.shared().load();
        let mut check = Check {
            generation: Arc::clone(&committed.generation),
            revision: committed.revision,
            compacted_revision: committed.compacted_revision,
            live: Size::ZERO,
            checked: Checked::default(),
        };
        check.column(Column::Current, Check::current);
        check.column(Column::Log, Check::log);
        check.column(Column::Deleted, Check::deleted);
        if check.generation.has_column(Column::Values) {
            check.column(Column::Values, Check::value);
        }
        check.column(Column::Meta, |_, _, _| Ok(()));
        let (counted, live) = (committed.counts.total(), check.live);
        let has_bytes = committed.counts.bytes_revision() == committed.revision;
        let mut differs = |unit, counted, live| {
            let problem = format!("the index counts {counted} {unit}, but the store has {live}");
            check.add(StorageError::corrupt(Column::Meta, b"counts", problem));
        };
        if counted.keys != live.keys {
            differs("keys", counted.keys, live.keys);
        } else if has_bytes && counted.bytes != live.bytes {
            differs("bytes", counted.bytes, live.bytes);
        }

        // The checks above name a row, but see only the keys that `Current` has.
        if check.checked.problems.is_empty()
            && let Err(problem) = self.check_current_keys()
        {
            check.add(problem);
        }
        check.checked
    }

    fn check_current_keys(&self) -> Result<(), StorageError> {
        let no_pause = || Ok::<(), StorageError>(());
        if self.changes()?.current_keys_match_history(&no_pause)? {
            return Ok(());
        }
        let problem = "a key is missing or outdated, or a change has replaced a wrong value";
        Err(StorageError::corrupt(Column::Current, b"", problem))
    }
}

struct Check {
    generation: Arc<Generation>,
    revision: i64,
    compacted_revision: i64,
    live: Size,
    checked: Checked,
}

impl Check {
    /// Checks each row of a column. Stops at a row that cannot be read.
    fn column(
        &mut self,
        column: Column,
        check: impl Fn(&mut Check, &[u8], &[u8]) -> Result<(), StorageError>,
    ) {
        let generation = Arc::clone(&self.generation);
        let mut rows = generation.rows(column, Bounds::default().bulk());
        rows.seek(b"");
        loop {
            match rows.row() {
                Ok(Some((key, value))) => {
                    self.checked.rows += 1;
                    if let Err(problem) = check(self, key, value) {
                        self.add(problem);
                    }
                }
                Ok(None) => return,
                Err(problem) => return self.add(problem),
            }
            rows.step();
        }
    }

    fn add(&mut self, problem: StorageError) {
        if self.checked.problems.len() < MAX_PROBLEMS {
            self.checked.problems.push(problem);
        }
    }

    fn current(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        if key == keys::REVISION {
            return current_row::parse_revision(value).map(drop);
        }
        let corrupt = |problem| StorageError::corrupt(Column::Current, key, problem);
        let (sub, stored) = current_row::parse(key, value)?;
        let fields = record::parse_in(Column::Current, key, stored)?;
        self.live += Size::of(&fields);
        if fields.is_tombstone() || fields.mod_revision > self.revision {
            return Err(corrupt(
                "a live key was deleted, or put later than the store's revision",
            ));
        }
        if fields.lease != 0 {
            *self.checked.keys_of_leases.entry(fields.lease).or_default() += 1;
        }
        self.whole(stored)?;
        if fields.mod_revision <= self.compacted_revision {
            return Ok(());
        }
        let at = Revision::new(fields.mod_revision, sub);
        let row = self.generation.get(Column::Log, &at.to_bytes())?;
        let row =
            row.ok_or_else(|| corrupt("the key's last change is missing from the history"))?;
        match LogRow::parse(at, &row)?.stored == stored {
            true => Ok(()),
            false => Err(corrupt(
                "the key differs from its last change in the history",
            )),
        }
    }

    fn log(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let at = Revision::from_log_key(key)?;
        // Rows above the store's revision are left from a very large deletion that was interrupted
        // before its commit. Readers ignore them.
        if at.main > self.revision {
            return Ok(());
        }
        let row = LogRow::parse(at, value)?;
        let earlier = match row.predecessor {
            Predecessor::None => None,
            Predecessor::Tombstone(earlier) | Predecessor::Put(earlier) => Some(earlier),
            Predecessor::Inline { sub, stored } => {
                let fields = record::parse_in(Column::Log, key, stored)?;
                Some(Revision::new(fields.mod_revision, sub))
            }
        };
        if earlier.is_some_and(|earlier| earlier >= at) {
            let problem = "the predecessor is not earlier";
            return Err(StorageError::corrupt(Column::Log, key, problem));
        }
        if at.main > self.compacted_revision {
            self.whole(row.stored)?;
            row.prev.map_or(Ok(()), |prev| self.whole(prev))?;
        }
        Ok(())
    }

    fn deleted(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let corrupt = |problem| StorageError::corrupt(Column::Deleted, key, problem);
        let is_read = |main: i64| main > self.compacted_revision && main <= self.revision;
        if key.starts_with(keys::SUPERSEDED_VALUES) {
            let (main, _) = keys::parse_superseded_value(key)?;
            if is_read(main) && self.generation.get(Column::Values, value)?.is_none() {
                return Err(corrupt("the value that was superseded is missing"));
            }
            return Ok(());
        }
        if key.starts_with(keys::DELETED_BY_REVISION) {
            let (main, sub) = keys::parse_deleted_by_revision(key)?;
            let by_key = keys::deleted_by_key(value);
            let last = self.generation.get(Column::Deleted, &by_key)?;
            if is_read(main) && last.is_none_or(|last| last != keys::log(main, sub)) {
                return Err(corrupt("this is not the key's last deletion"));
            }
            return Ok(());
        }
        let user_key = keys::parse_deleted_by_key(key)?;
        let at = Revision::from_bytes(value).ok_or_else(|| corrupt("not a revision"))?;
        if !is_read(at.main) {
            return Ok(());
        }
        let by_revision = keys::deleted_by_revision(at.main, at.sub);
        if self
            .generation
            .get(Column::Deleted, &by_revision)?
            .as_deref()
            != Some(user_key)
        {
            return Err(corrupt(
                "the deletion is missing from the index by revision",
            ));
        }
        if self.generation.get(Column::Current, user_key)?.is_some() {
            return Err(corrupt("the deleted key still exists"));
        }
        let row = self.generation.get(Column::Log, &at.to_bytes())?;
        let row = row.ok_or_else(|| corrupt("the deletion is missing from the history"))?;
        match LogRow::parse(at, &row)?.is_tombstone {
            true => Ok(()),
            false => Err(corrupt("the history has a put at the deletion's revision")),
        }
    }

    fn value(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let at = Revision::from_log_key(key)?;
        let fields = record::parse_in(Column::Values, key, value)?;
        if fields.stub.is_some() || fields.mod_revision != at.main {
            let problem = "the record has another revision than its row";
            return Err(StorageError::corrupt(Column::Values, key, problem));
        }
        Ok(())
    }

    /// If `stored` is a stub (a record without its large value), checks that the whole record
    /// exists.
    fn whole(&self, stored: &[u8]) -> Result<(), StorageError> {
        Values::of(self.generation.columns().bulk()).whole(stored)?;
        Ok(())
    }
}
