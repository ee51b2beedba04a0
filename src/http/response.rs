//! Builds simple responses with the headers and texts of Go's `net/http`.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, StatusCode, header};

pub(super) const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

pub(super) fn json(status: StatusCode, body: impl Into<Body>) -> Response {
    let json = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, json)], body.into()).into_response()
}

pub(super) fn error(status: StatusCode, text: &str) -> Response {
    let headers = [(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (status, headers, format!("{text}\n")).into_response()
}

pub(super) fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

pub(super) fn method_not_allowed() -> Response {
    let response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    ([(header::ALLOW, "GET")], response).into_response()
}
