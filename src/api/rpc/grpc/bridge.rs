//! Exposes the gRPC API as a tower service, for the JSON gateway, WebSockets, gRPC-Web and
//! `--stele-http2-server=tonic`.
//!
//! The response future polls the call until the headers are ready. After that, the response body
//! polls it. Dropping either one cancels the call. Nothing polls the body while the client does not
//! read, so a task also polls a call with a large response: see [`SharedCall`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, interval, sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Result, Status};

use super::call::ActiveCall;
use super::io::{CallIo, Headers};
use super::metadata::CallMetadata;
use super::record::Tally;
use super::{BoxFuture, GrpcServices};
use crate::api::rpc::api::Api;
use crate::api::rpc::responses::{Reservation, SharedReservation};
use crate::limits::tasks;
use crate::net::{CallTimeout, NativeCall, ResponseMemory};

/// How often a task polls a [`SharedCall`]. This delays the release of a view only a little.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl tower::Service<Request<Body>> for GrpcServices {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let mut call = BridgedCall::open(self, request);
        Box::pin(async move {
            let head = poll_fn(|cx| {
                call.advance(cx);
                call.buffers.head.take().map_or(Poll::Pending, Poll::Ready)
            });
            let head = head.await;
            let body = match call.buffers.memory {
                Some(_) => Body::new(SharedCall::start(call)),
                None => Body::new(call),
            };
            Ok(head.map(|()| body))
        })
    }
}

struct BridgedCall {
    api: Arc<Api>,
    call: Option<ActiveCall>,
    request: Body,
    buffers: Buffers,
    deadline: Option<Pin<Box<Sleep>>>,
    /// The reader of a [`SharedCall`], while it waits for a frame.
    reader: Option<Waker>,
    tally: Tally,
}

impl BridgedCall {
    fn open(services: &GrpcServices, request: Request<Body>) -> BridgedCall {
        let (mut head, request) = request.into_parts();
        let path = head.uri.path_and_query().map_or("", |path| path.as_str());
        let fields = head.headers.iter();
        let fields = fields.map(|(name, value)| (name.as_ref(), value.as_bytes()));
        let mut metadata =
            CallMetadata::read(head.method.as_str().as_bytes(), path.as_bytes(), fields);
        if let Some(CallTimeout(timeout)) = head.extensions.remove() {
            metadata.timeout = Some(timeout);
        }
        let (mut buffers, mut tally) = (Buffers::default(), Tally::default());
        buffers.is_native = head.extensions.get::<NativeCall>().is_some();
        let client = head.extensions.remove();
        let api = Arc::clone(&services.api);
        let decoding = services.decoding;
        let call = ActiveCall::open(&api, decoding, &metadata, client, &mut buffers, &mut tally);
        let deadline = call.as_ref().and_then(ActiveCall::deadline);
        let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        BridgedCall {
            api,
            call,
            request,
            buffers,
            deadline,
            reader: None,
            tally,
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>) {
        if let Some(deadline) = &mut self.deadline {
            // Poll the timer just to register the waker. The call checks its deadline itself.
            let _ = deadline.as_mut().poll(cx);
        }
        while let Some(call) = &mut self.call {
            call.poll(&self.api, &mut self.buffers, &mut self.tally, cx);
            if self.buffers.is_finished {
                call.record.finish(Code::Ok, &mut self.tally);
                break;
            }
            if !self.receive(cx) {
                break;
            }
        }
        self.tally.flush();
    }

    /// Reads more of the request if the call needs it. Returns whether anything arrived.
    fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        let buffers = &mut self.buffers;
        if buffers.is_request_complete || buffers.received.len() >= buffers.wanted_bytes.max(1) {
            return false;
        }
        let frame = Pin::new(&mut self.request).poll_frame(cx);
        match frame.map_ok(Frame::into_data) {
            Poll::Pending => return false,
            Poll::Ready(Some(Ok(Ok(data)))) => buffers.received.unsplit(data.into()),
            // Trailers and a broken body also end the request.
            Poll::Ready(_) => buffers.is_request_complete = true,
        }
        true
    }
}

impl http_body::Body for BridgedCall {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        if self.buffers.is_flushed() {
            self.advance(cx);
        }
        match self.buffers.frames.pop_front() {
            None if !self.buffers.is_finished => Poll::Pending,
            frame => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffers.is_finished && self.buffers.frames.is_empty()
    }
}

/// The body of a large response. Its call keeps running while the body is not polled, so that it
/// can release its view of the store when the client pauses.
struct SharedCall(Arc<Mutex<BridgedCall>>);

