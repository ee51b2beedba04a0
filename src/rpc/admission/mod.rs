//! Which calls are let in, and what happens around each, whichever service it is
//! for.
//!
//! [`Services`] finds the service of a call by its path, and looks only at
//! headers, at the framing of messages and at the final status. It refuses what
//! Go's gRPC library refuses by the head (`head`, `metadata`) or by the framing
//! of messages (`request_body`), counts (`methods`), ends calls whose time or
//! leader is up (`cut_off`), and says in that library's words what tonic says in
//! its own (`wording`). Messages are not decoded here. Calls of browsers (gRPC-Web)
//! pass a translator on the way; the others do not pay for it.

mod cut_off;
mod framing;
mod head;
mod metadata;
mod methods;
mod observation;
mod request_body;
mod response_body;
mod routes;
mod wording;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Version, header};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_web::{GrpcWebLayer, GrpcWebService};
use tower::{Layer as _, Service};

use crate::http::{Connection, Share};
use crate::rpc::caller::Caller;
use crate::rpc::status;
use cut_off::CutOff;
pub(super) use cut_off::Leadership;
use head::CallHead;
use metadata::{Encoding, Metadata};
pub(super) use methods::initialize as initialize_metrics;
use methods::{CallRecord, Method};
use observation::Observation;
pub(super) use observation::Observer;
use request_body::{MessageLimits, RequestBody};
use response_body::ResponseBody;
pub(super) use routes::Routes;
use routes::ServiceFuture;

/// All services, with everything around their calls. A clone is a counter.
#[derive(Clone)]
pub struct Services {
    admission: Admission,
    web: GrpcWebService<Admission>,
}

#[derive(Clone)]
struct Admission {
    rules: Arc<Rules>,
}

/// What is looked at before a call begins.
struct Rules {
    routes: Routes,
    leadership: Leadership,
    observer: Observer,
}

impl Services {
    pub(super) fn new(routes: Routes, leadership: Leadership, observer: Observer) -> Services {
        let rules = Rules {
            routes,
            leadership,
            observer,
        };
        let admission = Admission {
            rules: Arc::new(rules),
        };
        Services {
            web: GrpcWebLayer::new().layer(admission.clone()),
            admission,
        }
    }

    /// The methods of the descriptors that cannot be called.
    #[cfg(test)]
    pub(super) fn missing(&self) -> Vec<&'static str> {
        self.admission.rules.routes.missing()
    }
}

impl<B> Service<Request<B>> for Services
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = AnswerFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> AnswerFuture {
        // What is neither HTTP/2 nor a browser's is refused there too.
        if request.version() == Version::HTTP_2 && !is_web(request.headers()) {
            return self.admission.start(request.map(Body::new));
        }
        let call = self.web.call(request);
        AnswerFuture::Web(Box::pin(call))
    }
}

fn is_web(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc-web"))
}

/// As the translator for browsers sees the calls.
impl Service<Request<Body>> for Admission {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = AnswerFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> AnswerFuture {
        self.start(request)
    }
}

impl Admission {
    fn start(&self, request: Request<Body>) -> AnswerFuture {
        let (mut head, body) = request.into_parts();
        let CallHead {
            metadata,
            answer_type,
        } = match head::read(&head) {
            Ok(read) => read,
            Err((refusal, answer_type)) => {
                return AnswerFuture::refused(refusal.into_response(), answer_type);
            }
        };
        // With the query, which no method has.
        let path = head.uri.path_and_query().map_or("", |path| path.as_str());
        let Some(route) = self.rules.routes.find(path) else {
            let refusal = wording::unknown_path(path, self.rules.routes.services());
            return AnswerFuture::refused(refusal.into_http(), answer_type);
        };
        let method = route.method;
        if let Encoding::Unknown(encoding) = metadata.encoding {
            let refusal = wording::unknown_encoding(encoding);
            return AnswerFuture::refused(refusal.into_http(), answer_type);
        }
        let record = CallRecord::start(method);
        let cut_off = match self.rules.admit(method, &metadata) {
            Ok(cut_off) => cut_off,
            Err(refusal) => {
                record.finish(refusal.code());
                return AnswerFuture::refused(refusal.into_http(), answer_type);
            }
        };
        let connection: Option<&Arc<Connection>> = head.extensions.get();
        let remote = connection.and_then(|connection| connection.remote);
        let observation = self.rules.observer.begin(path, &head.headers, remote);
        let caller = Caller {
            token: metadata.token.cloned(),
            connection: connection.cloned(),
            is_proxied: metadata.is_proxied,
        };
        let deadline = metadata
            .timeout
            .and_then(|timeout| Instant::now().checked_add(timeout));
        let is_gzip = metadata.encoding == Encoding::Gzip;
        if metadata.names_encodings {
            metadata::settle_encoding(&mut head.headers, is_gzip);
        }
        let limits = MessageLimits {
            max_message_bytes: self.rules.routes.max_message_bytes(),
            may_compress: is_gzip,
        };
        let request = Request::from_parts(head, RequestBody::new(body, method, limits));
        AnswerFuture::Admitted(AdmittedCall {
            answering: route.answer(caller, request),
            method,
            observation,
            record: Some(record),
            cut_off,
            deadline,
            answer_type,
        })
    }
}

