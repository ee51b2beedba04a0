//! Decodes the keys and values of `Meta` rows. The `key` parameter is used only in errors.

use crate::state::storage::{Column, StorageError};

pub(super) fn message<M: prost::Message + Default>(
    key: &[u8],
    row: &[u8],
) -> Result<M, StorageError> {
    M::decode(row).map_err(|error| StorageError::corrupt(Column::Meta, key, error.to_string()))
}

/// Decodes a big-endian number.
pub(super) fn number(key: &[u8], bytes: &[u8], problem: &str) -> Result<u64, StorageError> {
    let number = bytes.try_into().map(u64::from_be_bytes);
    number.map_err(|_| StorageError::corrupt(Column::Meta, key, problem))
}
