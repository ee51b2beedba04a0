//! The errors that can occur when consensus starts or a command is proposed.

use thiserror::Error;

use crate::formats::wal::WalError;
use crate::limits::Overloaded;
use crate::state::machine::CommandError;
use crate::state::storage::StorageError;

/// Why consensus could not start.
#[derive(Debug, Error)]
pub enum ConsensusStartError {
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot start raft: {0}")]
    Raft(#[from] raft::Error),
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
    #[error(
        "the raft log and the store disagree on committed entry {index}; check --wal-dir, or \
         remove this member and add it again with empty directories"
    )]
    OtherHistory { index: u64 },
}

/// Why a proposal has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// The command was committed, but the state machine refused it. Nothing has changed.
    #[error(transparent)]
    Rejected(CommandError),
    #[error("request is too large")]
    TooLarge,
    #[error("too many requests")]
    TooManyRequests,
    /// The request was withdrawn before a leader could commit it. It is safe to repeat.
    #[error("no leader")]
    NoLeader,
    #[error("leader changed")]
    LeaderChanged,
    #[error("request timed out")]
    Timeout,
    /// The leader was lost while the request waited.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    /// The leader, or a majority, was out of reach while the request waited.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    #[error("request timed out, leader transfer took too long")]
    LeaderTransferTimeout,
    /// The operation requires the leader, and this member is not the leader.
    #[error("not leader")]
    NotLeader,
    /// Not every member supports this command yet.
    #[error("not capable")]
    NotCapable,
    #[error("server stopped")]
    Stopped,
}

impl From<Overloaded> for ProposeError {
    fn from(_: Overloaded) -> ProposeError {
        ProposeError::TooManyRequests
    }
}
