//! Why the archive could not be read or written. An error about an object names it.

use std::io;

use thiserror::Error;

use crate::formats::snapshot::SaveError;
use crate::formats::wal::WalError;
use crate::state::mvcc::ReadError;
use crate::state::storage::{OpenError, StorageError};

#[derive(Debug, Error)]
pub(crate) enum ArchiveError {
    /// The URL or the key file cannot be used.
    #[error("{0}")]
    Settings(String),
    /// A request has failed, and may succeed later.
    #[error("cannot {verb} {object}: {reason}")]
    Request {
        verb: &'static str,
        object: String,
        reason: String,
    },
    /// The object is missing or damaged, or needs another key or release.
    #[error("{object} {problem}")]
    Object { object: String, problem: String },
    /// The archive does not have the wanted moment, or has it in several lines.
    #[error("{0}")]
    Target(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Save(#[from] SaveError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("a task was interrupted: {0}")]
    Task(#[from] tokio::task::JoinError),
}

impl ArchiveError {
    /// Appends advice to an error about a bad object. Other errors are returned unchanged.
    pub(super) fn advising(mut self, advice: &str) -> ArchiveError {
        if let ArchiveError::Object { problem, .. } = &mut self {
            *problem += &format!("; {advice}");
        }
        self
    }
}

/// Separates a bad object, which a retry cannot repair, from all other errors.
pub(super) fn unless_bad_object<T>(
    outcome: Result<T, ArchiveError>,
) -> Result<Result<T, String>, ArchiveError> {
    match outcome {
        Err(error @ ArchiveError::Object { .. }) => Ok(Err(error.to_string())),
        outcome => outcome.map(Ok),
    }
}
