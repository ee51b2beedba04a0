//! Errors in sending and receiving a snapshot, and how the receiver reports its errors to the
//! sender.

use std::io;

use thiserror::Error;
use tokio::task::JoinError;
use tonic::Status;

use super::STALL_LIMIT;
use crate::formats::snapshot::{PeerSnapshotError, SaveError};
use crate::state::storage::OpenError;
use crate::state::storage::data_dir::FORMAT_VERSION;

/// Why a snapshot was not delivered.
#[derive(Debug, Error)]
pub(super) enum SendError {
    #[error("this member is shutting down")]
    Closing,
    #[error("the peer transport has not started yet")]
    NotConnected,
    #[error("the snapshot's checkpoint was replaced or has expired")]
    Gone,
    #[error("the leader or the members have changed since raft asked for a snapshot")]
    Outdated,
    #[error("this member's data was found wrong during the transfer")]
    WrongData,
    #[error("cannot read the checkpoint: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Database(#[from] PeerSnapshotError),
    #[error(transparent)]
    Save(#[from] SaveError),
    /// The receiver refused the snapshot, or the connection broke.
    #[error("{0}")]
    Call(#[from] Status),
    #[error("the receiver did not respond within {} s", STALL_LIMIT.as_secs())]
    Stalled,
    #[error("the receiver ended the call before the snapshot was complete")]
    Ended,
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

#[derive(Debug, Error)]
pub(super) enum ReceiveError {
    #[error("{0}")]
    Header(&'static str),
    #[error("invalid file name in the snapshot: {0}")]
    Name(String),
    #[error(
        "the snapshot is in data format {0}, but the receiver reads formats up to {FORMAT_VERSION}; \
         upgrade the receiver to the release of the leader"
    )]
    Format(u32),
    #[error("no snapshot data received for {} s", STALL_LIMIT.as_secs())]
    Stalled,
    #[error("another snapshot is being received")]
    Busy,
    #[error("cancelled by a snapshot from a newer leader")]
    TakenOver,
    #[error("bad snapshot chunk at offset {offset} of file {file}: {problem}")]
    Chunk {
        file: u32,
        offset: u64,
        problem: &'static str,
    },
    #[error("the sender ended the call before the snapshot was complete")]
    Short,
    #[error(
        "no space left on the receiver's disk for the snapshot; make room, delete any folder member/snap/set-aside*, \
         or compact the history; if the disk cannot hold two copies of the store, replace that member"
    )]
    NoSpace,
    #[error("cannot write the snapshot: {0}")]
    Write(io::Error),
    #[error(transparent)]
    Database(#[from] PeerSnapshotError),
    #[error("the received snapshot cannot be used: {0}")]
    Unsound(OpenError),
    #[error("the receiver's queue of raft messages is full")]
    InboxFull,
    #[error("{0}")]
    Call(Status),
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> ReceiveError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ReceiveError::NoSpace,
            _ => ReceiveError::Write(error),
        }
    }
}

impl ReceiveError {
    /// The status that the sender gets.
    pub(super) fn to_status(&self) -> Status {
        let text = self.to_string();
        match self {
            ReceiveError::Header(_) | ReceiveError::Name(_) => Status::invalid_argument(text),
            ReceiveError::NoSpace => Status::resource_exhausted(text),
            ReceiveError::TakenOver | ReceiveError::Short | ReceiveError::Stalled => {
                Status::aborted(text)
            }
            ReceiveError::Chunk { .. } | ReceiveError::Unsound(_) => Status::data_loss(text),
            ReceiveError::Write(_) | ReceiveError::Format(_) | ReceiveError::Database(_) => {
                Status::failed_precondition(text)
            }
            ReceiveError::Busy | ReceiveError::InboxFull => Status::unavailable(text),
            ReceiveError::Call(status) => status.clone(),
        }
    }
}
