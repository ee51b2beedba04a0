//! Reading rows: point reads, iterators and snapshots, for `mvcc`. A *generation* is one open
//! RocksDB instance; installing a raft snapshot opens a new one.

mod parallel;
mod rows;
mod sleep;
#[cfg(test)]
mod tests;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rocksdb::{DBPinnableSlice, ReadOptions};

use self::parallel::read_in_parts;
pub(crate) use self::rows::Rows;
use self::rows::read_options;
use super::cached::is_cache_only;
use super::engine::Engine;
use super::generation::{Generation, LogPin};
use super::{Column, Sorter, StorageError, keys};

type KeyAndValue = (Vec<u8>, Vec<u8>);

/// A value in RocksDB's memory, not copied.
pub(crate) struct Value<'a>(pub(super) DBPinnableSlice<'a>);

impl Deref for Value<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// The limits of an iterator.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bounds {
    /// The exclusive end, if any. Without an end, RocksDB may waste time skipping deleted rows
    /// beyond the range that the caller needs.
    pub(crate) end: Option<Vec<u8>>,
    /// True for a scan of a whole column. Such a scan does not fill the block cache, because that
    /// would evict the blocks that clients need.
    pub(crate) is_bulk: bool,
}

impl Bounds {
    pub(crate) fn until(end: impl Into<Vec<u8>>) -> Bounds {
        Bounds {
            end: Some(end.into()),
            is_bulk: false,
        }
    }

    pub(crate) fn bulk(self) -> Bounds {
        Bounds {
            is_bulk: true,
            ..self
        }
    }
}

/// A consistent view of all columns. It keeps its generation open, even after a raft snapshot is
/// installed.
///
/// A snapshot does not protect `Log` rows from [`Generation::drop_log_after_flush`], unless it
/// was made by [`Generation::snapshot_with_log`].
pub(crate) struct Snapshot {
    // Must be declared before `generation`: fields are dropped in order, and releasing the snapshot
    // needs the database.
    snapshot: rocksdb::Snapshot<'static>,
    generation: Arc<Generation>,
    _pin: Option<LogPin>,
}

impl Snapshot {
    fn new(generation: &Arc<Generation>, pin: Option<LogPin>) -> Snapshot {
        let snapshot = generation.db.snapshot();
        // SAFETY: the snapshot borrows the `DB` in the `Generation`, which has
        // a stable address behind the `Arc` and is never moved out of it. The
        // clone of that `Arc` stored beside the snapshot is dropped after it
        // (field order), so the borrow cannot dangle; the extended lifetime
        // does not leave this struct.
        #[allow(unsafe_code)]
        let snapshot = unsafe {
            std::mem::transmute::<rocksdb::Snapshot<'_>, rocksdb::Snapshot<'static>>(snapshot)
        };
        Snapshot {
            snapshot,
            generation: Arc::clone(generation),
            _pin: pin,
        }
    }

    pub(crate) fn get(
        &self,
        column: Column,
        key: &[u8],
    ) -> Result<Option<Value<'_>>, StorageError> {
        self.columns().get(column, key)
    }

    /// If two snapshots of one generation have the same number, no write came between them.
    pub(crate) fn sequence(&self) -> u64 {
        self.snapshot.sequence_number()
    }

    /// A sorter whose temporary file is on the same volume as the state.
    pub(crate) fn sorter(&self) -> Sorter {
        Sorter::new(self.generation.db.path())
    }

    pub(crate) fn rows(&self, column: Column, bounds: Bounds) -> Rows<'_> {
        self.columns().rows(column, bounds)
    }

    pub(crate) fn columns(&self) -> Columns<'_> {
        Columns {
            generation: &self.generation,
            snapshot: Some(self),
            is_bulk: false,
        }
    }
}

/// Reads from a snapshot if there is one. Otherwise each read sees the generation's latest state.
#[derive(Clone, Copy)]
pub(crate) struct Columns<'a> {
    generation: &'a Generation,
    snapshot: Option<&'a Snapshot>,
    is_bulk: bool,
}

