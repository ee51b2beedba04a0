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
pub(crate) mod dial;
pub(crate) mod dns;
pub(crate) mod drain;
mod extensions;
pub(crate) mod h2;
mod http1;
mod http2;
mod limit_log;
pub(crate) mod listener;
mod lookup;
pub(crate) mod response;
mod services;
mod slots;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tls;
mod url;

pub(crate) use access::{AllowLists, Origins};
pub(crate) use axum::Router;
pub(crate) use extensions::NativeCall;
pub(crate) use extensions::{CallTimeout, ClientInfo, ResponseMemory};
pub(crate) use http1::UpgradedSocket;
pub(crate) use http2::hosted::hosted_routes;
pub(crate) use services::Http2Server;
pub(crate) use services::{GrpcChannel, GrpcServer};
pub(crate) use slots::Slots;
pub(crate) use url::{Url, UrlError};
