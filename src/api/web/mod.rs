//! The plain HTTP paths of a member's ports.
//!
//! ```text
//! routes     the paths of each port; normalises `paths`, then calls one of:
//! gateway    etcd's JSON gateway
//! console    the web console
//! health     `/health`, `/livez` and `/readyz`
//! ```
//!
//! This module knows the member only through [`MemberProbe`], and calls gRPC methods only through a
//! [`GrpcChannel`](crate::net::GrpcChannel). It follows etcd's `etcdhttp`.

mod console;
pub(crate) mod gateway;
mod health;
mod member;
mod paths;
mod routes;
#[cfg(test)]
mod tests;

pub(crate) use console::{Console, ConsoleMode};
pub(crate) use gateway::Gateway;
pub(crate) use member::{BoxFuture, MemberProbe, MemberStatus, RouteState};
pub(crate) use routes::peer_grpc_router;
pub(crate) use routes::{metrics_router, peer_router, router};
