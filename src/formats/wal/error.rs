//! Why the log cannot be opened, read or written.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::state::storage::data_dir::pinned::with_real_paths;
use crate::state::storage::{DiskFailure, FailureKind};

const WAY_OUT: &str =
    "remove this member and add it again with empty directories, or restore a snapshot";

/// An error of the raft log.
#[derive(Debug, Error)]
pub enum WalError {
    #[error("cannot {action} the raft log at {path}: {source}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{0} is in use by another process; stop that process first")]
    Locked(PathBuf),
    #[error("{path} is damaged at byte {offset}: {problem}; {WAY_OUT}")]
    Damaged {
        path: PathBuf,
        offset: u64,
        problem: &'static str,
    },
    #[error("the segment before {0} is missing; {WAY_OUT}")]
    MissingSegment(PathBuf),
    #[error("the raft log in {dir} lacks entry {index}; {WAY_OUT}")]
    MissingEntry { dir: PathBuf, index: u64 },
    #[error("{0} contains no raft log; check --wal-dir, or {WAY_OUT}")]
    NoLog(PathBuf),
    #[error("the raft log belongs to member {owner:x}, not to {member_id:x}; check --wal-dir")]
    OtherMember { owner: u64, member_id: u64 },
    #[error(
        "etcd wrote the raft log in {0}; pass the --data-dir that belongs to it, or another \
         --wal-dir"
    )]
    WrittenByEtcd(PathBuf),
    /// The original error was returned to an earlier caller, which has reported it.
    #[error("an earlier write of the raft log has failed")]
    FailedBefore,
}

impl WalError {
    /// Only a failed read can show damage.
    pub(crate) fn kind(&self) -> FailureKind {
        match self {
            WalError::Damaged { .. } => FailureKind::Corrupt,
            // Its volume may not be mounted yet.
            WalError::NoLog(_) => FailureKind::Unreadable,
            WalError::Io {
                action: "open" | "read",
                source,
                ..
            } => FailureKind::of(source),
            _ => FailureKind::Other,
        }
    }

    pub(super) fn failure(&self) -> DiskFailure {
        DiskFailure {
            kind: self.kind(),
            file: None,
            text: self.finding(),
        }
    }

    /// The message without its advice, for a caller that has its own.
    pub(crate) fn finding(&self) -> String {
        let text = self.to_string();
        let finding = text.trim_end_matches(WAY_OUT).trim_end_matches(", or ");
        with_real_paths(finding.trim_end_matches("; ")).into_owned()
    }

    /// Returns a closure for `map_err` that adds the action and the path to an I/O error.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> WalError {
        move |source| WalError::Io {
            action,
            path: path.into(),
            source,
        }
    }
}
