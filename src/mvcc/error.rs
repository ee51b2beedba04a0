//! Errors of reads and compactions.

use crate::storage::StorageError;
use thiserror::Error;

#[derive(Error, Debug, Clone, PartialEq, Eq)]
pub enum ReadError {
    /// The revision is below the compacted one (RNG-10). A compaction must be above it (CMP-1).
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision has not been written yet (RNG-9).
    #[error("the revision is in the future")]
    FutureRevision,
    #[error(transparent)]
    Storage(#[from] StorageError),
}
