//! etcd's bytes and files.
//!
//! stele uses etcd's formats for everything that members share and tools read. This layer converts
//! between those formats and the types of [`state`](crate::state). It uses no network, and does not
//! decide when a conversion happens.
//!
//! ```text
//!  command <── entries ──> raft entry <── wal ──> the log's files ──┐   import
//!                                                                   ├─> export: whole data
//!  state <─── snapshot ──> etcd's rows <─ bolt ─> the database file ┘   directories
//! ```
//!
//! `salvage` makes a snapshot file of what is sound in a damaged data directory. `earlier` reads
//! the formats that stele no longer writes.

pub(crate) mod bolt;
pub(crate) mod earlier;
pub(crate) mod entries;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod salvage;
pub(crate) mod snapshot;
pub(crate) mod wal;
