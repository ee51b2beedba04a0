//! The interface between a call and its transport: an HTTP/2 stream, or a tower service.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Status;

use crate::api::rpc::responses::SharedReservation;

pub(super) type Headers<'a> = [(&'static str, &'a [u8])];

/// The HTTP stream of a call. See [`crate::net::h2::Stream`] for the rules.
pub(super) trait CallIo {
    fn now(&self) -> Instant;
    /// False for the JSON gateway, WebSockets and gRPC-Web.
    fn is_native(&self) -> bool;
    fn received(&self) -> &[u8];
    fn is_request_complete(&self) -> bool;
    fn want(&mut self, len: usize);
    fn take_received(&mut self, len: usize) -> Bytes;
    fn keep(&mut self, len: usize);
    /// Whether the response's headers were sent.
    fn has_begun(&self) -> bool;
    /// Sends a response that has only headers.
    fn refuse(&mut self, http_status: u16, fields: &Headers<'_>);
    /// Sends the headers of a response with a body.
    fn begin(&mut self, fields: &Headers<'_>);
    /// Keeps `memory` until the last byte is sent. Drops the response at `deadline`, or if the
    /// client has stalled and the memory is needed.
    fn limit_sending(&mut self, memory: Arc<SharedReservation>, deadline: Option<Instant>);
    fn is_flushed(&self) -> bool;
    /// Sends a message, or the first piece of a long one. It begins a frame, as in etcd, because
    /// some clients take only one message from each frame.
    fn begin_message(&mut self, data: Bytes);
    /// Sends data that may share a frame with the data before it.
    fn continue_message(&mut self, data: Bytes);
    fn finish(&mut self, trailers: &Headers<'_>);
    /// Resets the stream. Used at the deadline, and when a message is only partly sent, because the
    /// client would not read trailers at that point.
    fn abort(&mut self, status: &Status);
}
