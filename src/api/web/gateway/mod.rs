//! The JSON gateway: etcd's API for HTTP clients.
//!
//! ```text
//! POST /v3/kv/put {"key":"Zm9v"}  ──>  /etcdserverpb.KV/Put  ──>  {"header":{...}}
//! ```
//!
//! The translation is driven by the protobuf descriptors, so there is no per-method code. The
//! gateway calls the gRPC services, so their checks, metrics and limits apply here too. It behaves
//! like grpc-gateway as etcd configures it in `embed/serve.go`.
//!
//! | file | translates |
//! |---|---|
//! | `methods` | a path to a method |
//! | `metadata` | headers to metadata and a timeout |
//! | `requests`, `json` | a body to messages |
//! | `responses`, `writer` | messages to a body |
//! | `errors` | a status to an error response |
//! | `websocket` | WebSocket messages to both bodies |

mod convert;
mod errors;
pub(crate) mod json;
mod metadata;
mod methods;
mod requests;
mod responses;
mod websocket;
pub(crate) mod writer;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use tokio::sync::Semaphore;
use tonic::{Result, Status};
use tower::ServiceExt as _;

use crate::api::mistakes::MistakeLog;
use crate::net::access::is_websocket;
use crate::net::h2::STALL_LIMIT;
use crate::net::{ClientInfo, GrpcChannel};
pub(super) use methods::GatewayMethod;

/// Slack in the size limit of a JSON request. It lets slightly oversized requests reach the
/// services, which refuse them with etcd's own error.
const TEXT_OVERHEAD_BYTES: usize = 1 << 20;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gateway {
    channel: GrpcChannel,
    /// The size limit of one request in JSON.
    max_text_bytes: usize,
    /// How long a client may pause in the middle of a request.
    stall_limit: Duration,
    /// Limits how many long requests are parsed at once, because even unauthenticated clients can
    /// send them. Long responses are already limited by the services' memory budget.
    parsing_permits: Arc<Semaphore>,
    mistakes: Arc<MistakeLog>,
}

impl Gateway {
    /// `max_request_bytes` is the limit that the services enforce on encoded requests.
    pub(crate) fn new(channel: GrpcChannel, max_request_bytes: usize) -> Gateway {
        Gateway {
            channel,
            // JSON is larger than protobuf: base64 adds a third, and field names add more.
            max_text_bytes: max_request_bytes
                .saturating_mul(2)
                .saturating_add(TEXT_OVERHEAD_BYTES),
            stall_limit: STALL_LIMIT,
            parsing_permits: Arc::new(Semaphore::new(1)),
            mistakes: Arc::default(),
        }
    }

    /// Parses up to `turns` long requests at once, instead of one.
    #[must_use]
    pub(crate) fn with_turns(mut self, turns: usize) -> Gateway {
        self.parsing_permits = Arc::new(Semaphore::new(turns));
        self
    }

    pub(super) async fn respond(self, request: Request) -> Response {
        let path = request.uri().path();
        let path = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/"));
        let Some(method) = path.and_then(methods::find) else {
            return errors::unary(Status::not_found("Not Found"));
        };
        if is_websocket(request.headers()) {
            return websocket::upgrade(self, method, request).await;
        }
        if request.method() != http::Method::POST {
            return errors::unary(Status::unimplemented("Method Not Allowed"));
        }
        self.call(method, request).await
    }

    pub(super) async fn call(self, method: &'static GatewayMethod, request: Request) -> Response {
        match self.to_grpc(method, request).await {
            Ok(call) => {
                let Ok(response) = self.channel.oneshot(call).await;
                responses::from_grpc(method, response).await
            }
            Err(status) => errors::unary(status),
        }
    }

    async fn to_grpc(
        &self,
        method: &'static GatewayMethod,
        request: Request,
    ) -> Result<Request<tonic::body::Body>> {
        let (mut head, body) = request.into_parts();
        if let Some(timeout) = metadata::timeout(&head.headers)? {
            head.extensions.insert(timeout);
        }
        head.headers = metadata::from_headers(&head.headers)?;
        head.method = http::Method::POST;
        head.uri = method.uri.clone();
        // As in etcd, a certificate does not authenticate a call below `/v3/`.
        if let Some(client) = head.extensions.get_mut::<Arc<ClientInfo>>()
            && !client.is_console
        {
            Arc::make_mut(client).common_name = None;
        }
        let client = head.extensions.get::<Arc<ClientInfo>>();
        let remote = client.and_then(|client| client.remote);
        let body = requests::to_grpc(method, body, remote, self).await?;
        Ok(Request::from_parts(head, body))
    }
}

#[cfg(test)]
pub(super) mod tests;
