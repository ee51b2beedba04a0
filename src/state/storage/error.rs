//! Errors of the storage layer.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::Column;
use super::disk::failure::{DiskFailure, FailureKind};
use crate::state::storage::data_dir::pinned::with_real_paths;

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

    pub(crate) fn failure(&self) -> DiskFailure {
        let text = self.to_string();
        match self {
            StorageError::Engine(_) | StorageError::Files { .. } => DiskFailure::parse(&text),
            // Such a row has passed its checksum, so every member may have it.
            StorageError::Corrupt { .. } | StorageError::Newer(_) => DiskFailure {
                kind: FailureKind::Other,
                file: None,
                text,
            },
        }
    }

    /// Whether a read has failed because a file has lost its content.
    pub(crate) fn is_damage(&self) -> bool {
        self.failure().kind.is_damage()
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

impl OpenError {
    /// Whether the disk is full.
    pub(crate) fn lacks_space(&self) -> bool {
        match self {
            OpenError::Io { source, .. } => FailureKind::of(source) == FailureKind::Full,
            OpenError::Storage(error) => error.failure().kind == FailureKind::Full,
            OpenError::Refused { .. } => false,
        }
    }
}
