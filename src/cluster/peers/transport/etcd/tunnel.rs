//! stele's own calls over HTTP/1.1, for a peer that runs stele where HTTP/2 does not pass.
//!
//! etcd's protocol carries raft's messages to such a peer, but its calls would not do: they lack
//! batched renewals and the applied index, and etcd's database file lacks a part of stele's state.
//! So each gRPC call becomes one POST below [`PREFIX`], with the same messages and handshake.
//!
//! Proxies drop trailers, and may pass a response on only after the request has ended. So the
//! response is sent when the call is complete, and has the call's status in its headers.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::EtcdLink;
use super::calls::accepted;
use super::link::full;

/// The path of a gRPC method follows this.
const PREFIX: &str = "/stele";

/// Not gRPC's content type, because some proxies treat that one specially.
const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The gRPC method that a request calls, if it is such a request. `Raft` is not offered, because
/// its response never ends.
pub(super) fn method_of(request: &Request<Body>) -> Option<String> {
    let method = request.uri().path().strip_prefix(PREFIX)?;
    let name = method.strip_prefix("/stele.peer.Peer/")?;
    (request.method() == Method::POST && name != "Raft").then(|| method.to_owned())
}

/// Passes a request to the gRPC service, and responds when the call has ended.
pub(super) async fn serve(
    grpc: Routes,
    method: &str,
    mut request: Request<Body>,
) -> Response<Body> {
    *request.uri_mut() = method.parse().expect("the end of a path is a path");
    let Ok(response) = grpc.oneshot(request).await;
    let (head, body) = response.into_parts();
    let (status, messages) = match body.collect().await {
        // A call that fails at once has its status in the headers.
        Ok(all) => (
            own_headers(all.trailers().unwrap_or(&head.headers)),
            all.to_bytes(),
        ),
        Err(status) => (
            own_headers(status.into_http::<()>().headers()),
            Bytes::new(),
        ),
    };
    let mut response = Response::new(full(messages));
    *response.headers_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, BYTES);
    response
}

/// Makes a gRPC call over `link`.
pub(in crate::cluster::peers::transport) async fn call(
    link: Arc<EtcdLink>,
    call: Request<Body>,
) -> Result<Response<Body>, Status> {
    let path = format!("{PREFIX}{}", call.uri().path());
    let metadata = own_headers(call.headers());
    let mut request = link.request(Method::POST, &path, call.into_body());
    request.headers_mut().extend(metadata);
    request.headers_mut().extend(link.handshake.clone());
    request.headers_mut().insert(CONTENT_TYPE, BYTES);
    let _turn = link.call_turn().await;
    let response = link.call(request).await?;
    let trailers = own_headers(response.headers());
    let messages = Full::new(accepted(response)?);
    match Status::from_header_map(&trailers) {
        None => Err(Status::unavailable("a response has no gRPC status")),
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) => {
            let body = messages.with_trailers(std::future::ready(Some(Ok(trailers))));
            Ok(Response::new(Body::new(body)))
        }
    }
}

/// The headers that make up a gRPC status, or a call's metadata. A status may be passed on to a client,
/// so it must not contain the headers of HTTP/1.1 or of a proxy.
fn own_headers(headers: &HeaderMap) -> HeaderMap {
    let is_own = |name: &str| name.starts_with("grpc-") || name.starts_with("stele-");
    let kept = headers.iter().filter(|(name, _)| is_own(name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
