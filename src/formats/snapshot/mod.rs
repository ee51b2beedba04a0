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
pub mod v2_store;

pub(super) use cluster::raft_learners;
pub use cluster::{ClusterRows, parse_version};
pub use compare::{Comparison, DifferingItem, MemberSource, compare, compare_members};
pub(crate) use compare::{NOT_COMPARED, describe_member, describe_permissions, difference, quoted};
pub use file::{CHECKSUM_LEN, FileError, SnapshotFile, SnapshotStatus};
pub use hash::{HashError, hash_kv};
pub use peer::{PeerSnapshot, PeerSnapshotError, load_from_peer};
pub use restore::{Founding, RestoreError, Restored, check, load, quotas, restore};
pub(crate) use restore::{is_short_of_room, quota_rows, restore_in_place};
pub(crate) use room::{check_room, check_room_for_stream, check_room_to_load, usable_bytes};
pub use save::SaveError;
pub use schema::STORAGE_VERSION;
pub use stream::{Piece, stream, stream_with_version};
