//! Writes that are applied to all columns atomically.

use bytes::Bytes;

use super::Column;

/// Adds `Meta` rows to a batch. The lease and user tables write through this trait, so that they do
/// not depend on `mvcc`.
pub trait MetaRows {
    fn put_meta(&mut self, key: &[u8], value: &[u8]);
    fn delete_meta(&mut self, key: &[u8]);
    /// Deletes `from <= key < to`, including rows put earlier in this batch. A range tombstone
    /// slows later reads, so use this only to delete thousands of rows.
    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]);
}

/// An ordered list of operations, which [`Engine::write`](super::Engine::write) applies
/// atomically.
///
/// Keys and values are copied into one buffer, except for values passed to `put_shared`. We do not
/// use RocksDB's `WriteBatch` directly, because each of its calls needs a column handle, which
/// borrows the engine.
#[derive(Default)]
pub struct Batch {
    buffer: Vec<u8>,
    /// The values of the operations of kind `PutShared`, in their order.
    shared: Vec<Bytes>,
    shared_bytes: usize,
    operations: Vec<Operation>,
}

/// An operation's key and value are the next `key_len + value_len` bytes of the batch's buffer.
struct Operation {
    column: Column,
    kind: OperationKind,
    key_len: usize,
    value_len: usize,
}

#[derive(Clone, Copy)]
enum OperationKind {
    Put,
    /// A put whose value is the next element of `Batch::shared`.
    PutShared,
    Delete,
    /// The operation's value holds the exclusive end of the range.
    DeleteRange,
}

impl MetaRows for Batch {
    fn put_meta(&mut self, key: &[u8], value: &[u8]) {
        self.put(Column::Meta, key, value);
    }

    fn delete_meta(&mut self, key: &[u8]) {
        self.delete(Column::Meta, key);
    }

    fn delete_meta_range(&mut self, from: &[u8], to: &[u8]) {
        self.delete_range(Column::Meta, from, to);
    }
}

impl Batch {
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Preallocates for the given number of operations and bytes of copied keys and values.
    pub fn with_capacity(operations: usize, bytes: usize) -> Batch {
        Batch {
            buffer: Vec::with_capacity(bytes),
            shared: Vec::with_capacity(operations),
            shared_bytes: 0,
            operations: Vec::with_capacity(operations),
        }
    }

    pub fn put(&mut self, column: Column, key: &[u8], value: &[u8]) {
        self.put_parts(column, key, &[value]);
    }

    /// A put whose value is the concatenation of `parts`.
    pub fn put_parts(&mut self, column: Column, key: &[u8], parts: &[&[u8]]) {
        self.push(column, OperationKind::Put, key, parts);
    }

    /// A put that does not copy its value.
    pub fn put_shared(&mut self, column: Column, key: &[u8], value: Bytes) {
        self.push(column, OperationKind::PutShared, key, &[]);
        self.shared_bytes += value.len();
        self.shared.push(value);
    }

    pub fn delete(&mut self, column: Column, key: &[u8]) {
        self.push(column, OperationKind::Delete, key, &[]);
    }

    /// Deletes `from <= key < to`. Does nothing if `from >= to`.
    pub fn delete_range(&mut self, column: Column, from: &[u8], to: &[u8]) {
        if from < to {
            self.push(column, OperationKind::DeleteRange, from, &[to]);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The size of all keys and values.
    pub fn byte_size(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    /// Whether work that writes in steps should end its step. A count of rows is no bound, because
    /// a key may have a megabyte, and a batch is in memory three times while it is written.
    pub(crate) fn is_full(&self) -> bool {
        const FULL_BYTES: usize = 1 << 20;
        self.byte_size() >= FULL_BYTES
    }

    pub(super) fn deletes_values(&self) -> bool {
        use OperationKind::{Delete, DeleteRange};
        let mut operations = self.operations.iter();
        operations.any(|it| it.column == Column::Values && matches!(it.kind, Delete | DeleteRange))
    }

    /// The keys that the batch puts into `column`.
    pub(super) fn put_keys(&self, column: Column) -> impl Iterator<Item = &[u8]> {
        use OperationKind::{Put, PutShared};
        let mut rest = self.buffer.as_slice();
        self.operations.iter().filter_map(move |it| {
            let key = &rest[..it.key_len];
            rest = &rest[it.key_len + it.value_len..];
            (it.column == column && matches!(it.kind, Put | PutShared)).then_some(key)
        })
    }

    fn push(&mut self, column: Column, kind: OperationKind, key: &[u8], parts: &[&[u8]]) {
        self.buffer.extend_from_slice(key);
        let value_start = self.buffer.len();
        for part in parts {
            self.buffer.extend_from_slice(part);
        }
        let value_len = self.buffer.len() - value_start;
        self.operations.push(Operation {
            column,
            kind,
            key_len: key.len(),
            value_len,
        });
    }

    pub(super) fn to_rocksdb<'e>(
        &self,
        handle: impl Fn(Column) -> &'e rocksdb::ColumnFamily,
    ) -> rocksdb::WriteBatch {
        // Reserve room for RocksDB's record headers, so that the batch is allocated only once.
        const HEADER_BYTES: usize = 16;
        let mut batch = rocksdb::WriteBatch::with_capacity_bytes(
            self.byte_size() + HEADER_BYTES * (self.operations.len() + 1),
        );
        let mut shared = self.shared.iter();
        let handles = Column::ALL.map(handle);
        let mut rest = self.buffer.as_slice();
        for operation in &self.operations {
            let (key, after_key) = rest.split_at(operation.key_len);
            let (value, after_value) = after_key.split_at(operation.value_len);
            rest = after_value;
            let column = handles[operation.column as usize];
            match operation.kind {
                OperationKind::Put => batch.put_cf(column, key, value),
                OperationKind::PutShared => {
                    let value = shared.next().expect("one for each such operation");
                    batch.put_cf(column, key, value);
                }
                OperationKind::Delete => batch.delete_cf(column, key),
                OperationKind::DeleteRange => batch.delete_range_cf(column, key, value),
            }
        }
        batch
    }
}
