//! Builds simple responses with the headers and texts of Go's `net/http`.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, Method, StatusCode, header, request::Parts};

pub(crate) const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// An extractor that refuses every method but GET and HEAD, with etcd's response. etcd refuses HEAD
/// too, which fails probes such as GNU's `wget --spider`.
pub(crate) struct GetOrHead;

impl<S: Sync> FromRequestParts<S> for GetOrHead {
    type Rejection = Response;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<GetOrHead, Response> {
        if matches!(head.method, Method::GET | Method::HEAD) {
            return Ok(GetOrHead);
        }
        let response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        Err(([(header::ALLOW, "GET")], response).into_response())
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
