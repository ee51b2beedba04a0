//! The queues that connect callers, the transport and the threads.
//!
//! The channels are flume's, without its feature `spin`. A put wakes several threads in turn, and
//! spinning before each sleep would cost more CPU time than the put.
//!
//! | file | contains |
//! |---|---|
//! | `inbox` | the events of the drive loop, among them the messages of peers |
//! | `callers` | proposals and reads that the drive loop has not taken yet |
//! | `readers` | reads that wait until their index is applied |
//! | `waiter` | how a caller gets its reply |

pub(super) mod callers;
pub(super) mod inbox;
pub(super) mod readers;
pub(super) mod waiter;
