//! One connection, from its first byte to its end, whatever it speaks.
//!
//! The first bytes tell HTTP/1 from HTTP/2, and hyper speaks the protocol. What
//! hyper does not offer is done by wrappers around the stream:
//!
//! ```text
//! hyper
//!   Shared        gives this file access to the stream that hyper owns
//!   Guarded       disconnects clients that ping too often          (pings)
//!   Gathered      sends small answers together, in one write       (gather)
//!   AnyAuthority  repairs a malformed `:authority`                 (authority)
//! TLS, or the socket
//! ```

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::authority::AnyAuthority;
use super::expiry::{ExpiringExecutor, until_expired};
use super::gather::{Gathered, Shared};
use super::listener::{DRAIN_LIMIT, Settings};
use super::pings::Guarded;

/// How long a client may take to send the headers of an HTTP/1 request, as
/// etcd has it.
const HEADER_LIMIT: Duration = Duration::from_secs(5 * 60);

/// Names and values of a request's headers, or of a call's metadata, together.
/// The limit of Go's HTTP/1. Go's gRPC takes 16 MB, but a call holds its
/// metadata until it ends, and clients send far less.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// Lines in the head of an HTTP/1 request. The library reserves 64 bytes for
/// each while it reads one.
const MAX_HEADER_LINES: usize = 4096;

/// Streams that clients have opened and reset again before they were looked
/// at, per connection. The library's 20 is meant for browsers; a gRPC client
/// that cancels a burst of calls is no attacker.
const MAX_PENDING_RESETS: usize = 1000;

/// What a client may send on one stream before it is read.
///
/// The library ends a connection whose unread small frames (under 256 bytes)
/// fall short of 256 bytes by more than half of [`CONNECTION_WINDOW_BYTES`] in
/// sum. The two numbers are chosen so that one stream cannot get there by the
/// smallest message that is ever streamed, a keep-alive of a lease, which is a
/// frame of 16 bytes: flow control stops it before. 65,536 of them fit here, and
/// come to 240 bytes each of the 16 MiB there are.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// What a client may send on all streams before it is read: the bound on what
/// one connection can make the process hold, besides its headers.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// How much of one answer waits in a connection's queue at most. More would let
/// one large answer claim more of the client's window than others get a turn for;
/// less would have a list of a few hundred keys written in several rounds.
const MAX_QUEUED_BYTES: usize = 128 << 10;

/// How long a client may take to close its side once this one is closed. If it has sent
/// something that nobody reads, closing the socket resets the connection, and answers
/// that the client has not read yet are lost. grpc-go waits as long.
pub(super) const PARTING_LIMIT: Duration = Duration::from_secs(1);

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What a stream that leaves HTTP for a WebSocket holds on to: its place among
/// the connections that the listener takes, and the sign to end.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) slot: Arc<OwnedSemaphorePermit>,
    /// The listener waits for this to be dropped before it stops.
    _open: Arc<watch::Receiver<()>>,
    shutdown: CancellationToken,
}

impl Place {
    pub(super) fn new(
        slot: OwnedSemaphorePermit,
        open: watch::Receiver<()>,
        shutdown: CancellationToken,
    ) -> Place {
        Place {
            slot: Arc::new(slot),
            _open: Arc::new(open),
            shutdown,
        }
    }

    /// Resolves when the server stops.
    pub(super) async fn ended(&self) {
        self.shutdown.cancelled().await;
    }
}

/// Where a request comes from. Every request, of gRPC and of plain HTTP, has it
/// as an extension, in an `Arc`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Connection {
    pub is_tls: bool,
    /// The common name of the client's certificate, if certificates name users
    /// here (`--client-cert-auth`). Empty: the certificate has none.
    pub common_name: Option<Box<str>>,
    /// None: it came over a socket file.
    pub remote: Option<SocketAddr>,
}

/// How the connections of a listener are served.
pub(super) struct Protocol {
    builder: auto::Builder<ExpiringExecutor>,
    min_ping_interval: Duration,
}

