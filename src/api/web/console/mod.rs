//! The web console at `/console/`. [`files`] serves the page, and [`calls`] serves its API.
//!
//! The page is in the folder `page`, as plain JavaScript modules without a build step. Start
//! reading at `scripts/main.js`.

mod calls;
mod files;

use axum::Router;
use axum::extract::{Path, State};
use axum::middleware::map_response;
use axum::response::{Redirect, Response};
use axum::routing::{get, post};
use http::HeaderValue;

use super::{Gateway, RouteState};

/// The page may load only its own files and call only this server. The header also requires Trusted
/// Types but allows no policy that could create them. As a result, the browser refuses every
/// attempt to turn a string into markup.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    // Disable caching: the files are small, and must match the server after an upgrade.
    ("cache-control", "no-store"),
];

/// The values of `--stele-console`, except `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsoleMode {
    Read,
    Write,
}

/// The state of the console's routes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Console {
    pub mode: ConsoleMode,
    /// Translates the page's JSON calls to gRPC, even if the gateway at `/v3/` is disabled.
    pub gateway: Gateway,
}

impl Console {
    pub(super) fn routes(self) -> Router<RouteState> {
        let file = async |Path(name): Path<String>| files::respond(&name);
        let call =
            move |State(state), Path(name), request| calls::respond(self, state, name, request);
        Router::new()
            // The redirects are relative, so that they also work behind a proxy that adds a path
            // prefix.
            .route("/", get(async || Redirect::temporary("console/")))
            .route("/console", get(async || Redirect::temporary("console/")))
            .route("/console/", get(async || files::respond("index.html")))
            .route("/console/{name}", get(file))
            .route("/console/api/{name}", post(call))
            .route_layer(map_response(add_security_headers))
    }
}

async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
