//! The data, and how commands change it.
//!
//! The same commands in the same order give the same state on every member. This layer knows
//! nothing of raft, peers or connections. Beside the replicated data, it holds what each member
//! derives for itself: watchers, lease deadlines and tokens.
//!
//! ```text
//!  command ──> machine ──> mvcc    keys and their history ──> watch    events for watchers
//!                 ├──────> lease   leases and their keys
//!                 └──────> auth    users and roles
//!                            │
//!                         storage  RocksDB and the data directory, below all three
//! ```
//!
//! [`log_id`] names the entry of the raft log up to which a state is applied.

pub(crate) mod auth;
pub(crate) mod lease;
pub(crate) mod log_id;
pub(crate) mod machine;
pub(crate) mod mvcc;
pub(crate) mod storage;
pub(crate) mod watch;