impl SharedCall {
    fn start(call: BridgedCall) -> SharedCall {
        let call = Arc::new(Mutex::new(call));
        tasks::spawn(keep_polling(Arc::downgrade(&call)));
        SharedCall(call)
    }
}

/// The call wakes only the task that has polled it last, so this task also polls at intervals.
async fn keep_polling(call: Weak<Mutex<BridgedCall>>) {
    // Most responses are complete by then.
    sleep(POLL_INTERVAL).await;
    let mut ticks = interval(POLL_INTERVAL);
    poll_fn(|cx| {
        while ticks.poll_tick(cx).is_ready() {}
        let Some(call) = call.upgrade() else {
            return Poll::Ready(());
        };
        let mut call = call.lock();
        call.advance(cx);
        if !call.buffers.is_flushed()
            && let Some(reader) = call.reader.take()
        {
            reader.wake();
        }
        match call.buffers.is_finished {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

impl http_body::Body for SharedCall {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        let mut call = self.0.lock();
        let frame = Pin::new(&mut *call).poll_frame(cx);
        call.reader = frame.is_pending().then(|| cx.waker().clone());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }
}

#[derive(Default)]
struct Buffers {
    received: BytesMut,
    wanted_bytes: usize,
    is_request_complete: bool,
    /// The response's head, until the response future takes it.
    head: Option<Response<()>>,
    has_begun: bool,
    frames: VecDeque<Result<Frame<Bytes>>>,
    is_finished: bool,
    memory: Option<Arc<SharedReservation>>,
    /// Reserves memory for the JSON copy of the response that the gateway makes.
    second_copy: Reservation,
    /// A native gRPC call needs no second copy.
    is_native: bool,
}

impl CallIo for Buffers {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn is_native(&self) -> bool {
        self.is_native
    }

    fn received(&self) -> &[u8] {
        &self.received
    }

    fn is_request_complete(&self) -> bool {
        self.is_request_complete
    }

    fn want(&mut self, len: usize) {
        self.wanted_bytes = len;
    }

    fn take_received(&mut self, len: usize) -> Bytes {
        self.wanted_bytes = 0;
        self.received.split_to(len).freeze()
    }

    /// The bridge does not know its connection, so it has no limit to count against.
    fn keep(&mut self, _: usize) {}

    fn has_begun(&self) -> bool {
        self.has_begun
    }

    fn refuse(&mut self, http_status: u16, fields: &Headers<'_>) {
        self.begin(fields);
        let status = StatusCode::from_u16(http_status).expect("the status is a constant");
        *self.head.get_or_insert_default().status_mut() = status;
        self.is_finished = true;
    }

    fn begin(&mut self, fields: &Headers<'_>) {
        *self.head.get_or_insert_default().headers_mut() = header_map(fields);
        self.has_begun = true;
    }

    fn limit_sending(&mut self, memory: Arc<SharedReservation>, deadline: Option<Instant>) {
        if !self.is_native {
            self.second_copy = memory.duplicate();
        }
        let held = ResponseMemory::new(memory.clone(), deadline);
        self.memory = Some(memory);
        let head = self.head.get_or_insert_default();
        head.extensions_mut().insert(held);
    }

    fn is_flushed(&self) -> bool {
        self.frames.is_empty()
    }

    /// hyper begins a DATA frame with each chunk of a body.
    fn begin_message(&mut self, data: Bytes) {
        self.continue_message(data);
    }

    fn continue_message(&mut self, data: Bytes) {
        self.frames.push_back(Ok(Frame::data(data)));
    }

    fn finish(&mut self, trailers: &Headers<'_>) {
        self.frames
            .push_back(Ok(Frame::trailers(header_map(trailers))));
        self.is_finished = true;
    }

    fn abort(&mut self, status: &Status) {
        // Only a body can fail, so the response needs a head. If one was sent, this one is unused.
        self.head.get_or_insert_default();
        let mut status = status.clone();
        if status.code() == Code::DeadlineExceeded {
            // hyper takes the reset's code from here. Its default is INTERNAL_ERROR.
            status.set_source(Arc::new(h2::Error::from(h2::Reason::CANCEL)));
        }
        self.frames.push_back(Err(status));
        self.is_finished = true;
    }
}

fn header_map(fields: &Headers<'_>) -> HeaderMap {
    let field = |&(name, value)| {
        let value =
            HeaderValue::from_bytes(value).expect("values are escaped or come from headers");
        (HeaderName::from_static(name), value)
    };
    fields.iter().map(field).collect()
}
