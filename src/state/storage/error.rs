//! Errors of the storage layer.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::Column;
use crate::state::storage::data_dir::pinned::with_real_paths;

const IO_ERROR: &str = "Input/output error";

/// Whether this is the text of an error with EIO. Unlike wrong content, that may pass.
pub(crate) fn is_io_error(text: &str) -> bool {
    text.contains(IO_ERROR)
}

/// An I/O failure or corrupt data. These errors are local to one member, so they must never become
/// a command's reply. During apply they stop the member.
#[derive(Error, Debug, Clone, PartialEq, Eq)]
pub enum StorageError {
    #[error("storage engine: {}", with_real_paths(.0))]
    Engine(String),
    /// The files of the state could not be moved or made durable.
    #[error("{}", with_real_paths(&format!("{}: {problem}", path.display())))]
    Files { path: PathBuf, problem: String },
    /// The state belongs to a cluster version that this release does not support.
    #[error("invalid downgrade: {0}")]
    Newer(String),
    #[error("corrupt row in column {column}, key {key}: {problem}")]
    Corrupt {
        column: &'static str,
        key: String,
        problem: String,
    },
}

impl StorageError {
    /// A row that breaks an invariant. The key is shown escaped.
    pub fn corrupt(column: Column, key: &[u8], problem: impl Into<String>) -> StorageError {
        StorageError::Corrupt {
            column: column.name(),
            key: format!("\"{}\"", key.escape_ascii()),
            problem: problem.into(),
        }
    }

    /// Whether a read has failed because a file has lost its content. RocksDB's C API tells the kind
    /// of an error only in its text.
    pub(crate) fn is_damage(&self) -> bool {
        const SIGNS: [&str; 3] = ["Corruption: ", "No such file or directory", IO_ERROR];
        let (StorageError::Engine(text) | StorageError::Files { problem: text, .. }) = self else {
            return false;
        };
        SIGNS.iter().any(|sign| text.contains(sign))
    }

    /// A file with a wrong content, in RocksDB's words.
    pub(super) fn damaged(path: &Path, problem: &str) -> StorageError {
        StorageError::Engine(format!("Corruption: {}: {problem}", path.display()))
    }

    pub(super) fn files(path: &Path, error: &io::Error) -> StorageError {
        StorageError::Files {
            path: path.to_path_buf(),
            problem: error.to_string(),
        }
    }
}

impl From<rocksdb::Error> for StorageError {
    fn from(error: rocksdb::Error) -> StorageError {
        StorageError::Engine(error.into_string())
    }
}

/// Why a data directory could not be opened; the texts are for an operator.
#[derive(Error, Debug)]
pub enum OpenError {
    #[error("data directory {path}: {problem}")]
    Refused { path: PathBuf, problem: String },
    #[error("data directory {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Storage(#[from] StorageError),
}
