//! Copies of a running member's state.
//!
//! The member makes a `checkpoint` itself. A `live_copy` is made by another program, so its
//! `manifest` may name files that are missing.
//! `damaged` reads what is left of a store.

mod checkpoint;
pub(super) mod damaged;
pub(super) mod live_copy;
pub(super) mod manifest;
mod manifest_records;
