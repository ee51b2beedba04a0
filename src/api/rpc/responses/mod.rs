//! Builds large responses without delaying other calls or exhausting the memory.
//!
//! `reader` chooses the thread for a read from an `estimate`, and `write_reply` completes the reply
//! to a write with it. `metered` stops a transaction that reads too much, and `blocking` runs long
//! work. A `list` is encoded from `fields` as the client reads
//! it, and `deferred` fetches large values only then. Each response holds a `reservation` of
//! `memory`. A stalled response gives that up only if it has `waiters`. Replies to writes have a
//! `reply_budget`.

mod blocking;
mod deferred;
mod estimate;
mod fields;
mod list;
mod memory;
mod metered;
mod reader;
mod reply_budget;
mod reservation;
mod waiters;
mod write_reply;

pub(crate) use blocking::max_turns;
pub(super) use blocking::{run_blocking, run_with_permit, spawn_on, spawn_thread};
pub(super) use deferred::MAX_VIEW_WAIT;
pub(super) use fields::{field_bytes, put_field_head};
pub(super) use list::{ListResponse, visit_records};
pub(super) use memory::{HoldError, MemoryBudget, side_budget_bytes};
pub(super) use metered::stop_if;
pub(super) use reader::{KvReader, MAX_DISK_READS};
pub(super) use reply_budget::ReplyBudget;
pub(super) use reservation::{Reservation, SharedReservation};
pub(super) use waiters::Waiters;
