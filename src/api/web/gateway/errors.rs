//! Writes the status of a failed call as JSON.
//!
//! Clients of etcd up to 3.5 read the key `error`. Later clients read `code` and `message`. In
//! streams `error` is an object, in which old clients read `grpc_code`, `http_code` and
//! `http_status`. We send all of these keys.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use futures_util::stream;
use http::{HeaderValue, StatusCode, header};
use serde_json::json;
use tonic::{Code, Status};

use crate::net::response;

pub(super) fn unary(status: Status) -> Response {
    let (code, message) = (status.code() as i32, status.message());
    let body = json!({ "error": message, "code": code, "message": message });
    respond(&status, body.to_string())
}

/// The response of a stream that fails before its first message. It is chunked as in etcd,
/// because some clients read every response of a stream by chunks.
pub(super) fn streaming(status: Status) -> Response {
    let chunks = stream::iter([Ok::<_, Infallible>(line(&status))]);
    respond(&status, Body::from_stream(chunks))
}

/// The last line of a failed stream.
pub(super) fn line(status: &Status) -> String {
    let (code, http) = (status.code() as i32, http_status(status.code()));
    let body = json!({ "error": {
        "code": code,
        "message": status.message(),
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    }});
    format!("{body}\n")
}

fn respond(status: &Status, body: impl Into<Body>) -> Response {
    let mut response = response::json(http_status(status.code()), body);
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::try_from(status.message())
    {
        let headers = response.headers_mut();
        headers.insert(header::WWW_AUTHENTICATE, message);
    }
    response
}

/// Maps a gRPC code to the HTTP status that `google.rpc.Code` specifies.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // nginx's "Client Closed Request".
        Code::Cancelled => StatusCode::from_u16(499).expect("it has three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_keys_of_all_releases() {
        let status = Status::unavailable("etcdserver: no leader");
        let line: serde_json::Value = serde_json::from_str(&line(&status)).unwrap();
        let expected = json!({ "error": {
            "code": 14,
            "message": "etcdserver: no leader",
            "grpc_code": 14,
            "http_code": 503,
            "http_status": "Service Unavailable",
        }});
        assert_eq!(line, expected);
        assert_eq!(unary(status).status(), 503);
        assert_eq!(unary(Status::cancelled("")).status(), 499);
    }
}
