//! The JSON gateway: etcd's API for clients that speak HTTP and JSON.
//!
//! It translates by the descriptors and has no code for single methods.
//! `methods` holds the table of paths; `json` turns a body into a message,
//! `metadata` headers into metadata, and `writer` the answer into JSON. The call
//! goes to the same service as every gRPC call, so the checks, metrics and limits
//! there apply here too. Calls with many messages are lines of JSON (`streams`),
//! or messages of a WebSocket (`socket`).
//!
//! ```text
//! POST /v3/kv/put {"key":"Zm9v"}  ──>  /etcdserverpb.KV/Put  ──>  {"header":{...}}
//! ```
//!
//! Behaves as etcd's does, which is grpc-gateway set up in its `embed/serve.go`.

mod convert;
mod failure;
mod framing;
mod json;
mod metadata;
mod methods;
mod socket;
mod streams;
mod writer;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, Method as Verb, StatusCode, Version};
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

use super::access::wants_socket;
use super::connection::{BoxError, Connection};
use super::{Share, State, error};
use failure::Failure;
use framing::Messages;
use methods::Method;
use streams::{Lines, Requests};

/// The content type behind the gateway. etcd sends it, though clients do not need
/// it.
const INNER_TYPE: &str = "grpc-metadata-content-type";

/// What a body may have besides twice its request: enough for whatever the
/// services take without reading it.
const TEXT_OVERHEAD_BYTES: usize = 1 << 20;

/// In etcd's words.
const COMMON_NAME_IGNORED: &str = "CommonName of client sending a request against gateway will \
                                   be ignored and not used as expected";

/// The service of all gRPC calls.
type Calls = BoxCloneSyncService<http::Request<Body>, Response, Infallible>;

/// The gateway in front of a service of gRPC calls. A clone is a few counters.
#[derive(Clone)]
pub struct Gateway {
    calls: Calls,
    /// What one request may come to in JSON.
    max_text_bytes: usize,
    /// Says whether users are checked.
    state: Option<State>,
}

impl Gateway {
    /// Requests of more than `max_request_bytes` are refused by `calls`, in its
    /// own words; here a body is read as far as that takes.
    pub fn new<S, B>(calls: S, max_request_bytes: usize) -> Gateway
    where
        S: Service<http::Request<Body>, Response = http::Response<B>, Error = Infallible>
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Gateway {
            calls: BoxCloneSyncService::new(calls.map_response(|answer| answer.map(Body::new))),
            // Base64 takes a third more, names and numbers some of the rest.
            max_text_bytes: max_request_bytes
                .saturating_mul(2)
                .saturating_add(TEXT_OVERHEAD_BYTES),
            state: None,
        }
    }

    /// With what the member says of itself.
    pub(super) fn with_state(mut self, state: State) -> Gateway {
        self.state = Some(state);
        self
    }

    /// Whether the client seems to rely on its certificate to name its user. The
    /// gateway ignores certificates, as etcd's does, so such a request is refused
    /// instead of being treated as anonymous.
    fn is_misled(&self, request: &Request) -> bool {
        let connection = request.extensions().get::<Arc<Connection>>();
        let common_name = connection.and_then(|connection| connection.common_name.as_deref());
        common_name.is_some_and(|name| !name.is_empty())
            && self.state.as_ref().is_some_and(State::is_auth_enabled)
    }

    async fn answer(self, request: Request) -> Response {
        if self.is_misled(&request) {
            return error(StatusCode::BAD_REQUEST, COMMON_NAME_IGNORED);
        }
        let path = request.uri().path();
        let path = path
            .strip_prefix("/v3/")
            .or_else(|| path.strip_prefix("/v3beta/"));
        let Some(method) = path.and_then(methods::find) else {
            return Failure::unknown_path().into_response();
        };
        if wants_socket(request.headers()) {
            return socket::answer(self, method, request).await;
        }
        if request.method() != Verb::POST {
            return Failure::wrong_method().into_response();
        }
        self.call(method, request)
            .await
            .unwrap_or_else(Failure::into_response)
    }

    /// Makes the call that a request stands for. Fails if the request is wrong in
    /// itself, so that there is no call.
    async fn call(self, method: &'static Method, request: Request) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let metadata = metadata::of_call(&head.headers)?;
        let mut requests = Requests::new(method, body, self.max_text_bytes);
        let body = if method.takes_stream {
            // If the first value is no message, the request is refused.
            let first = requests.next().await.transpose()?;
            requests.into_body(first)
        } else {
            requests.only().await?.into()
        };
        let mut call = http::Request::new(body);
        *call.method_mut() = Verb::POST;
        *call.version_mut() = Version::HTTP_2;
        *call.uri_mut() = method.uri.clone();
        *call.headers_mut() = metadata;
        if let Some(connection) = head.extensions.get::<Arc<Connection>>() {
            call.extensions_mut().insert(Arc::new(Connection {
                common_name: None,
                ..Connection::clone(connection)
            }));
        }
        let Ok(answer) = self.calls.oneshot(call).await;
        Ok(if method.answers_stream {
            many(method, answer).await
        } else {
            one(method, answer)
                .await
                .unwrap_or_else(Failure::into_response)
        })
    }
}

/// The answer of a call that has one.
async fn one(method: &'static Method, answer: Response) -> Result<Response, Failure> {
    let (mut head, body) = answer.into_parts();
    if let Some(status) = Failure::read(&head.headers) {
        status?;
    }
    let mut messages = Messages::new(body);
    let Some(message) = messages.next().await else {
        return Err(Failure::internal("the call has no answer"));
    };
    let message = message?;
    // It counts only if the call ends well.
    if let Some(surplus) = messages.next().await {
        surplus?;
    }
    let text = convert::answer(method, message, "", "").await?;
    let mut response = answer_with(text.into());
    if let Some(share) = head.extensions.remove::<Share>() {
        response.extensions_mut().insert(share);
    }
    Ok(response)
}

/// The answers of a call that may have many. The head waits for the first: if
/// the call fails before, it has the status.
async fn many(method: &'static Method, answer: Response) -> Response {
    let (head, body) = answer.into_parts();
    if let Some(Err(failure)) = Failure::read(&head.headers) {
        return failure.into_stream();
    }
    let mut messages = Messages::new(body);
    match messages.next().await {
        Some(Ok(first)) => answer_with(Body::new(Lines::new(method, first, messages))),
        Some(Err(failure)) => failure.into_stream(),
        None => Response::new(Body::empty()),
    }
}

fn answer_with(body: Body) -> Response {
    let mut response = super::json(StatusCode::OK, body);
    let inner = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(INNER_TYPE, inner);
    response
}

impl Service<Request> for Gateway {
    type Response = Response;
    type Error = Infallible;
    type Future = super::BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The service behind it is asked for each call.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let gateway = self.clone();
        Box::pin(async move { Ok(gateway.answer(request).await) })
    }
}

#[cfg(test)]
pub(super) mod tests;
