//! Decodes the parts of rows in `Meta`. Errors name the row's `key`.

use crate::storage::{Column, StorageError};

pub(super) fn message<M: prost::Message + Default>(
    key: &[u8],
    row: &[u8],
) -> Result<M, StorageError> {
    M::decode(row).map_err(|error| StorageError::corrupt(Column::Meta, key, error.to_string()))
}

/// A big-endian number.
pub(super) fn number(key: &[u8], bytes: &[u8], problem: &str) -> Result<u64, StorageError> {
    let number = bytes.try_into().map(u64::from_be_bytes);
    number.map_err(|_| StorageError::corrupt(Column::Meta, key, problem))
}
