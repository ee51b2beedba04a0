//! Sends calls as raw bytes, mostly invalid. The expected codes and texts were recorded from etcd
//! 3.7.3. Texts are compared only for errors that a client library can cause.

use std::io::Write as _;

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tower::Service as _;

use super::*;
use crate::proto::health::health_client::HealthClient;
use crate::proto::health::{HealthCheckRequest, HealthListRequest};

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";

/// A `RangeRequest` for the key `a`.
const KEY: &[u8] = &[0x0a, 1, b'a'];

/// Cannot be decoded as any request.
pub(super) const GARBAGE: &[u8] = &[0x0a, 9];

pub(super) fn message(flag: u8, content: &[u8]) -> Vec<u8> {
    let length = (content.len() as u32).to_be_bytes();
    [&[flag][..], &length, content].concat()
}

type Headers<'a> = [(&'a str, &'a str)];

const GZIPPED: &Headers<'_> = &[("grpc-encoding", "gzip")];

struct Outcome {
    http: u16,
    head: http::HeaderMap,
    body: Bytes,
    status: Status,
}

impl Outcome {
    async fn of(response: http::Response<Body>) -> Outcome {
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        Outcome {
            http: head.status.as_u16(),
            status: Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap(),
            body: body.to_bytes(),
            head: head.headers,
        }
    }
}

impl Fixture {
    async fn send(&self, path: &str, headers: &Headers<'_>, body: &[u8]) -> Outcome {
        // Two bytes at a time, so that prefixes and messages arrive in pieces.
        let pieces: Vec<_> = body.chunks(2).map(<[u8]>::to_vec).collect();
        Outcome::of(self.open(path, headers, tokio_stream::iter(pieces)).await).await
    }

    pub(super) async fn open(
        &self,
        path: &str,
        headers: &Headers<'_>,
        body: impl tokio_stream::Stream<Item = Vec<u8>> + Send + 'static,
    ) -> http::Response<Body> {
        let mut request = http::Request::post(format!("http://a{path}"));
        for header in [headers, &[("content-type", "application/grpc")]].concat() {
            request = match header {
                (":method", verb) => request.method(verb),
                (name, value) => request.header(name, value),
            };
        }
        let frames = body.map(|data| Ok::<_, Status>(http_body::Frame::data(Bytes::from(data))));
        let request = request.body(Body::new(StreamBody::new(frames))).unwrap();
        self.services.clone().call(request).await.unwrap()
    }

