//! Errors of the storage layer.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::Column;
use super::disk::failure::{DiskFailure, FailureKind, READING_TEXTS, data_file_name};
use crate::state::storage::data_dir::pinned::with_real_paths;

/// An I/O failure or corrupt data. These errors are local to one member, so they must never become
/// a command's reply. During apply they stop the member.
#[derive(Error, Debug, Clone, PartialEq, Eq)]
pub enum StorageError {
    /// RocksDB gives its errors only as text, from which their kind is parsed.
    #[error("storage engine: {}", with_real_paths(.0))]
    Engine(String),
    /// A failure that our own code has met in a file or a folder.
    #[error("{}", with_real_paths(&format!("{}: {problem}", path.display())))]
    Files {
        path: PathBuf,
        problem: String,
        kind: FailureKind,
    },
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
            StorageError::Engine(_) => DiskFailure::parse(&text),
            StorageError::Files { path, kind, .. } => DiskFailure {
                kind: *kind,
                file: data_file_name(path),
                text,
            },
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

    /// A write of RocksDB also fails if a merge has met a damaged file. This tells the two apart.
    pub(super) fn is_of_a_read(&self) -> bool {
        let StorageError::Engine(text) = self else {
            return false;
        };
        READING_TEXTS.iter().any(|words| text.contains(words))
    }

    /// A file with a wrong content. Operators search for RocksDB's word for that.
    pub(super) fn damaged(path: &Path, problem: &str) -> StorageError {
        StorageError::Files {
            path: path.to_path_buf(),
            problem: format!("Corruption: {problem}"),
            kind: FailureKind::Corrupt,
        }
    }

    pub(super) fn files(path: &Path, error: &io::Error) -> StorageError {
        let kind = match FailureKind::of(error) {
            // An early end may be that of a sort's temporary file. A reader that knows better
            // reports `damaged` itself.
            FailureKind::Corrupt if error.raw_os_error().is_none() => FailureKind::Other,
            kind => kind,
        };
        StorageError::Files {
            path: path.to_path_buf(),
            problem: error.to_string(),
            kind,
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
