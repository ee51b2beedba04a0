//! The byte formats of the key space. `docs/internals/on-disk.md` shows how they fit together.
//!
//! A `record` is a key's state after a change, and a `log_row` is one change with its predecessor.
//! `meta` has the store's own rows. `etcd_row` is a change as etcd's database stores it.

pub(super) mod etcd_row;
pub(super) mod log_row;
pub(super) mod meta;
pub(super) mod record;
