//! The store as a file of etcd's, and such a file as a store.
//!
//! A snapshot is an etcd database: what etcd's own tools have saved can be
//! restored here, and what leaves here they can check, restore and serve. This
//! folder maps etcd's buckets ([`schema`]) to the rows of a state and back; how
//! bytes lie in the file is the business of [`bolt`](crate::bolt).
//!
//! - [`mod@save`] writes one revision, whatever is written to the store meanwhile;
//!   [`mod@stream`] does so for somebody who is not here.
//! - A [`SnapshotFile`] is a file that was looked through and found whole.
//! - [`mod@restore`] makes the data directory of a new cluster's member from it.

mod file;
mod fingerprint;
mod hash;
mod index;
mod restore;
mod save;
mod schema;
mod stream;
#[cfg(test)]
mod tests;

pub use file::{CHECKSUM_LEN, Checksum, FileError, SnapshotFile, Status};
pub use hash::{HashError, hash_kv};
pub use restore::{Founding, RestoreError, Restored, check, restore};
pub use save::SaveError;
pub use schema::STORAGE_VERSION;
pub use stream::{Piece, stream};
