//! Leases, their attached keys and their deadlines.
//!
//! The module has two halves that share no state. [`table`] is replicated: it stores each lease
//! with its granted TTL and attached keys, belongs to the state machine, and uses no clock.
//! [`lessor`] is local to this member: it tracks deadlines and handles keep-alives.
//!
//! The lessor learns of grants and revocations as they are applied. `chores::expire_leases` asks it
//! for expired leases and proposes their revocation, in batches of limited size.
//!
//! The table keeps the keys of each lease in [`attachments`], where other threads can read them.

pub(crate) mod attachments;
pub(crate) mod lessor;
pub(crate) mod table;

pub use lessor::{Lessor, Renewal};
