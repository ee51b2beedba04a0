//! stele: a drop-in replacement for etcd, over RocksDB.
//!
//! Read the modules in the order that a request passes through them. A request enters at [`rpc`],
//! and [`consensus`] orders it and makes it durable. [`machine`] applies it to [`mvcc`],
//! [`storage`] stores the result, and [`watch`] sends the events. `ARCHITECTURE.md` has the code
//! map, the invariants and the table of allowed imports.

pub mod proto;

pub mod bolt;
pub mod storage;
pub mod wal;

pub mod auth;
pub mod lease;
pub mod mvcc;

pub mod machine;
pub mod snapshot;
pub mod space;
mod undo;
pub mod watch;

pub mod entries;
mod export;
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
