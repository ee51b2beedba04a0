//! stele: a drop-in replacement for etcd, over RocksDB.
//!
//! The modules in reading order. A request enters at [`rpc`], is ordered and
//! made durable by [`consensus`], applied by [`machine`] to [`mvcc`], stored
//! by [`storage`], and its changes leave through [`watch`]. `ARCHITECTURE.md`
//! holds the code map, the invariants and the table of who may import whom.

pub mod proto;

pub mod bolt;
pub mod storage;
pub mod wal;

pub mod auth;
pub mod lease;
pub mod mvcc;

pub mod machine;
pub mod snapshot;
pub mod watch;

pub mod import;

pub mod consensus;

pub mod chores;

pub mod h2;
pub mod http;
pub mod rpc;
pub mod traces;

pub mod cli;
pub mod config;
pub mod logging;
pub mod metrics;
pub mod node;

#[cfg(test)]
#[path = "../tests/support/fuzz.rs"]
mod fuzz;
