//! Keeps web pages out: checks the origin (`--cors`) and host name (`--host-whitelist`) of HTTP
//! requests, and adds the CORS headers.
//!
//! [`origins`] has the rule for pages. The host check and the headers follow etcd's
//! `embed/serve.go`. The host check applies only without TLS, since a certificate already proves
//! the server's name. Native gRPC skips both checks. Browsers can send it only over TLS, where a
//! rebound name fails the check of the certificate, and another site needs a preflight.

mod origins;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use tracing::info;

use super::ClientInfo;
use super::response::error;
use crate::limits::LogLimit;
pub(crate) use origins::Origins;
use origins::{PageAccess, PageRequest};

/// Every gRPC-Web content type starts with this.
pub(super) const GRPC_WEB: &[u8] = b"application/grpc-web";

/// The console's files and calls are below this path.
const CONSOLE: &str = "/console/";

const ANY_ORIGIN: HeaderValue = HeaderValue::from_static("*");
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

/// Any page can cause refusals, so each reason is logged at most once a minute.
static REFUSALS: LogLimit<60> = LogLimit::new();

/// The allowed origins and hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowLists {
    pub origins: Origins,
    /// Host names, without ports. An empty list or the entry `*` allows all.
    pub hosts: Vec<String>,
}

/// Marks a request for the console that a page could have sent under a rebound name. The console
/// refuses it while authentication is off.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NeedsLogin;

/// Guards the paths of a client port.
pub(crate) fn guard(access: Arc<AllowLists>, router: Router) -> Router {
    router.layer(middleware::from_fn_with_state(access, check))
}

/// Guards the paths of a metrics or peer port. As in etcd, they have no CORS headers, and answer
/// under every host name.
pub(crate) fn guard_origins(origins: &Origins, router: Router) -> Router {
    let check = async |State(origins): State<Arc<Origins>>, request: Request, next: Next| {
        if let Some(PageAccess::Refused(text)) = judge(&origins, &request) {
            return refuse(&request, text);
        }
        next.run(request).await
    };
    let origins = Arc::new(origins.clone());
    router.layer(middleware::from_fn_with_state(origins, check))
}

/// Guards the members' protocol, which asks for no login. A page that has rebound its name could
/// read the raft log with a GET, and such a request has no `Origin`.
pub(crate) fn refuse_browsers(router: Router) -> Router {
    router.layer(middleware::from_fn(async |request: Request, next: Next| {
        if is_from_browser(request.headers()) {
            return refuse(&request, "This path serves only members, and no browser.");
        }
        next.run(request).await
    }))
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

async fn check(
    State(access): State<Arc<AllowLists>>,
    mut request: Request,
    next: Next,
) -> Response {
    let client = client_of(&request);
    if !client.is_tls && !allows(&access.hosts, host_name(&request)) {
        let text = "The request's Host header is not allowed. To allow this host name, add it to \
                    --host-whitelist.";
        return error(StatusCode::MISDIRECTED_REQUEST, text);
    }

    let origins = &access.origins;
    let origin = match judge(origins, &request) {
        Some(PageAccess::Refused(text)) => return refuse(&request, text),
        Some(PageAccess::OwnPage) => None,
        Some(PageAccess::NeedsLogin) => {
            request.extensions_mut().insert(NeedsLogin);
            None
        }
        _ if origins.has_all() && !client.has_certificate => Some(ANY_ORIGIN),
        Some(PageAccess::Allowed) => request.headers().get(header::ORIGIN).cloned(),
        // A browser could cache this response, and then hand it to any page.
        None if is_from_browser(request.headers()) => None,
        None => (origins.has_all() || !origins.has_named()).then_some(ANY_ORIGIN),
    };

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

/// Returns `None` if the request names no origin.
fn judge(origins: &Origins, request: &Request) -> Option<PageAccess> {
    let origin = request.headers().get(header::ORIGIN)?;
    let client = client_of(request);
    Some(origins.judge(&PageRequest {
        origin: origin.to_str().unwrap_or_default(),
        authority: authority(request),
        has_certificate: client.has_certificate,
        is_for_console: request.uri().path().starts_with(CONSOLE) && !is_grpc_web(request),
    }))
}

/// Logs the refusal too, because a browser shows its page only that the request has failed.
pub(crate) fn refuse(request: &Request, text: &'static str) -> Response {
    if let Some(omitted) = REFUSALS.admit(text, Instant::now()) {
        let origin = request.headers().get(header::ORIGIN);
        let origin = origin.and_then(|value| value.to_str().ok());
        let remote = client_of(request).remote_name();
        info!(
            "remote-addr" = remote,
            origin,
            reason = text,
            omitted,
            "refused a web page"
        );
    }
    error(StatusCode::FORBIDDEN, text)
}

fn client_of(request: &Request) -> Arc<ClientInfo> {
    request.extensions().get().cloned().unwrap_or_default()
}

/// Browsers send `Accept-Language` with every request, and a script cannot remove it.
fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key(header::ACCEPT_LANGUAGE)
}

fn allows(list: &[String], wanted: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == "*" || entry == wanted)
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

/// The requested host and port. HTTP/2 has them in the URI, HTTP/1 in the Host header.
fn authority(request: &Request) -> &str {
    let in_uri = request.uri().authority().map(http::uri::Authority::as_str);
    let in_header = || request.headers().get(header::HOST)?.to_str().ok();
    in_uri.or_else(in_header).unwrap_or_default()
}

/// The requested host, without the port and the brackets of an IPv6 address.
fn host_name(request: &Request) -> &str {
    let host = authority(request);
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    }
}