impl Rules {
    /// What the metadata say before the call begins: a refusal, or how it may
    /// be cut off.
    fn admit(&self, method: &Method, metadata: &Metadata<'_>) -> Result<Option<CutOff>, Status> {
        if self.leadership.is_learner() && !method.is_served_by_learners() {
            return Err(status::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        metadata::count_client(method, metadata.client_api_version)?;
        if metadata.requires_leader {
            self.leadership.check()?;
        }
        let leadership =
            (metadata.requires_leader && !method.is_unary()).then_some(&self.leadership);
        Ok(cut_off::new(metadata.timeout, leadership))
    }
}

/// The part of a call up to the head of its response.
pub enum AnswerFuture {
    /// Boxed, since those are few.
    Refused(Option<Box<Response<Body>>>),
    Admitted(AdmittedCall),
    Web(ServiceFuture),
}

pub struct AdmittedCall {
    answering: ServiceFuture,
    method: &'static Method,
    observation: Observation,
    /// Taken by the response's body, which sees the end of the call.
    record: Option<CallRecord>,
    cut_off: Option<CutOff>,
    /// For a large answer. `cut_off` is not polled while the client reads nothing.
    deadline: Option<Instant>,
    answer_type: Option<HeaderValue>,
}

impl AnswerFuture {
    fn refused(mut response: Response<Body>, answer_type: Option<HeaderValue>) -> AnswerFuture {
        head::set_type(&mut response, answer_type);
        AnswerFuture::Refused(Some(Box::new(response)))
    }
}

impl Future for AnswerFuture {
    type Output = Result<Response<ResponseBody>, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            AnswerFuture::Refused(response) => {
                let response = response.take().map_or_else(
                    || Status::internal("polled again").into_http(),
                    |response| *response,
                );
                Poll::Ready(Ok(plain(response)))
            }
            AnswerFuture::Admitted(running) => running.poll(cx).map(Ok),
            AnswerFuture::Web(answering) => answering.as_mut().poll(cx).map_ok(plain),
        }
    }
}

/// A response that is not watched, or was before.
fn plain(response: Response<Body>) -> Response<ResponseBody> {
    response.map(ResponseBody::plain)
}

impl AdmittedCall {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Response<ResponseBody>> {
        let answering = self.answering.as_mut();
        if let Poll::Ready(Ok(response)) = self.observation.during(|| answering.poll(cx)) {
            return Poll::Ready(self.respond(response));
        }
        if let Some(cut_off) = &mut self.cut_off
            && let Poll::Ready(refusal) = cut_off.as_mut().poll(cx)
        {
            self.observation.finish(self.method, refusal.code);
            if let Some(record) = self.record.take() {
                record.finish(refusal.code);
            }
            let mut response = Status::from(refusal).into_http();
            head::set_type(&mut response, self.answer_type.take());
            return Poll::Ready(plain(response));
        }
        Poll::Pending
    }

    fn respond(&mut self, mut response: Response<Body>) -> Response<ResponseBody> {
        head::set_type(&mut response, self.answer_type.take());
        let Some(record) = self.record.take() else {
            return plain(response);
        };
        // A call that fails before its first message has its status in the
        // head, and no body.
        let code = wording::final_code(response.headers_mut(), record.cardinality());
        self.observation
            .finish(self.method, code.unwrap_or(Code::Ok));
        if let Some(code) = code {
            record.finish(code);
            return plain(response);
        }
        if let Some(deadline) = self.deadline
            && let Some(share) = response.extensions_mut().get_mut::<Share>()
        {
            share.set_deadline(deadline);
        }
        let cut_off = self.cut_off.take().filter(|_| !record.is_unary());
        response.map(|body| ResponseBody::new(body, record, cut_off))
    }
}
