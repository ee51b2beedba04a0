//! Checks the origin (`--cors`) and host name (`--host-whitelist`) of HTTP requests.
//!
//! Browsers enforce CORS themselves, based on our response headers. They skip CORS for WebSockets,
//! so the server checks a WebSocket's origin. The host check prevents DNS rebinding. It applies
//! only without TLS, since a certificate already proves the server's name. Native gRPC skips both
//! checks, because browsers cannot send it.
//!
//! This follows etcd's `embed/serve.go`, except that etcd has no gRPC-Web and accepts
//! WebSockets from any origin.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use super::ClientInfo;
use super::response::error;

/// Every gRPC-Web content type starts with this.
pub(super) const GRPC_WEB: &[u8] = b"application/grpc-web";

/// An entry of the origins. It allows the pages of this machine, and refuses all unlisted ones.
pub(crate) const LOOPBACK_ORIGINS: &str = "loopback";

const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");

/// [`HEADERS`], plus etcd's metadata keys and the headers that gRPC-Web libraries send.
const WEB_HEADERS: HeaderValue = HeaderValue::from_static(
    "accept, content-type, authorization, x-grpc-web, x-user-agent, grpc-timeout, token, \
     hasleader, client-api-version",
);

/// A failed gRPC-Web call has its status in these headers, so scripts must be able to read them.
const WEB_EXPOSED: HeaderValue =
    HeaderValue::from_static("grpc-status, grpc-message, grpc-status-details-bin");

/// The allowed origins and hosts. An empty list or the entry `*` allows all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowLists {
    /// Origins as browsers send them, such as `https://example.com`.
    pub origins: Vec<String>,
    /// Host names, without ports.
    pub hosts: Vec<String>,
    /// If true, cross-origin requests over TLS are refused unless `origins` lists their origin
    /// explicitly. Console users keep client certificates in their browsers, and a browser presents
    /// its certificate on behalf of any site.
    pub needs_named_origins: bool,
}

pub(crate) fn guard(access: Arc<AllowLists>, router: Router) -> Router {
    router.layer(middleware::from_fn_with_state(access, check))
}

pub(crate) fn is_websocket(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(header::UPGRADE);
    upgrade.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

pub(super) fn is_grpc_web(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(GRPC_WEB))
}

pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    let method = request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD);
    request.method() == Method::OPTIONS && method.is_some()
}

async fn check(State(access): State<Arc<AllowLists>>, request: Request, next: Next) -> Response {
    let client = request.extensions().get::<Arc<ClientInfo>>();
    let is_tls = client.is_some_and(|client| client.is_tls);
    if !is_tls && !allows(&access.hosts, host_name(&request)) {
        let text = "The request's Host header is not allowed. To allow this host name, add it to \
                    --host-whitelist.";
        return error(StatusCode::MISDIRECTED_REQUEST, text);
    }
    if is_tls && access.needs_named_origins && is_unnamed_origin(&access.origins, request.headers())
    {
        let text = "Cross-origin requests are refused while the console is on. To allow this \
                    origin, add it to --cors.";
        return error(StatusCode::FORBIDDEN, text);
    }
    let origin = allowed_origin(&access.origins, request.headers());
    // A name can be rebound to this server, so only an address shows that a page is our own.
    let is_own_page =
        !is_cross_origin(request.headers()) && host_name(&request).parse::<IpAddr>().is_ok();
    let is_unlisted = origin.is_none() && request.headers().contains_key(header::ORIGIN);
    if is_unlisted && allows(&access.origins, LOOPBACK_ORIGINS) && !is_own_page {
        let text =
            "Only the pages of this machine are allowed. To allow this origin, add it to --cors.";
        return error(StatusCode::FORBIDDEN, text);
    }
    if is_websocket(request.headers()) && origin.is_none() && is_cross_origin(request.headers()) {
        let text = "WebSocket connections from this origin are not allowed. To allow it, add it \
                    to --cors.";
        return error(StatusCode::FORBIDDEN, text);
    }
    let is_web = is_grpc_web(&request) || asks_for_grpc_web(request.headers());
    // etcd treats every OPTIONS request as a preflight.
    let mut response = if request.method() == Method::OPTIONS {
        Response::default()
    } else {
        next.run(request).await
    };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let allowed = if is_web { WEB_HEADERS } else { HEADERS };
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, allowed);
        if is_web {
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, WEB_EXPOSED);
        }
    }
    response
}

fn allows(list: &[String], wanted: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == "*" || entry == wanted)
}

fn allowed_origin(origins: &[String], headers: &HeaderMap) -> Option<HeaderValue> {
    if allows(origins, "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let origin = headers.get(header::ORIGIN)?;
    let text = origin.to_str().ok()?;
    let is_allowed =
        allows(origins, text) || (allows(origins, LOOPBACK_ORIGINS) && is_loopback(text));
    is_allowed.then(|| origin.clone())
}

fn is_loopback(origin: &str) -> bool {
    let uri = origin.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host.rsplit('.').next() == Some("localhost")
        || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

/// A request without an `Origin` header is not from a browser, and never counts as cross-origin.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let origin = text(header::ORIGIN).and_then(|origin| origin.split_once("://"));
    let is_same = origin.is_some_and(|(_, host)| Some(host) == text(header::HOST));
    headers.contains_key(header::ORIGIN) && !is_same
}

/// Whether the request is cross-origin and `origins` does not list its origin. `Sec-Fetch-Site`
/// identifies our own pages even if the Host header is missing or a proxy has rewritten it.
fn is_unnamed_origin(origins: &[String], headers: &HeaderMap) -> bool {
    let has = |name, wanted: &str| headers.get(name).is_some_and(|value| value == wanted);
    is_cross_origin(headers)
        && !has("sec-fetch-site", "same-origin")
        && !origins.iter().any(|origin| has("origin", origin))
}

/// Whether a preflight asks for the header that all gRPC-Web libraries send.
fn asks_for_grpc_web(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::ACCESS_CONTROL_REQUEST_HEADERS)
        .iter()
        .filter_map(|names| names.to_str().ok())
        .flat_map(|names| names.split(','))
        .any(|name| name.trim().eq_ignore_ascii_case("x-grpc-web"))
}

/// The requested host, without the port and the brackets of an IPv6 address. HTTP/2 has it in
/// the URI, HTTP/1 in the Host header.
fn host_name(request: &Request) -> &str {
    let in_uri = request.uri().authority().map(http::uri::Authority::as_str);
    let in_header = || request.headers().get(header::HOST)?.to_str().ok();
    let host = in_uri.or_else(in_header).unwrap_or_default();
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    }
}
