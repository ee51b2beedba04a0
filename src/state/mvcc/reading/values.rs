//! Reads large values.
//!
//! A record with a large value is stored only in the column `Values`, under the revision of its
//! put. Other rows hold its [stub](crate::state::mvcc::rows::record), so overwrites never copy the
//! value. The record is removed when a [compaction](crate::state::mvcc::compaction) reaches the
//! revision in which the value was overwritten or deleted.

use std::ops::Deref;

use bytes::Bytes;

use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::record::{self, Fields};
use crate::state::storage::{Bounds, Column, Columns, Rows, StorageError, Value};

/// Records are read in batches of this size. Larger batches let more records share one block read.
const BATCH_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };

/// An iterator keeps the memtables and files that the column had when it was opened. So a scan opens a
/// new one after it has read this much.
const ITERATOR_BYTES: usize = if cfg!(test) { 200 << 10 } else { 16 << 20 };

/// Turns stubs into whole records.
///
/// A missing record is reported as corruption. A reader without a RocksDB snapshot can get that
/// error from a healthy store, because the value can be replaced and compacted during the read.
#[derive(Clone, Copy)]
pub(crate) struct Values<'a> {
    pub(crate) columns: Columns<'a>,
    /// Records that are not committed yet, in revision order.
    pub(crate) staged: &'a [(Revision, Bytes)],
}

/// A reference to a whole record, including its value.
pub(crate) enum Whole<'a> {
    Borrowed(&'a [u8]),
    Pinned(Value<'a>),
}

impl Deref for Whole<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Whole::Borrowed(record) => record,
            Whole::Pinned(value) => value,
        }
    }
}

impl<'a> Values<'a> {
    pub(crate) fn of(columns: Columns<'a>) -> Values<'a> {
        let staged = &[];
        Values { columns, staged }
    }

    /// Returns `stored` itself if it is a record, or reads the whole record if it is a stub.
    #[inline]
    pub(crate) fn whole(self, stored: &'a [u8]) -> Result<Whole<'a>, StorageError> {
        if !record::is_stub(stored) {
            return Ok(Whole::Borrowed(stored));
        }
        let stub = record::parse_in(Column::Values, stored, stored)?;
        if let Some(record) = self.staged_at(stub.put_at()) {
            return Ok(Whole::Borrowed(record));
        }
        let row_key = stub.put_at().to_bytes();
        check(&stub, self.columns.get(Column::Values, &row_key)?).map(Whole::Pinned)
    }

    /// Like [`Values::whole`], for a caller that keeps the record.
    pub(crate) fn resolve(self, stored: Bytes) -> Result<Bytes, StorageError> {
        let stored = self.resolve_staged(stored)?;
        if record::is_stub(&stored) {
            return Ok(Bytes::copy_from_slice(&self.whole(&stored)?));
        }
        Ok(stored)
    }

    /// Resolves a stub whose record is still staged. Returns any other input unchanged.
    pub(crate) fn resolve_staged(self, stored: Bytes) -> Result<Bytes, StorageError> {
        if self.staged.is_empty() || !record::is_stub(&stored) {
            return Ok(stored);
        }
        let at = record::parse_in(Column::Values, &stored, &stored)?.put_at();
        Ok(self.staged_at(at).cloned().unwrap_or(stored))
    }

    pub(crate) fn resolve_all(self, stored: Vec<Bytes>) -> Result<Vec<Bytes>, StorageError> {
        if !stored.iter().any(|stored| record::is_stub(stored)) {
            return Ok(stored);
        }
        let mut buffer = Buffer::default();
        let mut records = Vec::with_capacity(stored.len());
        self.visit_all(&stored, &mut |stored, record| {
            records.push(match record::is_stub(stored) {
                true => buffer.copy(record),
                false => stored.clone(),
            });
        })?;
        Ok(records)
    }

    /// Visits each record or stub together with its whole record, in order.
    pub(super) fn visit_all(
        self,
        mut stored: &[Bytes],
        visit: &mut dyn FnMut(&Bytes, &[u8]),
    ) -> Result<(), StorageError> {
        while !stored.is_empty() {
            let (batch, rest) = stored.split_at(batch_len(stored));
            stored = rest;
            if let [only] = batch {
                visit(only, &self.whole(only)?);
                continue;
            }
            for (stored, record) in batch.iter().zip(self.read_batch(batch)?) {
                visit(stored, &record?);
            }
        }
        Ok(())
    }

    /// Like [`Values::whole`] for each of `stored`. A missing record fails only its own result.
    pub(super) fn read_batch(
        self,
        stored: &'a [impl AsRef<[u8]>],
    ) -> Result<Vec<Result<Whole<'a>, StorageError>>, StorageError> {
        let all = || stored.iter().map(AsRef::as_ref);
        let mut records = Vec::from_iter(all().map(|each| Ok(Whole::Borrowed(each))));
        let mut wanted = Vec::new();
        for (index, stored) in all().enumerate() {
            if record::is_stub(stored) {
                let at = record::parse_in(Column::Values, stored, stored)?.put_at();
                match self.staged_at(at) {
                    Some(record) => records[index] = Ok(Whole::Borrowed(record)),
                    None => wanted.push((at, index)),
                }
            }
        }
        if wanted.is_empty() {
            return Ok(records);
        }
        wanted.sort_unstable();
        let keys: Vec<_> = wanted.iter().map(|(at, _)| at.to_bytes()).collect();
        let found = self.columns.get_many(Column::Values, &keys)?;
        for ((_, index), record) in wanted.into_iter().zip(found) {
            let stored = stored[index].as_ref();
            let stub = record::parse_in(Column::Values, stored, stored)?;
            records[index] = check(&stub, record).map(Whole::Pinned);
        }
        Ok(records)
    }

    fn staged_at(self, at: Revision) -> Option<&'a Bytes> {
        let found = self.staged.binary_search_by_key(&at, |(put_at, _)| *put_at);
        found.ok().map(|index| &self.staged[index].1)
    }
}

