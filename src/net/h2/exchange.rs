//! Lets a tower service, such as tonic's or axum's, answer a call (one HTTP/2 request).

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Extensions, HeaderMap, Request, Response, header};
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use super::frame::ErrorCode;
use super::head::is_http1_only;
use super::stream::{HeldMemory, Stream};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type BoxBody = UnsyncBoxBody<Bytes, BoxError>;

/// A request to a tower service, and its response. The response's body and extensions
/// are kept until the call is closed, because they may hold memory reservations for data
/// that is still queued.
pub struct Exchange {
    pipe: Arc<Mutex<BodyPipe>>,
    stage: ExchangeStage,
}

enum ExchangeStage {
    Waiting(Pin<Box<dyn Future<Output = Response<BoxBody>> + Send>>),
    Sending {
        body: BoxBody,
        _extensions: Extensions,
    },
}

/// A response extension that limits how long the client may take to read the response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseTimers {
    pub stall_limit: Duration,
    pub deadline: Option<Instant>,
}

impl Exchange {
    pub fn start<F, B>(request: Request<()>, call: impl FnOnce(Request<RequestBody>) -> F) -> Self
    where
        F: Future<Output = Result<Response<B>, Infallible>> + Send + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let pipe = Arc::default();
        let response = call(request.map(|()| RequestBody(Arc::clone(&pipe))));
        let stage = ExchangeStage::Waiting(Box::pin(async move {
            let Ok(response) = response.await;
            response.map(box_body)
        }));
        Exchange { pipe, stage }
    }

    pub fn poll(&mut self, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        self.pipe.lock().fill(stream, cx.waker());
        if let ExchangeStage::Waiting(response) = &mut self.stage
            && let Poll::Ready(response) = response.as_mut().poll(cx)
        {
            self.stage = send_head(response, stream);
        }
        if let ExchangeStage::Sending { body, .. } = &mut self.stage {
            send_body(body, stream, cx);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut pipe = self.pipe.lock();
        pipe.is_closed = true;
        wake(&mut pipe.reader);
    }
}

fn box_body(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> BoxBody {
    body.map_err(Into::into).boxed_unsync()
}

fn send_head(response: Response<BoxBody>, stream: &mut Stream<'_>) -> ExchangeStage {
    let (mut head, body) = response.into_parts();
    if let Some(timers) = head.extensions.get::<ResponseTimers>() {
        stream.set_stall_limit(timers.stall_limit);
        if let Some(deadline) = timers.deadline {
            stream.set_deadline(deadline);
        }
    }
    if let Some(memory) = head.extensions.remove::<Arc<dyn HeldMemory>>() {
        stream.hold(memory);
    }
    if let Some(len @ 1..) = body.size_hint().exact() {
        head.headers.insert(header::CONTENT_LENGTH, len.into());
    }
    let fields = head.headers.iter();
    let fields = fields.filter(|(name, value)| !is_http1_only(name.as_ref(), value.as_ref()));
    if body.is_end_stream() {
        stream.send_headers_only(head.status.as_u16(), fields);
    } else {
        stream.send_headers(head.status.as_u16(), fields);
    }
    ExchangeStage::Sending {
        body,
        _extensions: head.extensions,
    }
}

fn send_body(body: &mut BoxBody, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
    while !stream.is_finished()
        && (stream.is_flushed() || body.is_end_stream())
        && let Poll::Ready(next) = Pin::new(&mut *body).poll_frame(cx)
    {
        match next.map(|frame| frame.map(Frame::into_data)) {
            // As in Go's server, each chunk of a streamed body begins a frame.
            Some(Ok(Ok(data))) => stream.send_in_new_frame(data),
            Some(Ok(Err(last))) => stream.finish(last.trailers_ref().into_iter().flatten()),
            None => stream.finish(&HeaderMap::new()),
            Some(Err(error)) => {
                debug!(error, "a response body failed");
                stream.reset(ErrorCode::Internal);
            }
        }
    }
}

/// Hands request data to a body that another task may read. The pipe holds only one chunk, so a
/// slow reader applies backpressure to the client.
#[derive(Default)]
struct BodyPipe {
    piece: Option<Bytes>,
    is_complete: bool,
    is_closed: bool,
    reader: Option<Waker>,
    /// The call's waker. It is set while the stream has more data than the pipe can hold.
    call: Option<Waker>,
}

impl BodyPipe {
    fn fill(&mut self, stream: &mut Stream<'_>, call: &Waker) {
        match stream.received().len() {
            0 => {}
            len if self.piece.is_none() => self.piece = Some(stream.take(len)),
            _ => self.call = Some(call.clone()),
        }
        self.is_complete = stream.is_request_complete() && stream.received().is_empty();
        if self.piece.is_some() || self.is_complete {
            wake(&mut self.reader);
        }
    }
}

/// The body of a request. It fails if the call ends before the request is complete.
pub struct RequestBody(Arc<Mutex<BodyPipe>>);

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut pipe = self.0.lock();
        if let Some(piece) = pipe.piece.take() {
            wake(&mut pipe.call);
            Poll::Ready(Some(Ok(Frame::data(piece))))
        } else if pipe.is_complete {
            Poll::Ready(None)
        } else if pipe.is_closed {
            Poll::Ready(Some(Err(io::ErrorKind::ConnectionReset.into())))
        } else {
            pipe.reader = Some(cx.waker().clone());
            Poll::Pending
        }
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
