//! The queues that connect callers, the transport and the threads.
//!
//! | file | contains |
//! |---|---|
//! | `channel` | a bounded channel that never spins |
//! | `inbox` | the events of the drive loop, among them the messages of peers |
//! | `callers` | proposals and reads that the drive loop has not taken yet |
//! | `readers` | reads that wait until their index is applied |
//! | `waiter` | how a caller gets its reply |

pub(super) mod callers;
pub(super) mod channel;
pub(super) mod inbox;
pub(super) mod readers;
pub(super) mod waiter;
