//! stele: a drop-in replacement for etcd, over RocksDB.
//!
//! The supported interfaces are the server's protocols, its command line, [`embed`], and the generated
//! clients in [`proto::client`] and [`proto::health`]. All other modules are private:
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
//! A layer imports only the layers below it. `net` serves `api` and `cluster`, and knows no layer. To
//! follow a request, read `api`, `cluster` and `state` in this order. `ARCHITECTURE.md` is the tour.

mod cli;
mod config;
pub mod embed;
mod node;

mod api;
mod archive;
mod cluster;
mod formats;
mod state;

mod net;

mod limits;
mod logging;
mod metrics;
pub mod proto;

#[doc(hidden)]
pub mod internals;

#[cfg(test)]
#[path = "../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../tests/support/settings.rs"]
#[allow(dead_code, unreachable_pub, reason = "other tests share the file")]
mod test_settings;