/// Like [`Values`], for a scan in revision order. Its iterator reads each block of `Values` once,
/// and evicts nothing from the caches.
pub(crate) struct ValueScan<'a> {
    columns: Columns<'a>,
    /// At the last record that was read. A store without large values may lack the column.
    rows: Option<Rows<'a>>,
    /// The size of the records that `rows` has returned.
    read_bytes: usize,
}

impl<'a> ValueScan<'a> {
    pub(crate) fn new(columns: Columns<'a>) -> ValueScan<'a> {
        ValueScan {
            columns,
            rows: None,
            read_bytes: 0,
        }
    }

    /// Returns `stored` itself if it is a record, or reads the whole record if it is a stub.
    pub(crate) fn whole<'s>(&'s mut self, stored: &'s [u8]) -> Result<&'s [u8], StorageError> {
        if !record::is_stub(stored) {
            return Ok(stored);
        }
        let stub = record::parse_in(Column::Values, stored, stored)?;
        let row_key = stub.put_at().to_bytes();

        if self.read_bytes >= ITERATOR_BYTES {
            *self = ValueScan::new(self.columns);
        }
        self.read_bytes += record::whole_len(stored);

        let open = || self.columns.rows(Column::Values, Bounds::default().bulk());
        let rows = self.rows.get_or_insert_with(open);
        // The next row is usually the wanted one, and a step is much cheaper than a seek. If it is
        // not, its value is read in vain.
        if rows.row()?.is_some() {
            rows.step();
        }
        if rows.row()?.is_none_or(|(key, _)| key != row_key) {
            rows.seek(&row_key);
        }

        let row = rows.row()?.filter(|(key, _)| *key == row_key);
        check(&stub, row.map(|(_, record)| record))
    }
}

/// The number of records in the next batch: at least one.
fn batch_len(stored: &[Bytes]) -> usize {
    let mut bytes = 0;
    let fits = |stored: &&Bytes| {
        let has_room = bytes < BATCH_BYTES;
        bytes += record::whole_len(stored);
        has_room
    };
    stored.iter().take_while(fits).count()
}

/// Checks that a record exists and matches its stub.
fn check<R: Deref<Target = [u8]>>(stub: &Fields<'_>, record: Option<R>) -> Result<R, StorageError> {
    let len = stub.stub.map(|head| head.whole_len);
    let prefix = &stub.record[..stub.before_value];
    let problem = match record {
        Some(record) if len == Some(record.len()) && record.starts_with(prefix) => {
            return Ok(record);
        }
        Some(_) => "the record does not match its stub",
        None => "the record is missing",
    };
    let row_key = stub.put_at().to_bytes();
    Err(StorageError::corrupt(Column::Values, &row_key, problem))
}
