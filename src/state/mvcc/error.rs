//! Errors of reads and compactions.

use thiserror::Error;

use crate::state::storage::StorageError;

#[derive(Error, Debug, Clone, PartialEq, Eq)]
pub enum ReadError {
    /// A read is below the compacted revision (RNG-10), or a compaction is not above it (CMP-1).
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision has not been written yet (RNG-9).
    #[error("the revision is in the future")]
    FutureRevision,
    #[error(transparent)]
    Storage(#[from] StorageError),
}
