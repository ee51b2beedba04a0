//! gRPC on top of HTTP/2: everything around a call that is the same for all methods.
//!
//! Calls are polled by their connection's task. A call has no task or timer of its own.
//!
//! ```text
//! connection   the calls of an HTTP/2 connection
//! bridge       the same calls as a tower service, for the JSON gateway, gRPC-Web and tonic's stack
//! call         one call, from its headers to its status
//! io           the interface between a call and its transport
//! reply        the values that a method may return
//! metadata     request headers
//! message      framing, compression and decoding
//! decoding     the budget for decoded requests
//! streaming    responses that are sent over time, and streams of requests
//! trailers     the status that ends a call
//! method       a method's name and counters
//! record       a call's metrics, span and slow-request line
//! detour       sends calls to other members
//! ```

mod bridge;
mod call;
mod connection;
mod decoding;
mod detour;
mod io;
mod message;
mod metadata;
mod method;
mod record;
mod reply;
mod streaming;
mod trailers;

pub(crate) use connection::{GrpcConnection, GrpcServices};
pub(super) use decoding::Decoded;
pub(super) use message::{RawMessage, encode, prefix};
pub(super) use method::{Cardinality, Method};
pub(super) use reply::{CallReply, IntoReply};
#[cfg(test)]
pub(super) use streaming::capture;
pub(super) use streaming::{Pipe, Streaming};

pub(super) type BoxFuture<T> = futures_util::future::BoxFuture<'static, T>;
