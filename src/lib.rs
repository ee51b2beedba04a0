//! stele: a drop-in replacement for etcd, over RocksDB.
//!
//! The supported interfaces are the server's protocols, its command line and [`embed`]. The other
//! public Rust items may change in any release.
//!
//! ```text
//! cli, config, node     the process: options, wiring, start and stop
//!
//! api                   what clients call            --+
//! archive               the continuous backup          |
//! cluster               how members agree            --+--> net    sockets, TLS, HTTP
//! formats               etcd's bytes and files
//! state                 the data, and how commands change it
//!
//! limits, logging, metrics, proto
//! ```
//!
//! A layer imports only the layers below it. [`net`] serves [`api`] and [`cluster`], and knows no
//! layer. To follow a request, read [`api`], [`cluster`] and [`state`] in this order.
//! `ARCHITECTURE.md` is the tour.

pub mod cli;
pub mod config;
pub mod embed;
pub mod node;

pub mod api;
mod archive;
pub mod cluster;
pub mod formats;
pub mod state;

pub mod net;

mod limits;
pub mod logging;
pub mod metrics;
pub mod proto;

#[cfg(feature = "internals")]
pub mod internals;

mod released;
#[doc(hidden)]
pub use released::*;

#[cfg(test)]
#[path = "../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../tests/support/settings.rs"]
#[allow(dead_code, unreachable_pub, reason = "other tests share the file")]
mod test_settings;
