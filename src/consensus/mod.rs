//! Orders commands, makes them durable, applies them.
//!
//! Owns raft, the raft log and the threads around the machine; nobody else
//! knows which raft it is. It promises, for each command, one place in the
//! order, a reply only after the change is durable and applied, and no further
//! write after a failed one. What a command means is the machine's business;
//! who hears of its effects is wired in `node`.
//!
//! | where | what it owns |
//! |---|---|
//! | `proposer` | the handle by which everybody else proposes, reads safely and looks |
//! | `threads/` | the loops around raft, log and machine, and the queues between them |
//! | `replica/` | what a member does with what happens to it: no thread, no clock, no disk |
//! | `log/` | the raft log on disk, and how a start brings it and the state together |
//! | `transport/` | the connections to the other members, and the service they call |
//! | `transfer/` | the whole state on its way from one member to another |
//! | `shared/` | what threads and callers may read at any time |
//! | `stepped` | a member without threads and clock, for simulations |
//!
//! ```text
//!  proposer ──> threads/drive ──> threads/log_writer ──> log
//!                 │  ^ replica          │ durable
//!    transport <──┘  └──────────────────┘
//!                 └──> threads/apply ──> machine, then the replies
//! ```
//!
//! A single server is a group of one voter, so there is no other write path
//! than this one. On start it wins the election at once, and its first entry
//! commits all that the log holds: then the entries that the store has not
//! seen are applied again. Who belongs to the group is part of the machine's
//! state, as of what is applied; a member whose state names nobody joins one,
//! and waits for the others to send theirs.

mod log;
mod proposer;
#[doc(hidden)]
pub mod replica;
mod settings;
mod shared;
#[doc(hidden)]
pub mod stepped;
#[cfg(test)]
mod tests;
mod threads;
pub mod transfer;
pub mod transport;

use thiserror::Error;

use crate::machine::CommandError;
use crate::storage::StorageError;
use threads::drive::DriveEvent;
use threads::queue::{Receiver, Sender, bounded};

pub use log::LogError;
pub use proposer::{Batch, Consensus, timeout_at};
pub use replica::Progress;
pub use settings::{ConsensusSettings, ENTRIES_PER_FLUSH};
pub use shared::GroupStatus;
pub use threads::{Threads, start};
pub use transfer::{NoSnapshots, SnapshotInstaller, SnapshotSource};
pub use transport::{
    Full, NoPeers, Peer, PeerCalls, PeerInbox, PeerLink, PeerTransport, Peers, SnapshotOutbox,
    SnapshotReceiver, SnapshotReplies, Transport, members_of,
};

/// What consensus needs of the network.
pub struct Links {
    pub transport: Box<dyn Transport>,
    pub source: Box<dyn SnapshotSource>,
    pub installer: Box<dyn SnapshotInstaller>,
}

impl Links {
    /// For a member that is alone and stays so.
    pub fn none() -> Links {
        Links {
            transport: Box::new(NoPeers),
            source: Box::new(NoSnapshots),
            installer: Box::new(NoSnapshots),
        }
    }
}

/// The receiving end of a [`PeerInbox`], for [`start`].
pub struct Events {
    sender: Sender<DriveEvent>,
    receiver: Receiver<DriveEvent>,
}

/// Where messages of peers will come in.
pub fn inbox() -> (PeerInbox, Events) {
    let (sender, receiver) = bounded(proposer::INBOX_CAPACITY);
    let inbox = PeerInbox::new(sender.clone());
    (inbox, Events { sender, receiver })
}

/// Why consensus could not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("starting raft: {0}")]
    Raft(#[from] raft::Error),
    #[error("starting a thread: {0}")]
    Thread(#[from] std::io::Error),
    /// Log and store are not of the same member, or one was exchanged.
    #[error(
        "the raft log holds entries {first} to {last}, but the store has applied up to {applied}: \
         they do not belong together"
    )]
    LogMismatch { first: u64, last: u64, applied: u64 },
    #[error("entry {index} of the raft log is not the one the store has applied last")]
    OtherHistory { index: u64 },
    #[error("the raft log belongs to member {owner:x}, not to {member_id:x}")]
    ForeignLog { owner: u64, member_id: u64 },
}

/// Why a proposal has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Applied, and refused by the machine: nothing has changed.
    #[error(transparent)]
    Rejected(CommandError),
    #[error("request is too large")]
    TooLarge,
    #[error("too many requests")]
    TooManyRequests,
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
    /// Only the leader can do this.
    #[error("not leader")]
    NotLeader,
    /// Not every member knows this command yet.
    #[error("not capable")]
    NotCapable,
    #[error("server stopped")]
    Stopped,
}
