//! What a leader keeps for its followers: the appends and snapshots in transit, and the entries that
//! they still need.

pub(super) mod in_flight;
pub(super) mod transfers;
pub(super) mod trimming;
