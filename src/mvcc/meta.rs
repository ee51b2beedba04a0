//! The rows of `Meta` that belong to the key space.

use crate::storage::{Batch, Column, Lookup, StorageError};

/// Index and term (u64, u64) of the last raft entry in the state.
pub(super) const APPLIED: &[u8] = b"applied";
/// The compacted revision (i64).
pub(super) const COMPACT_SCHEDULED: &[u8] = b"compact/scheduled";
/// The compaction whose removal is done (i64).
pub(super) const COMPACT_FINISHED: &[u8] = b"compact/finished";

/// Reads a row that holds a revision.
pub(super) fn read_revision(state: &impl Lookup, name: &[u8]) -> Result<Option<i64>, StorageError> {
    state
        .get(Column::Meta, name)?
        .map(|value| parse_revision(name, &value))
        .transpose()
}

fn parse_revision(name: &[u8], value: &[u8]) -> Result<i64, StorageError> {
    let value = value
        .try_into()
        .map_err(|_| StorageError::corrupt(Column::Meta, name, "not eight bytes"))?;
    Ok(i64::from_be_bytes(value))
}

/// Records the index and term of the last applied entry.
pub fn put_applied(batch: &mut Batch, index: u64, term: u64) {
    let applied = u128::from(index) << 64 | u128::from(term);
    batch.put(Column::Meta, APPLIED, &applied.to_be_bytes());
}

/// The index and term of the last applied entry; zeros on a new store.
pub(crate) fn applied_in(state: &impl Lookup) -> Result<(u64, u64), StorageError> {
    let Some(value) = state.get(Column::Meta, APPLIED)? else {
        return Ok((0, 0));
    };
    let value = value
        .as_slice()
        .try_into()
        .map_err(|_| StorageError::corrupt(Column::Meta, APPLIED, "not sixteen bytes"))?;
    let applied = u128::from_be_bytes(value);
    Ok(((applied >> 64) as u64, applied as u64))
}