impl<'a> Columns<'a> {
    /// For rows that are read only once: they evict nothing from the caches.
    pub(crate) fn bulk(self) -> Columns<'a> {
        Columns {
            is_bulk: true,
            ..self
        }
    }

    pub(crate) fn get(self, column: Column, key: &[u8]) -> Result<Option<Value<'a>>, StorageError> {
        let (db, handle) = (&self.generation.db, self.generation.handle(column));
        let found = db.get_pinned_cf_opt(handle, key, &self.options());
        Ok(found
            .map_err(|error| self.generation.read_error(error))?
            .map(Value))
    }

    /// Looks up several keys, which must be in ascending order. This is cheaper than separate
    /// look-ups if the rows are close together, and faster if they are not cached.
    pub(crate) fn get_many(
        self,
        column: Column,
        keys: &[impl AsRef<[u8]> + Sync],
    ) -> Result<Vec<Option<Value<'a>>>, StorageError> {
        if is_cache_only() {
            // RocksDB's batched look-up reads from files even if it is told not to.
            return keys
                .iter()
                .map(|key| self.get(column, key.as_ref()))
                .collect();
        }
        read_in_parts(keys, |keys| {
            let (db, handle) = (&self.generation.db, self.generation.handle(column));
            let found = db.batched_multi_get_cf_opt(handle, keys, true, &self.options());
            let found = found.into_iter().map(|value| Ok(value?.map(Value)));
            found
                .collect::<Result<_, _>>()
                .map_err(|error| self.generation.read_error(error))
        })
    }

    pub(crate) fn rows(self, column: Column, bounds: Bounds) -> Rows<'a> {
        if self.snapshot.is_some() && column == Column::Current {
            self.generation.is_listed.store(true, Ordering::Relaxed);
        }
        // Bulk scans are rare, and those that look for damage must read every block.
        if column == Column::Current && !bounds.is_bulk {
            let snapshot = self.snapshot.map(|it| &it.snapshot);
            return Rows::jumping(self.generation, snapshot, bounds.end, !self.is_bulk);
        }
        let mut options = self.options();
        if let Some(end) = bounds.end {
            options.set_iterate_upper_bound(end);
        }
        if bounds.is_bulk {
            options.fill_cache(false);
            options.set_readahead_size(1 << 20);
        }
        Rows::walking(self.generation, column, options)
    }

    fn options(self) -> ReadOptions {
        let mut options = read_options(self.snapshot.map(|it| &it.snapshot));
        options.fill_cache(!self.is_bulk);
        options
    }
}

/// Copies single rows and small sets of rows out of an engine, a generation or a snapshot.
pub(crate) trait Lookup {
    fn with_columns<T>(&self, read: impl FnOnce(Columns<'_>) -> T) -> T;

    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.with_columns(|columns| Ok(columns.get(column, key)?.map(|value| value.to_vec())))
    }

    /// All rows whose key begins with `prefix`, in key order. Use it only for small sets.
    fn scan_prefix(&self, column: Column, prefix: &[u8]) -> Result<Vec<KeyAndValue>, StorageError> {
        self.with_columns(|columns| {
            let bounds = keys::prefix_end(prefix).map(Bounds::until);
            let mut rows = columns.rows(column, bounds.unwrap_or_default());
            let mut found = Vec::new();
            rows.seek(prefix);
            while let Some((key, value)) = rows.row()? {
                found.push((key.to_vec(), value.to_vec()));
                rows.step();
            }
            Ok(found)
        })
    }
}

impl Lookup for Generation {
    fn with_columns<T>(&self, read: impl FnOnce(Columns<'_>) -> T) -> T {
        read(self.columns())
    }
}

impl Lookup for Snapshot {
    fn with_columns<T>(&self, read: impl FnOnce(Columns<'_>) -> T) -> T {
        read(self.columns())
    }
}

impl Lookup for Engine {
    fn with_columns<T>(&self, read: impl FnOnce(Columns<'_>) -> T) -> T {
        read(self.present().columns())
    }
}

impl Engine {
    /// One row as it is stored. Tests use this to plant wrong data.
    pub fn row(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.get(column, key)
    }
}

impl Generation {
    pub(crate) fn snapshot(self: &Arc<Self>) -> Snapshot {
        Snapshot::new(self, None)
    }

    /// The [`Snapshot::sequence`] of a snapshot that is taken now. Each write raises it.
    pub(crate) fn latest_sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// A snapshot that also pins all `Log` files, for long reads that cannot start over.
    pub(crate) fn snapshot_with_log(self: &Arc<Self>) -> Snapshot {
        // Pin the files before taking the snapshot. Otherwise a compaction that commits after the
        // snapshot could drop files that the snapshot needs.
        let pin = self.pin_files();
        Snapshot::new(self, Some(pin))
    }

    pub(crate) fn rows(&self, column: Column, bounds: Bounds) -> Rows<'_> {
        self.columns().rows(column, bounds)
    }

    pub(crate) fn columns(&self) -> Columns<'_> {
        Columns {
            generation: self,
            snapshot: None,
            is_bulk: false,
        }
    }
}

/// Decodes the value of a `Meta` row. `key` is used only in the error.
pub(crate) fn decode_meta<M: prost::Message + Default>(
    key: &[u8],
    row: &[u8],
) -> Result<M, StorageError> {
    M::decode(row).map_err(|error| StorageError::corrupt(Column::Meta, key, error.to_string()))
}
