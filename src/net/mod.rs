//! Sockets, TLS and HTTP, for connections in both directions.
//!
//! This module serves the layers `api` and `cluster`, and imports no layer. A port gets its gRPC
//! methods as a [`GrpcServer`] and its other paths as a [`Router`]. It follows etcd's
//! `embed/serve.go`.
//!
//! ```text
//!  listener ──> connection ──> http2, over h2 ──> GrpcServer
//!  (socket,     (tls, which        │                  ^ gRPC-Web
//!   slots,       HTTP version)     v                  │
//!   drain)          └──> http1 ──> services ──────────┴──> Router, behind `access`
//!
//!  dial (tls, lookup) ──> other members and collectors
//! ```

pub(crate) mod access;
mod connection;
pub mod dial;
pub mod dns;
pub(crate) mod drain;
mod extensions;
pub mod h2;
mod http1;
mod http2;
mod limit_log;
pub mod listener;
mod lookup;
pub(crate) mod response;
mod services;
mod slots;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
pub mod tls;
mod url;

pub use access::{AllowLists, Origins};
pub use axum::Router;
pub(crate) use extensions::NativeCall;
pub use extensions::{CallTimeout, ClientInfo, ResponseMemory};
pub(crate) use http1::UpgradedSocket;
pub(crate) use http2::hosted::hosted_routes;
pub(crate) use services::Http2Server;
pub use services::{GrpcChannel, GrpcServer};
pub use slots::Slots;
pub use url::{Scheme, Url, UrlError};
