//! The plain HTTP paths of the client, metrics and peer ports.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use http::{Method, StatusCode, Uri, header};
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::{Console, Gateway, RouteState, health, paths};
use crate::limits::tasks;
use crate::metrics;
use crate::net::response::{GetOrHead, error, json, not_found};
use crate::net::{AllowLists, ClientInfo, GrpcChannel, Origins, access};
use crate::proto::JsonMember;

/// The paths of a client listener. Without a gateway there is nothing below
/// `/v3/` (`--enable-grpc-gateway=false`).
pub(crate) fn router(
    state: RouteState,
    access: Arc<AllowLists>,
    gateway: Option<Gateway>,
    console: Option<Console>,
) -> Router {
    let mut router = probes()
        .route("/version", any(version))
        .route("/debug/vars", any(debug_vars));
    if let Some(gateway) = gateway {
        let gateway = any(move |state, request| call_gateway(gateway, state, request));
        router = router.route("/v3", any(gateway_root));
        for path in ["/v3/", "/v3/{*path}", "/v3beta/", "/v3beta/{*path}"] {
            router = router.route(path, gateway.clone());
        }
    }
    router = match console {
        Some(console) => router.merge(console.routes()),
        None => router
            .route("/console", any(console_is_off))
            .route("/console/", any(console_is_off)),
    };
    let router = router.fallback(async || not_found()).with_state(state);
    access::guard(access, paths::normalize(router))
}

pub(crate) fn metrics_router(state: RouteState, origins: &Origins) -> Router {
    let router = probes().fallback(async || not_found()).with_state(state);
    access::guard_origins(origins, paths::normalize(router))
}

/// The paths of the peer port. The service `members` handles etcd's HTTP protocol between members.
/// Members that run stele use gRPC on the same port.
pub(crate) fn peer_router(state: RouteState, origins: &Origins, members: GrpcChannel) -> Router {
    let members = members.map_request(|request: Request| request.map(tonic::body::Body::new));
    let members = access::refuse_browsers(Router::new().fallback_service(members));
    let router = Router::new()
        .route("/version", any(version))
        .route("/members", any(self::members))
        .fallback_service(members)
        .with_state(state);
    access::guard_origins(origins, paths::normalize(router))
}

/// The gRPC services of the peer port. A client that calls any other learns of its mistake.
pub(crate) fn peer_grpc_router(services: Routes) -> Router {
    const HINT: &str =
        "this port serves only members; use a client port, such as 2379, and not a peer port";
    let refuse = async || Status::unimplemented(HINT).into_http::<axum::body::Body>();
    access::refuse_browsers(services.into_axum_router().fallback(refuse))
}

fn probes() -> Router<RouteState> {
    health::routes().route("/metrics", any(scrape))
}

async fn console_is_off() -> Response {
    let text = "404 page not found: the console is off; start the member with --stele-console";
    error(StatusCode::NOT_FOUND, text)
}

async fn version(_: GetOrHead, State(state): State<RouteState>) -> Response {
    let (server, storage) = (state.server_version, state.storage_version);
    let cluster = state.member().and_then(|it| it.cluster_version());
    let cluster = cluster.as_deref().unwrap_or("not_decided");
    // The keys are in etcd's order. Versions need no escaping.
    let body =
        format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#);
    json(StatusCode::OK, body)
}

async fn members(_: GetOrHead, State(state): State<RouteState>) -> Response {
    let Some(member) = state.member() else {
        return error(StatusCode::SERVICE_UNAVAILABLE, "the member is starting");
    };
    let (cluster_id, members) = member.members();
    let members: Vec<JsonMember> = members.iter().map(JsonMember::from).collect();
    let headers = [("X-Etcd-Cluster-ID", format!("{cluster_id:x}"))];
    let body = serde_json::to_string(&members).expect("members are plain data") + "\n";
    (headers, json(StatusCode::OK, body)).into_response()
}

/// Answers every method, as etcd does.
async fn scrape(State(state): State<RouteState>) -> Response {
    // The task fails only at shutdown, and the gauges then keep their values.
    if let Some(member) = state.member().cloned() {
        let _ = tasks::spawn_blocking(move || member.refresh_metrics()).await;
    }
    metrics::PROMHTTP_METRIC_HANDLER_REQUESTS_IN_FLIGHT.inc();
    let text = metrics::render();
    metrics::PROMHTTP_METRIC_HANDLER_REQUESTS_IN_FLIGHT.dec();
    metrics::PROMHTTP_METRIC_HANDLER_REQUESTS_TOTAL
        .with_label_values(&["200"])
        .inc();
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response()
}

/// Reports a few process variables, under the names that etcd publishes with Go's `expvar`.
async fn debug_vars(_: GetOrHead, State(state): State<RouteState>) -> Response {
    let status = state.member().map(|it| it.status()).unwrap_or_default();
    let body = serde_json::json!({
        "cmdline": command_line(&state.secret_flags),
        "file_descriptor_limit": metrics::OS_FD_LIMIT.get(),
        "raft.status": {
            "id": format!("{:x}", status.member_id),
            "term": status.term,
            "lead": format!("{:x}", status.leader),
            "commit": status.committed_index,
            "applied": status.applied_index,
        },
    });
    let headers = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    (headers, body.to_string()).into_response()
}

/// The arguments of the process. As in the log, `...` replaces the value of a secret flag.
fn command_line(secret_flags: &[&str]) -> Vec<String> {
    let is_secret = |flag: &str| secret_flags.contains(&flag.trim_start_matches('-'));
    let mut shown = Vec::new();
    let mut follows_secret_flag = false;
    for argument in std::env::args_os() {
        let argument = argument.to_string_lossy();
        shown.push(match argument.split_once('=') {
            _ if follows_secret_flag => "...".to_owned(),
            Some((flag, _)) if is_secret(flag) => format!("{flag}=..."),
            _ => argument.to_string(),
        });
        follows_secret_flag = is_secret(&argument);
    }
    shown
}

/// Redirects `/v3` to `/v3/`, as Go's router does.
async fn gateway_root(method: Method, uri: Uri) -> Response {
    paths::redirection(&method, "/v3/", uri.query())
}

/// The gateway does not authenticate by certificate. As in etcd, a client whose certificate names a
/// user is refused instead of being treated as anonymous.
async fn call_gateway(gateway: Gateway, state: State<RouteState>, request: Request) -> Response {
    let client = request.extensions().get::<Arc<ClientInfo>>();
    let common_name = client.and_then(|client| client.common_name.as_deref());
    if common_name.is_some_and(|name| !name.is_empty())
        && state.member().is_some_and(|it| it.is_auth_enabled())
    {
        let text = "CommonName of client sending a request against gateway will be ignored and \
                    not used as expected";
        return error(StatusCode::BAD_REQUEST, text);
    }
    gateway.respond(request).await
}
