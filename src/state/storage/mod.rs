//! The data directory and the only code that uses RocksDB.
//!
//! This module owns the columns, the layout of their keys and the engine's settings. It
//! does not interpret values.
//!
//! The raft log is the only write-ahead log; RocksDB runs without its own. A [`Batch`] is *visible*
//! when [`Engine::write`] returns and *durable* after the next [`Engine::flush`]. Flushes are
//! atomic across columns, so a crash loses only whole batches from the end. Replaying the raft log
//! restores those batches, because an entry is not trimmed until its changes have been flushed.
//! A flush in turn waits until the log has its entries ([`FlushGate`]).

mod batch;
mod cached;
mod columns;
mod copies;
pub(crate) mod data_dir;
mod disk;
mod engine;
mod error;
mod garbage;
mod generation;
pub(crate) mod keys;
mod loading;
mod options;
mod read;
mod rewrite;
mod sizes;
mod small_files;
#[cfg(test)]
mod tests;
pub(crate) mod workers;

pub use batch::Batch;
pub(crate) use batch::MetaRows;
pub(crate) use cached::{check_may_wait, if_cached};
pub use columns::Column;
pub(crate) use copies::damaged::{DamagedStore, Hole, Unreadable};
pub(crate) use copies::live_copy::{HeldFiles, Hold, IncompleteState};
pub use data_dir::open_data_dir;
pub(crate) use data_dir::remove_dir;
pub(crate) use data_dir::{DataDir, NewDataDir, look_into};
pub(crate) use disk::failure::{DiskFailure, FailureKind};
pub(crate) use disk::{
    DiskBudget, DiskReservation, DiskUse, MIN_FREE_BYTES, ROOMY_BYTES, SpaceReserve, free_bytes,
    is_same_volume, may_share_space, used_bytes, volume_size,
};
pub use engine::Engine;
pub(crate) use engine::NextState;
pub(crate) use error::OpenError;
pub use error::StorageError;
pub(crate) use garbage::Collection;
pub(crate) use generation::Generation;
pub(crate) use generation::flush_gate::FlushGate;
pub use generation::wrong_data::WrongData;
pub(crate) use loading::bulk::Bulk;
pub(crate) use loading::sorter::{RowHead, Sorted, Sorter};
pub(crate) use loading::write_behind::WriteBehind;
pub use options::Settings;
pub(crate) use read::{Bounds, Columns, Lookup, Rows, Snapshot, Value, decode_meta};
pub(crate) use rewrite::{RewriteError, RewriteScope};
pub(crate) use sizes::EngineStats;
#[cfg(test)]
pub(crate) use {
    generation::damage::DamageMark,
    tests::work::{bytes_read, rows_touched},
    tests::{MemoryRows, copy_dir},
};
