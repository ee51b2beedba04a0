//! Orders commands, makes them durable, and applies them.
//!
//! All members apply the commands in the same order. A command's reply is sent only after the
//! change is durable and applied. After a failed write, no further write is accepted. The state
//! machine (`machine`) defines what a command means, and `node` passes the command's effects on to
//! the other modules.
//!
//! | module | job |
//! |---|---|
//! | `threads/` | the loops around raft, the log and the machine |
//! | `stepped` | the same loops without threads or a clock, for simulations |
//! | `proposer` | the public handle: propose, linearizable read, status |
//! | `transfer/` | sends and receives snapshots |
//! | `transport/` | the connections to the other members, and the service they call |
//! | `shared/` | the status that threads and callers read at any time |
//! | `queues/` | the queues between all of the above |
//! | `log/` | opens the log ([`crate::wal`]) and makes it agree with the store |
//! | `replica/` | raft and the rules around it, without threads, clock or disk |
//! | `snapshot` | how raft asks for a snapshot, and how one is installed |
//!
//! ```text
//!  proposer ──> threads/drive ──> threads/log_writer ──> wal
//!                 │  ^ replica          │ durable
//!    transport <──┘  └──────────────────┘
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
mod log;
mod proposer;
mod queues;
#[doc(hidden)]
pub mod replica;
mod settings;
mod shared;
mod snapshot;
#[doc(hidden)]
pub mod stepped;
#[cfg(test)]
mod tests;
mod threads;
pub mod transfer;
pub mod transport;

pub use error::{ConsensusStartError, ProposeError};
pub use proposer::{Consensus, ProposalBatch, timeout_at};
pub use queues::inbox::{Events, Full, PeerInbox, inbox};
pub use replica::Progress;
pub use settings::{ConsensusSettings, ENTRIES_PER_FLUSH};
pub use shared::GroupStatus;
pub use snapshot::{SnapshotInstaller, SnapshotSource};
#[cfg(test)]
pub(crate) use tests::fixture::NoSnapshots;
pub use threads::assembly::Links;
pub use threads::{Threads, start};
pub use transport::{Peer, PeerCalls, PeerInquiry, PeerTransport, Peers, Transport, members_of};
