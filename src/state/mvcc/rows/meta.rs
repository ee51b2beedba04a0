//! The rows of the `Meta` column that belong to the key space.

use crate::state::log_id::LogId;
use crate::state::storage::{Batch, Column, Lookup, StorageError};

/// Index and term (u64, u64) of the last raft entry in the state.
pub(crate) const APPLIED: &[u8] = b"applied";
/// The compacted revision (i64).
pub(crate) const COMPACT_SCHEDULED: &[u8] = b"compact/scheduled";
/// The revision (i64) of the last compaction whose rows have all been removed.
pub(crate) const COMPACT_FINISHED: &[u8] = b"compact/finished";
/// The revision (i64) of the [bump row](crate::state::mvcc::whole_store::scan), if the store has
/// one.
pub(crate) const BUMPED: &[u8] = b"bumped";

/// Reads a row that holds a revision.
pub(crate) fn read_revision(state: &impl Lookup, name: &[u8]) -> Result<Option<i64>, StorageError> {
    Ok(read_array(state, name, "not eight bytes")?.map(i64::from_be_bytes))
}

/// Records the index and term of the last applied entry.
pub(crate) fn put_applied(batch: &mut Batch, index: u64, term: u64) {
    let applied = u128::from(index) << 64 | u128::from(term);
    batch.put(Column::Meta, APPLIED, &applied.to_be_bytes());
}

/// The last applied entry; zeros on a new store.
pub(crate) fn applied_in(state: &impl Lookup) -> Result<LogId, StorageError> {
    let applied = read_array(state, APPLIED, "not sixteen bytes")?.map_or(0, u128::from_be_bytes);
    Ok(LogId {
        index: (applied >> 64) as u64,
        term: applied as u64,
    })
}

fn read_array<const N: usize>(
    state: &impl Lookup,
    name: &[u8],
    problem: &str,
) -> Result<Option<[u8; N]>, StorageError> {
    let row = state.get(Column::Meta, name)?.map(Vec::try_into);
    row.transpose()
        .map_err(|_| StorageError::corrupt(Column::Meta, name, problem))
}