    pub(super) async fn status_of(
        &self,
        path: &str,
        headers: &Headers<'_>,
        body: &[u8],
    ) -> (Code, String) {
        let Outcome { http, status, .. } = self.send(path, headers, body).await;
        assert_eq!(http, 200, "{path}");
        (status.code(), status.message().to_owned())
    }
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_refused_by_their_head() {
    let fixture = Fixture::alone();
    let body = message(0, KEY);
    let (get, bad_timeout) = ((":method", "GET"), ("grpc-timeout", "5s"));
    let of_type = |name| [("content-type", name)];
    for (headers, http, code) in [
        (&of_type("application/json")[..], 415, Code::InvalidArgument),
        (&of_type("application/grpcx"), 415, Code::InvalidArgument),
        (&of_type("application/grpc;charset=utf-8"), 200, Code::Ok),
        (&[get], 405, Code::Internal),
        (&[get, bad_timeout], 400, Code::Internal),
        (&[("host", "a"), ("host", "b")], 400, Code::Internal),
        (&[("x-bin", "AA=A")], 400, Code::Internal),
        (&[("x-bin", "AB"), ("y-bin", "AA==")], 200, Code::Ok),
        (&[("grpc-timeout", "1n")], 200, Code::DeadlineExceeded),
    ] {
        let outcome = fixture.send(RANGE, headers, &body).await;
        let found = (outcome.http, outcome.status.code());
        assert_eq!(found, (http, code), "{headers:?}");
    }

    let proto = [("content-type", "application/grpc+proto")];
    let answered = fixture.send(RANGE, &proto, &body).await;
    assert_eq!(answered.status.code(), Code::Ok);
    assert_eq!(answered.head["content-type"], proto[0].1);
    let refused = fixture.send("/a.B/C", &proto, &body).await;
    assert_eq!(refused.head["content-type"], proto[0].1);
    assert_eq!(refused.status.message(), "unknown service a.B");
    let query = format!("{RANGE}?x=1");
    let text = "unknown method Range?x=1 for service etcdserverpb.KV";
    let status = fixture.status_of(&query, &[], &body).await;
    assert_eq!(status, (Code::Unimplemented, text.into()));
    let snappy = [("grpc-encoding", "snappy")];
    let text = "grpc: Decompressor is not installed for grpc-encoding \"snappy\"";
    for path in [RANGE, WATCH] {
        let status = fixture.status_of(path, &snappy, &body).await;
        assert_eq!(status, (Code::Unimplemented, text.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_messages_are_refused_and_wrong_wire_types_skipped() {
    let fixture = Fixture::alone();
    let reason = "proto: cannot parse invalid wire-format data";
    let unary = format!("grpc: error unmarshalling request: {reason}");
    let stream = format!("grpc: failed to unmarshal the received message: {reason}");
    let utf8 = "grpc: error unmarshalling request: string field contains invalid UTF-8";
    let [unary, stream, utf8] = [&*unary, &*stream, utf8].map(|text| (Code::Internal, text));
    let invalid = |error: Refusal| (Code::InvalidArgument, error.text);
    let (health, ok) = ("/grpc.health.v1.Health/Check", (Code::Ok, ""));
    let mut nested = Vec::new();
    for field in [4, 2].repeat(200) {
        prost::encoding::bytes::encode(field, &std::mem::take(&mut nested), &mut nested);
    }
    for (paths, content, expected) in [
        (&[RANGE, PUT, health][..], GARBAGE, unary),
        (&[RANGE_STREAM, WATCH, KEEP_ALIVE], GARBAGE, stream),
        (&[PUT], &[0x0e, 1], unary),
        (&[PUT], &[0xa4, 6], unary),
        (&[PUT], &[0x0a, 100, 1], unary),
        (&[PUT], &[0x18, 0xff], unary),
        (&[TXN], &nested, invalid(status::TOO_MANY_OPS)),
        (&[USER_ADD, health], &[0x0a, 1, 0xff], utf8),
        // Each of these has a field of the wrong wire type.
        (&[PUT], &[0x08, 5, 0x12, 1, 1], invalid(status::EMPTY_KEY)),
        (&[PUT], &[0x08, 5, 0x0a, 1, b'w', 0x1a, 1, b'x'], ok),
        (&[TXN], &[0x12, 7, 0x12, 5, 0x08, 5, 0x0a, 1, b'w'], ok),
        (&[TXN], &[0x12, 2, 0x10, 5], invalid(status::KEY_NOT_FOUND)),
        (&[KEEP_ALIVE], &[0x0a, 1, b'x'], ok),
    ] {
        for path in paths {
            let (code, text) = fixture.status_of(path, &[], &message(0, content)).await;
            assert_eq!((code, &*text), expected, "{path} {content:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn framing_errors_have_the_codes_of_grpc_go() {
    let fixture = Fixture::alone();
    let (whole, half) = (message(0, KEY), &message(0, KEY)[..7]);
    for (path, body, code) in [
        (RANGE, &[][..], Code::Unknown),
        (RANGE, half, Code::Unknown),
        (RANGE, &whole.repeat(2), Code::Ok),
        (RANGE, &message(1, KEY), Code::Internal),
        (RANGE_STREAM, &[], Code::Internal),
        (RANGE_STREAM, half, Code::Internal),
        (RANGE_STREAM, &whole.repeat(2), Code::Internal),
        (WATCH, half, Code::Internal),
        (WATCH, &message(7, KEY), Code::Internal),
        (KEEP_ALIVE, &[], Code::Ok),
        (KEEP_ALIVE, &whole[..4], Code::Ok),
        (KEEP_ALIVE, &whole.repeat(100), Code::Ok),
    ] {
        let outcome = fixture.send(path, &[], body).await;
        assert_eq!(outcome.status.code(), code, "{path} {body:?}");
    }
    let large = [0, 0, 0x40, 0, 0];
    let text = "grpc: received message larger than max (4194304 vs. 1572864)";
    for path in [RANGE, WATCH] {
        let status = fixture.status_of(path, &[], &large).await;
        assert_eq!(status, (Code::ResourceExhausted, text.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_request_ends_with_its_unary_response_or_its_deadline() {
    let fixture = Fixture::alone();
    let open = || tokio_stream::once(message(0, KEY)).chain(tokio_stream::pending());
    let timeout = [("grpc-timeout", "20m")];
    let outcome = Outcome::of(fixture.open(RANGE, &[], open()).await).await;
    assert_eq!(outcome.status.code(), Code::Ok);
    for path in [RANGE_STREAM, KEEP_ALIVE] {
        let outcome = Outcome::of(fixture.open(path, &timeout, open()).await).await;
        assert_eq!(outcome.status.code(), Code::DeadlineExceeded);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gzip_is_answered_with_gzip_and_has_limits() {
    let fixture = Fixture::alone();
    let good = gzip(&KEY.repeat(10));
    let answered = fixture.send(RANGE, GZIPPED, &message(1, &gzip(KEY))).await;
    assert_eq!(answered.status.code(), Code::Ok);
    assert_eq!(answered.head["grpc-encoding"], "gzip");
    assert_eq!(answered.body[0], 1);
    // `grpc-accept-encoding` alone does not make the server compress the response.
    let could = [("grpc-accept-encoding", "gzip")];
    let answered = fixture.send(RANGE, &could, &message(0, KEY)).await;
    assert_eq!(answered.body[0], 0);

    let mut bad_checksum = good.clone();
    bad_checksum[good.len() - 8] ^= 1;
    for bad in [GARBAGE, &good[..15], &good[..good.len() - 1], &bad_checksum] {
        let outcome = fixture.send(RANGE, GZIPPED, &message(1, bad)).await;
        assert_eq!(outcome.status.code(), Code::Internal);
    }
    let bomb = message(1, &gzip(&vec![0; 5 << 20]));
    let text = "grpc: received message after decompression larger than max 1572864";
    let status = fixture.status_of(RANGE, GZIPPED, &bomb).await;
    assert_eq!(status, (Code::ResourceExhausted, text.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_whole_server_has_a_health_status() {
    let fixture = Fixture::alone();
    let mut health = HealthClient::new(fixture.services.clone());
    let of = |service: &str| HealthCheckRequest {
        service: service.to_owned(),
    };
    let serving = health.check(of("")).await.unwrap().into_inner();
    assert_eq!(serving.status, 1);
    let unknown = health.check(of("etcdserverpb.KV")).await.unwrap_err();
    assert_eq!(unknown.code(), Code::NotFound);
    assert_eq!(unknown.message(), "unknown service");
    let list = health.list(HealthListRequest {}).await.unwrap();
    assert_eq!(list.get_ref().statuses, [("".into(), serving)].into());

    for (service, status) in [("", 1), ("etcdserverpb.KV", 3)] {
        let watch = health.watch(of(service)).await.unwrap();
        let mut watch = watch.into_inner();
        assert_eq!(watch.message().await.unwrap().unwrap().status, status);
        let next = tokio::time::timeout(Duration::from_millis(50), watch.message());
        assert!(next.await.is_err(), "the status must not change");
        if status == 3 {
            // At shutdown we send a status, whereas etcd just closes the connection.
            fixture.shutdown.cancel();
            let end = watch.message().await.unwrap_err();
            assert_eq!(end.message(), status::STOPPED.text);
        }
    }
}

/// etcd compresses large responses. stele does not, because that would block a serving thread.
#[tokio::test(flavor = "multi_thread")]
async fn large_answers_are_not_compressed() {
    let fixture = Fixture::alone();
    fixture.fill("a", 1, 100_000).await;
    let get = &[0x0a, 2, b'a', b'0'][..];
    let put_with_prev_kv = &[get, &[0x20, 1]].concat()[..];
    for (path, request) in [(RANGE, get), (RANGE_STREAM, get), (PUT, put_with_prev_kv)] {
        let body = message(1, &gzip(request));
        let answered = fixture.send(path, GZIPPED, &body).await;
        assert_eq!(answered.status.code(), Code::Ok, "{path}");
        assert_eq!(answered.body[0], 0, "{path}");
        assert!(answered.body.len() > 100_000, "{path}");
    }
}

/// Decoding would fail only at the last byte, so the error shows that nothing was decoded.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_would_take_too_much_memory_is_not_decoded() {
    let fixture = Fixture::alone();
    let mut chain = Vec::new();
    for field in [4, 2].repeat(20) {
        prost::encoding::bytes::encode(field, &std::mem::take(&mut chain), &mut chain);
    }
    let undecodable_put = [0x1a, 3, 0x12, 1, 0x0a];
    for (unit, times) in [
        (&[0x12, 0][..], 700_000),
        (&[0x0a, 0], 700_000),
        (&chain, 10_000),
    ] {
        let txn = [&unit.repeat(times)[..], &undecodable_put].concat();
        for (headers, body) in [
            (&[][..], message(0, &txn)),
            (GZIPPED, message(1, &gzip(&txn))),
        ] {
            let response = fixture.open(TXN, headers, tokio_stream::iter([body])).await;
            let status = Outcome::of(response).await.status;
            assert_eq!(status.message(), status::TOO_MANY_OPS.text);
        }
    }
}
