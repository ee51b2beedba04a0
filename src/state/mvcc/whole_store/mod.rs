//! Work on all rows at once, for snapshots, hashes and tools.
//!
//! `scan` yields the changes that etcd's database would hold, and `hash` hashes them. `load` fills
//! an empty store with such changes. `check` verifies every row, and `current_keys` compares the
//! keys of a running store with its history. `rescue` copies the sound rows of a damaged store.
//! `bump` raises the revision of a restored one.

pub(super) mod bump;
pub(super) mod check;
mod current_keys;
pub(super) mod hash;
pub(super) mod load;
pub(super) mod rescue;
pub(super) mod scan;
