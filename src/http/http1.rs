//! Serves an HTTP/1 connection with hyper.
//!
//! hyper has no write timeout and does not poll a body while the socket is full. Clients that stop
//! reading are therefore timed out by a socket wrapper, [`TimedStream`]. It covers WebSockets too.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::TryFutureExt as _;
use http::{Request, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tracing::info;

use super::drain::{ConnectionGuard, DRAIN_LIMIT};
use super::services::HttpServices;
use super::{ClientInfo, ResponseMemory};
use crate::h2::{ConnectionError, MAX_HEADER_BYTES};

/// How long a client may take to send the headers of a request, as in etcd.
pub(super) const HEADER_LIMIT: Duration = Duration::from_secs(5 * 60);

/// The most header lines in a request. A higher limit would cost memory, because hyper reserves 64
/// bytes per allowed line when it parses a request.
const MAX_HEADER_LINES: usize = 4096;

/// How long to wait for the client to close its side. grpc-go uses the same limit.
pub(super) const LINGER_LIMIT: Duration = Duration::from_secs(1);

/// The memory reservation, if any, of the response that the connection is currently sending.
type CurrentReservation = Arc<Mutex<Weak<ResponseMemory>>>;

pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    already_read: Bytes,
    services: HttpServices,
    client: Arc<ClientInfo>,
    guard: ConnectionGuard,
) -> Result<(), BoxError> {
    let reservation = CurrentReservation::default();
    let stream = TimedStream {
        stream,
        already_read,
        bytes_read: Arc::clone(&guard.bytes_read),
        stall_limit: services.stall_limit,
        reservation: Arc::clone(&reservation),
        timer: None,
    };
    let for_upgrades = guard.clone();
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(for_upgrades.clone());
        }
        let reservation = Arc::clone(&reservation);
        let response = services.call(request.map(Body::new), &client);
        response.map_ok(move |response| hold_reservation(response, &reservation))
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_LIMIT)
        // Make hyper queue the body's chunks instead of copying them. hyper drops a chunk once it
        // is copied, which would release the memory reservation before the data is sent.
        .writev(true)
        .max_headers(MAX_HEADER_LINES)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let result = tokio::select! {
        // Poll the connection first, so that requests already received are served.
        biased;
        result = &mut connection => result,
        () = guard.stopping() => {
            Pin::new(&mut connection).graceful_shutdown();
            let drained = timeout(DRAIN_LIMIT, &mut connection).await;
            drained.map_err(|_| ConnectionError::DrainTimeout)?
        }
    };
    let _slot = guard.into_slot();
    // There is no stream if a WebSocket has taken it over.
    let unwrap = |parts: http1::Parts<TokioIo<TimedStream<_>>, _>| parts.io.into_inner().stream;
    if let Some(stream) = connection.into_parts().map(unwrap) {
        linger(stream).await;
    }
    Ok(result?)
}

/// Closes our side and discards input until the client closes too. Closing a socket with
/// unread input resets the connection, and the client could lose the last response.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let closing = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // Ignore errors and the timeout, because the socket is closed next in any case.
    let _ = timeout(LINGER_LIMIT, closing).await;
}

/// Ties a response's memory reservation to its chunks, which stay in hyper's queue after the body
/// ends.
fn hold_reservation(mut response: Response, current: &CurrentReservation) -> Response {
    let Some(reservation) = response.extensions_mut().remove().map(Arc::new) else {
        return response;
    };
    *current.lock() = Arc::downgrade(&reservation);
    let hold = move |data| {
        Bytes::from_owner(ReservedChunk {
            data,
            _reservation: Arc::clone(&reservation),
        })
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&hold))))
}

struct ReservedChunk {
    data: Bytes,
    _reservation: Arc<ResponseMemory>,
}

impl AsRef<[u8]> for ReservedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Fails a blocked write after `stall_limit`, or when the deadline of a large response passes.
struct TimedStream<S> {
    stream: S,
    /// The bytes that were read to detect the protocol.
    already_read: Bytes,
    bytes_read: Arc<AtomicUsize>,
    stall_limit: Duration,
    reservation: CurrentReservation,
    /// Runs while a write is blocked.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S: Unpin> TimedStream<S> {
    fn timed<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = write(Pin::new(&mut self.stream), cx) {
            self.timer = None;
            return Poll::Ready(result);
        }
        let timer = self.timer.get_or_insert_with(|| {
            let stalled = Instant::now() + self.stall_limit;
            let reservation = self.reservation.lock().upgrade();
            let deadline = reservation.and_then(|reservation| reservation.deadline);
            Box::pin(sleep_until(deadline.unwrap_or(stalled).min(stalled)))
        });
        ready!(timer.as_mut().poll(cx));
        info!("dropped a response that its client did not read in time");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.already_read.is_empty() {
            let room = buffer.remaining();
            let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
            let len = room - buffer.remaining();
            self.bytes_read.fetch_add(len, Ordering::Relaxed);
            return polled;
        }
        let len = self.already_read.len().min(buffer.remaining());
        buffer.put_slice(&self.already_read.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.timed(cx, |stream, cx| stream.poll_write(cx, data))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.timed(cx, |stream, cx| stream.poll_write_vectored(cx, data))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timed(cx, S::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timed(cx, S::poll_shutdown)
    }
}
