//! Converts between the store and etcd's database file.
//!
//! A snapshot file is an etcd database, so etcd and stele can restore each other's snapshots. This
//! module converts between etcd's buckets ([`schema`]) and stele's rows.
//! [`bolt`](crate::formats::bolt) handles the layout of the file's pages.
//!
//! - [`mod@save`] writes one revision while writes continue, and [`mod@stream`] sends it
//!   to a client.
//! - A [`SnapshotFile`] is a file that has been read and checked.
//! - [`mod@restore`] makes a state from it.
//! - [`mod@peer`] converts the raft snapshots that members running etcd send and receive.
//! - [`mod@compare`] finds the differences between the files of two members.
//! - [`room`] refuses to write a file or a store that cannot fit its disk.

mod cluster;
mod compare;
mod file;
mod hash;
mod index;
mod peer;
mod restore;
mod room;
mod save;
mod schema;
pub(crate) mod snap_file;
mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod v2_store;

pub(super) use cluster::raft_learners;
pub(crate) use cluster::{ClusterRows, parse_version};
pub(crate) use compare::{Comparison, DifferingItem, MemberSource, compare};
pub(crate) use compare::{NOT_COMPARED, describe_member, describe_permissions, difference, quoted};
pub use file::SnapshotFile;
pub(crate) use file::{CHECKSUM_LEN, FileError, SnapshotStatus};
pub(crate) use hash::HashError;
pub use hash::hash_kv;
pub(crate) use peer::{PeerSnapshot, PeerSnapshotError, load_from_peer};
pub(crate) use restore::{Founding, RestoreError, Restored, check, restore};
pub(crate) use restore::{is_short_of_room, quota_rows, restore_in_place};
pub use restore::{load, quotas};
pub(crate) use room::{check_room, check_room_for_stream, check_room_to_load, usable_bytes};
pub(crate) use save::SaveError;
pub(crate) use schema::STORAGE_VERSION;
pub(crate) use stream::{Piece, stream};
