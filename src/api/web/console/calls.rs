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
use crate::api::web::gateway::GatewayMethod;
use crate::api::web::member::RouteState;
use crate::net::ClientInfo;
use crate::net::access::{NeedsLogin, refuse};
use crate::net::response::{error, not_found};
use crate::proto::with_methods;

/// Every call must have this header. A page of another origin could send it only if a CORS
/// preflight allowed it, which this server never does. In a response, the header holds the
/// console's mode.
const HEADER: &str = "stele-console";

macro_rules! modes {
    (@mode Never) => { None };
    (@mode $mode:ident) => { Some(ConsoleMode::$mode) };
    ($({
        $service:literal, $name:literal, $cardinality:ident, $field:ident, $function:ident,
        $right:ident, $audit:ident, $console:ident, $paths:tt
    })*) => {
        /// Each method's service and name, and the lowest mode in which the console may call it.
        const MODES: &[(&str, &str, Option<ConsoleMode>)] =
            &[$(($service, $name, modes!(@mode $console)),)*];
    };
}

with_methods!(modes);

/// The methods that the console may call, by `Service.Method`.
static METHODS: LazyLock<HashMap<String, (GatewayMethod, ConsoleMode)>> = LazyLock::new(|| {
    let methods = MODES.iter().filter_map(|&(service, name, mode)| {
        let mode = mode?;
        let method = GatewayMethod::named(&format!("{service}.{name}")).expect("the method exists");
        let (_package, service) = service.rsplit_once('.').expect("a service has a package");
        Some((format!("{service}.{name}"), (method, mode)))
    });
    methods.collect()
});

/// Without this header, nginx holds back a watch's events until its buffer is full.
const NO_BUFFERING: (&str, &str) = ("x-accel-buffering", "no");

const NEEDS_LOGIN: &str = "Under a host name, the console needs either HTTPS or authentication. \
                           Open it under localhost or an IP address, or add the page's origin to \
                           --cors.";

pub(super) async fn respond(
    console: Console,
    state: RouteState,
    name: String,
    mut request: Request,
) -> Response {
    if !is_from_own_page(request.headers()) {
        let text = "Only the console's own page may call this path. Other clients use /v3/.";
        return error(StatusCode::FORBIDDEN, text);
    }
    let is_auth_enabled = state
        .member()
        .is_some_and(|member| member.is_auth_enabled());
    if request.extensions().get::<NeedsLogin>().is_some() && !is_auth_enabled {
        return refuse(&request, NEEDS_LOGIN);
    }
    let Some((method, needed)) = METHODS.get(&name) else {
        return not_found();
    };
    let mode = match console.mode {
        ConsoleMode::Write => "write",
        ConsoleMode::Read if *needed == ConsoleMode::Read => "read",
        ConsoleMode::Read => {
            let text = "This console is read-only. Changes need --stele-console=write.";
            return error(StatusCode::FORBIDDEN, text);
        }
    };
    let client: &mut Arc<ClientInfo> = request.extensions_mut().get_or_insert_default();
    Arc::make_mut(client).is_console = true;
    let response = console.gateway.call(method, request).await;
    ([(HEADER, mode), NO_BUFFERING], response).into_response()
}

/// Checking `Sec-Fetch-Site` blocks other sites even behind a proxy that allows every preflight.
/// Browsers send that header only over TLS or to localhost.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    headers.contains_key(HEADER) && site.is_none_or(|site| site == "same-origin")
}
