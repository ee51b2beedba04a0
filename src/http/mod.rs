//! The ports of a member, and everything they serve besides native gRPC.
//!
//! ```text
//! listener       accepts on a `socket`, within its `slots`; stops through `drain`
//! connection     runs the `tls` handshake and detects the HTTP version
//! http2          sends gRPC streams to `rpc`, and other streams to `services`
//! http1          runs hyper and sends all requests to `services`
//! services       translates gRPC-Web, and sends the rest to `routes`
//! routes         checks `access`, normalises `paths`; `gateway`, `console`, `health`, metrics
//! limit_log      logs why a call or a connection was ended
//! ```
//!
//! This module knows the member only through [`MemberProbe`] and [`GrpcServer`]. It follows etcd's
//! `etcdhttp` and `embed/serve.go`. [`dial`] opens connections to other members.

mod access;
mod connection;
mod console;
pub mod dial;
pub mod dns;
mod drain;
mod extensions;
mod gateway;
mod health;
mod http1;
mod http2;
mod limit_log;
pub mod listener;
mod member;
mod paths;
mod response;
mod routes;
mod services;
mod slots;
mod socket;
pub mod tls;
mod url;

pub use access::AllowLists;
pub use axum::Router;
pub use console::{Console, ConsoleMode};
pub use extensions::{CallTimeout, ClientInfo, ResponseMemory};
pub use gateway::Gateway;
pub use member::{BoxFuture, MemberProbe, MemberStatus, RouteState};
pub use routes::{metrics_router, peer_router, router};
pub use services::{GrpcChannel, GrpcServer};
pub use slots::Slots;
pub use url::{Scheme, Url, UrlError};

#[cfg(test)]
mod tests;
