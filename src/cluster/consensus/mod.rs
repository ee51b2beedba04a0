//! Orders commands, makes them durable, and applies them.
//!
//! All members apply the commands in the same order. A command's reply is sent only after the
//! change is durable on a majority, and applied here. After a failed write, no further write is
//! accepted. The state machine (`machine`) defines what a command means, and `node` passes the
//! command's effects on to the other modules.
//!
//! | module | job |
//! |---|---|
//! | `threads/` | the loops around raft, the log and the machine |
//! | `stepped` | the same loops without threads or a clock, for simulations |
//! | `proposer` | the public handle: propose, linearizable read, status |
//! | `outbox` | the interface for sending to peers, which [`peers`](super::peers) implements |
//! | `shared/` | the status that threads and callers read at any time |
//! | `queues/` | the queues between all of the above |
//! | `log/` | opens the log ([`crate::formats::wal`]) and makes it agree with the store |
//! | `replica/` | raft and the rules around it, without threads, clock or disk |
//! | `snapshot` | how raft asks for a snapshot, and how one is installed |
//! | `ticket` | whether a caller can still withdraw its command |
//!
//! ```text
//!  proposer ──> threads/drive ──> threads/log_writer ──> wal
//!                 │  ^ replica          │ durable
//!       outbox <──┘  └──────────────────┘
//!                 └──> threads/apply ──> machine, then the replies
//! ```
//!
//! A single server is a raft group with one voter, and runs the same code as a cluster member. It
//! wins the election as it starts. Committing the first entry of its new term commits the whole
//! log, and the entries that the store lacks are applied again.
//!
//! The member list is part of the machine's state. A member that has applied nothing is joining,
//! and waits for the leader's snapshot or log.

mod error;
mod histories;
mod log;
mod outbox;
mod proposer;
mod queues;
#[path = "../../released/consensus.rs"]
mod released;
#[doc(hidden)]
pub mod replica;
mod settings;
mod shared;
mod snapshot;
#[doc(hidden)]
pub mod stepped;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
mod ticket;

pub use error::{ConsensusStartError, ProposeError};
pub(super) use outbox::MAX_WAITING_BYTES;
pub use outbox::{Peer, Transport};
pub use proposer::{Consensus, ProposalBatch, timeout_at};
#[cfg(test)]
pub(super) use queues::inbox::DriveEvent;
pub use queues::inbox::{Events, Full, PeerInbox, inbox};
pub use released::start;
pub use replica::Progress;
pub(crate) use replica::ServingState;
pub(crate) use settings::PrivateSettings;
pub use settings::{ConsensusSettings, ENTRIES_PER_FLUSH};
pub use shared::GroupStatus;
pub use snapshot::{SnapshotInstaller, SnapshotSource};
#[cfg(test)]
pub(crate) use tests::fixture::NoSnapshots;
pub use threads::Threads;
pub use threads::assembly::Links;
pub(crate) use threads::{assembly::open_log_checked, runtime::DriveRuntime, start_on};
