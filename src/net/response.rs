//! Builds simple responses with the headers and texts of Go's `net/http`.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, Method, StatusCode, header, request::Parts};

pub(crate) const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// An extractor that refuses every method but GET. axum's `get` would allow HEAD too.
pub(crate) struct GetOnly;

impl<S: Sync> FromRequestParts<S> for GetOnly {
    type Rejection = Response;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<GetOnly, Response> {
        let is_get = head.method == Method::GET;
        is_get.then_some(GetOnly).ok_or_else(method_not_allowed)
    }
}

pub(crate) fn json(status: StatusCode, body: impl Into<Body>) -> Response {
    let json = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, json)], body.into()).into_response()
}

pub(crate) fn error(status: StatusCode, text: &str) -> Response {
    let headers = [(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (status, headers, format!("{text}\n")).into_response()
}

pub(crate) fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

pub(crate) fn method_not_allowed() -> Response {
    let response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    ([(header::ALLOW, "GET")], response).into_response()
}
