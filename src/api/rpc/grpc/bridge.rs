//! Exposes the gRPC API as a tower service, for the JSON gateway, WebSockets, gRPC-Web and
//! `--stele-http2-server=tonic`.
//!
//! The response future polls the call until the headers are ready. After that, the response body
//! polls it. Dropping either one cancels the call.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body::{Body as _, Frame};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Result, Status};

use super::call::ActiveCall;
use super::io::{CallIo, Headers};
use super::metadata::CallMetadata;
use super::record::Tally;
use super::{BoxFuture, GrpcServices};
use crate::api::rpc::api::Api;
use crate::api::rpc::responses::Reservation;
use crate::net::{CallTimeout, NativeCall, ResponseMemory};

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
            Ok(head.await.map(|()| Body::new(call)))
        })
    }
}

struct BridgedCall {
    api: Arc<Api>,
    call: Option<ActiveCall>,
    request: Body,
    buffers: Buffers,
    deadline: Option<Pin<Box<Sleep>>>,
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
        let (api, turns) = (Arc::clone(&services.api), services.decoding_turns);
        let call = ActiveCall::open(&api, turns, &metadata, client, &mut buffers, &mut tally);
        let deadline = call.as_ref().and_then(ActiveCall::deadline);
        let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        BridgedCall {
            api,
            call,
            request,
            buffers,
            deadline,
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

#[derive(Default)]
struct Buffers {
    received: BytesMut,
    wanted_bytes: usize,
    is_request_complete: bool,
    head: Option<Response<()>>,
    frames: VecDeque<Result<Frame<Bytes>>>,
    is_finished: bool,
    /// Reserves memory for the JSON copy of the response that the gateway makes.
    second_copy: Reservation,
    /// A native gRPC call needs no second copy.
    is_native: bool,
}

impl CallIo for Buffers {
    fn now(&self) -> Instant {
        Instant::now()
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

    fn refuse(&mut self, http_status: u16, fields: &Headers<'_>) {
        self.begin(fields);
        let status = StatusCode::from_u16(http_status).expect("the status is a constant");
        *self.head.get_or_insert_default().status_mut() = status;
        self.is_finished = true;
    }

    fn begin(&mut self, fields: &Headers<'_>) {
        *self.head.get_or_insert_default().headers_mut() = header_map(fields);
    }

    fn limit_sending(&mut self, memory: &Arc<Reservation>, deadline: Option<Instant>) {
        if !self.is_native {
            self.second_copy = memory.duplicate();
        }
        let held = ResponseMemory::new(memory.clone(), deadline);
        let head = self.head.get_or_insert_default();
        head.extensions_mut().insert(held);
    }

    fn is_flushed(&self) -> bool {
        self.frames.is_empty()
    }

    fn send(&mut self, data: Bytes) {
        self.frames.push_back(Ok(Frame::data(data)));
    }

    fn finish(&mut self, trailers: &Headers<'_>) {
        self.frames
            .push_back(Ok(Frame::trailers(header_map(trailers))));
        self.is_finished = true;
    }

    fn abort(&mut self, status: &Status) {
        self.frames.push_back(Err(status.clone()));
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
