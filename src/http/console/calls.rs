//! Checks the web console's calls (`POST /console/api/Service.Method`) and passes them to the
//! gateway.
//!
//! A client certificate can authenticate these calls, but not calls to `/v3/`. A browser presents
//! its certificate on behalf of any site, so calls from other origins are refused, regardless of
//! `--cors`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderMap, StatusCode};

use super::{Console, ConsoleMode};
use crate::http::ClientInfo;
use crate::http::gateway::GatewayMethod;
use crate::http::response::{error, not_found};

/// Every call must have this header. A page of another origin could send it only if a CORS
/// preflight allowed it, which this server never does. In a response, the header holds the
/// console's mode.
const HEADER: &str = "stele-console";

const READS: &[&str] = &[
    "Auth.Authenticate",
    "Auth.RoleGet",
    "Auth.RoleList",
    "Auth.UserGet",
    "Auth.UserList",
    "Console.Differences",
    "Console.Health",
    "Console.Leases",
    "Console.Locks",
    "Console.Search",
    "Console.Session",
    "Console.SlowCalls",
    "Console.Versions",
    "KV.Range",
    "Maintenance.Snapshot",
    "Maintenance.Status",
    "Space.Children",
    "Space.QuotaList",
    "Space.Usage",
    "Watch.Watch",
];

const WRITES: &[&str] = &["Console.Restore", "KV.Txn"];

static METHODS: LazyLock<HashMap<&str, GatewayMethod>> = LazyLock::new(|| {
    let method = |&name| (name, GatewayMethod::named(name).expect("the method exists"));
    READS.iter().chain(WRITES).map(method).collect()
});

pub(super) async fn respond(console: Console, name: String, mut request: Request) -> Response {
    if !is_from_own_page(request.headers()) {
        let text = "Only the console's own page may call this path. Other clients use /v3/.";
        return error(StatusCode::FORBIDDEN, text);
    }
    let Some(method) = METHODS.get(name.as_str()) else {
        return not_found();
    };
    let mode = match console.mode {
        ConsoleMode::Write => "write",
        ConsoleMode::Read if READS.contains(&name.as_str()) => "read",
        ConsoleMode::Read => {
            let text = "This console is read-only. Changes need --stele-console=write.";
            return error(StatusCode::FORBIDDEN, text);
        }
    };
    let client: &mut Arc<ClientInfo> = request.extensions_mut().get_or_insert_default();
    Arc::make_mut(client).is_console = true;
    let response = console.gateway.call(method, request).await;
    ([(HEADER, mode)], response).into_response()
}

/// Checking `Sec-Fetch-Site` blocks other sites even behind a proxy that allows every preflight.
/// Browsers send that header only over TLS or to localhost.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    headers.contains_key(HEADER) && site.is_none_or(|site| site == "same-origin")
}
