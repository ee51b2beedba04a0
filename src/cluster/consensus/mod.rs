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
pub(crate) mod replica;
mod settings;
mod shared;
mod snapshot;
pub(crate) mod stepped;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
mod ticket;

pub use error::{ConsensusStartError, ProposeError};
pub(super) use outbox::MAX_WAITING_BYTES;
pub use outbox::{Peer, Transport};
pub use proposer::Consensus;
pub(crate) use proposer::ProposalBatch;
#[cfg(test)]
pub(super) use queues::inbox::{DriveEvent, Events, Full};
pub use queues::inbox::{PeerInbox, inbox};
pub(crate) use replica::ServingState;
pub use settings::ConsensusSettings;
pub(crate) use settings::ENTRIES_PER_FLUSH;
pub(crate) use shared::GroupStatus;
pub use snapshot::{SnapshotInstaller, SnapshotSource};
#[cfg(test)]
pub(crate) use tests::fixture::NoSnapshots;
pub(crate) use threads::Threads;
pub use threads::assembly::{Links, MemberParts, open_log};
pub(crate) use threads::{runtime::DriveRuntime, start};