impl Protocol {
    /// As etcd's, answers over HTTP/2 name their date unless all connections are plain:
    /// then they answer calls, whose clients have no use for it.
    pub(super) fn new(settings: &Settings, is_plain: bool) -> Protocol {
        let mut builder = auto::Builder::new(ExpiringExecutor);
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_LIMIT)
            // Queues at most 16 pieces of an answer for a client that reads slowly;
            // the alternative is one buffer of `max_buf_size`.
            .writev(true)
            .max_headers(MAX_HEADER_LINES)
            .max_buf_size(MAX_HEADER_BYTES);
        builder
            .http2()
            .timer(TokioTimer::new())
            .auto_date_header(!is_plain)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(MAX_HEADER_BYTES as u32)
            .max_send_buf_size(MAX_QUEUED_BYTES)
            .max_concurrent_streams(settings.max_concurrent_streams)
            .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
            .keep_alive_interval(settings.ping_interval)
            .keep_alive_timeout(settings.ping_timeout);
        Protocol {
            builder,
            min_ping_interval: settings.min_ping_interval,
        }
    }

    /// Serves one connection to its end. After `ended` the calls under way may take
    /// [`DRAIN_LIMIT`], and the client is told to make no more.
    pub(super) async fn serve<S, H, B>(
        &self,
        stream: S,
        peer: &str,
        service: H,
        ended: impl Future<Output = ()>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        H: hyper::service::Service<
                Request<Incoming>,
                Response = Response<B>,
                Error = Infallible,
                Future: Send + 'static,
            >,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let stream = AnyAuthority::new(stream, MAX_HEADER_BYTES);
        let io = Shared::new(Guarded::new(Gathered::new(stream), self.min_ping_interval));
        let settling = io.share();
        let mut connection = Box::pin(
            self.builder
                .serve_connection_with_upgrades(TokioIo::new(io), service),
        );
        let serving = poll_fn(|cx| poll_and_settle(connection.as_mut(), &settling, cx));
        let result = tokio::select! {
            // What the client has sent already is read before it is told to go.
            biased;
            result = until_expired(serving) => match result {
                Some(result) => result,
                None => return,
            },
            () = ended => {
                connection.as_mut().graceful_shutdown();
                let drained = poll_fn(|cx| poll_and_settle(connection.as_mut(), &settling, cx));
                match tokio::time::timeout(DRAIN_LIMIT, drained).await {
                    Ok(result) => result,
                    Err(_) => {
                        info!(peer, "closed a connection that had calls running");
                        return;
                    }
                }
            }
        };
        match result {
            Ok(()) => {
                let released = poll_fn(|cx| settling.release(Guarded::stream, cx));
                let released = tokio::time::timeout(DRAIN_LIMIT, released).await;
                if !matches!(released, Ok(Ok(()))) {
                    debug!(peer, "a connection ended before all was written");
                }
            }
            Err(error) => debug!(peer, error, "a connection broke"),
        }
        drop(connection);
        // Unless a WebSocket has taken the stream over.
        if let Some(mut stream) = settling.into_inner() {
            part(stream.stream()).await;
        }
    }
}

/// Closes this side of a connection, and reads until the client has closed its own.
async fn part(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let parting = async {
        // Fails if the connection is broken, and then so does reading.
        let _ = stream.shutdown().await;
        tokio::io::copy(stream, &mut tokio::io::sink()).await
    };
    // However it goes, the socket is closed next.
    let _ = tokio::time::timeout(PARTING_LIMIT, parting).await;
}

/// Polls a connection, then settles what that has written to `stream`.
fn poll_and_settle<S: AsyncWrite + Unpin>(
    connection: Pin<&mut impl Future<Output = Result<(), BoxError>>>,
    stream: &Shared<Guarded<Gathered<S>>>,
    cx: &mut Context<'_>,
) -> Poll<Result<(), BoxError>> {
    let polled = connection.poll(cx);
    match stream.settle(Guarded::stream, polled.is_pending(), cx) {
        Err(error) if polled.is_pending() => Poll::Ready(Err(error.into())),
        _ => polled,
    }
}
