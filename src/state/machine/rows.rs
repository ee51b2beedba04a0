//! Decodes the numbers in the keys and values of `Meta` rows. `key` is used only in errors.

use crate::state::storage::{Column, StorageError};

/// Decodes a big-endian number.
pub(super) fn number(key: &[u8], bytes: &[u8], problem: &str) -> Result<u64, StorageError> {
    let number = bytes.try_into().map(u64::from_be_bytes);
    number.map_err(|_| StorageError::corrupt(Column::Meta, key, problem))
}
