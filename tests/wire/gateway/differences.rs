//! The expected differences between the transcripts. COMPAT.md gives their reasons.

use super::connection::{CHUNK, CHUNKED, CLOSED, LAST_CHUNK, LENGTH, OPEN};

/// The lines that only one transcript has. A line on both sides is in different places.
pub struct Difference {
    pub etcd: &'static [&'static str],
    pub stele: &'static [&'static str],
}

const PLAIN_TEXT: &str = "Content-Type: text/plain; charset=utf-8";

/// Go's server guesses the type from the body, and writes such a type after the length.
pub const PLACE_OF_TYPE: Difference = Difference {
    etcd: &[PLAIN_TEXT],
    stele: &[PLAIN_TEXT],
};

pub const HEAD_IS_ANSWERED: Difference = Difference {
    etcd: &["HTTP/1.1 405 Method Not Allowed", "Allow: GET"],
    stele: &["HTTP/1.1 200 OK"],
};

/// stele sends the length of every body that is not a stream.
pub const ONE_CHUNK: Difference = Difference {
    etcd: &[CHUNKED, CHUNK, LAST_CHUNK],
    stele: &[LENGTH],
};

/// The same, for a case that does not record the body.
pub const SOME_CHUNKS: Difference = Difference {
    etcd: &[CHUNKED],
    stele: &[LENGTH],
};

pub const TRAILER: Difference = Difference {
    etcd: &[
        "Trailer: Grpc-Trailer-Content-Type",
        "Grpc-Trailer-Content-Type: application/grpc",
    ],
    stele: &[],
};

pub const METRICS_TYPE: Difference = Difference {
    etcd: &["Content-Type: text/plain; version=0.0.4; charset=utf-8; escaping=underscores"],
    stele: &["Content-Type: text/plain; version=0.0.4; charset=utf-8"],
};

pub const COMPRESSED_METRICS: Difference = Difference {
    etcd: &["Content-Encoding: gzip"],
    stele: &[],
};

pub const CHALLENGE_IN_STREAM: Difference = Difference {
    etcd: &[],
    stele: &["Www-Authenticate: etcdserver: invalid auth token"],
};

pub const INVALID_FIRST_REQUEST: Difference = Difference {
    etcd: &["HTTP/1.1 200 OK", CHUNKED, LAST_CHUNK],
    stele: &[
        "HTTP/1.1 400 Bad Request",
        "Content-Type: application/json",
        LENGTH,
        r#"{"code":3,"message":"unexpected EOF"}"#,
    ],
};

pub const MALFORMED_HTTP: Difference = Difference {
    etcd: &[PLAIN_TEXT, "400 Bad Request"],
    stele: &[LENGTH, "Date: *"],
};

pub const NO_HOST: Difference = Difference {
    etcd: &[
        "HTTP/1.1 400 Bad Request: missing required Host header",
        "Connection: close",
        "400 Bad Request: missing required Host header",
        CLOSED,
    ],
    stele: &[
        "HTTP/1.1 200 OK",
        "Access-Control-Allow-Headers: accept, content-type, authorization",
        "Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE",
        "Access-Control-Allow-Origin: *",
        "X-Content-Type-Options: nosniff",
        "Date: *",
        LENGTH,
        "ok\n",
        OPEN,
    ],
};
