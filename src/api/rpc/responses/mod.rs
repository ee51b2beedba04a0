//! Builds large responses without delaying other calls or exhausting the memory.
//!
//! `reader` chooses the thread for a read, `metered` stops a transaction that reads too much, and
//! `blocking` runs long work. A `list` is encoded from `fields` as the client reads it, and
//! `deferred` fetches large values only then. Each response holds a `reservation` of `memory`.

pub(super) mod blocking;
pub(super) mod deferred;
pub(super) mod fields;
pub(super) mod list;
pub(super) mod memory;
pub(super) mod metered;
pub(super) mod reader;
pub(super) mod reservation;
