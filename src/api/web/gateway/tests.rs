//! Tests the gateway in front of fake services.

#[path = "../../../../tests/support/socket.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod socket;

use std::net::SocketAddr;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::HeaderMap;
use http_body_util::BodyExt as _;
use prost::Message;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::body::Body as GrpcBody;

use self::socket::{Frame, Socket};
use super::*;
use crate::fuzz::fuzz;
use crate::net::tests::{bind, send, spawn};
use crate::proto::client::etcdserverpb::{RangeRequest, RangeResponse, WatchResponse};
use crate::proto::client::mvccpb::KeyValue;
use crate::proto::prefix::PREFIX_BYTES;

const MAX_REQUEST_BYTES: usize = 1 << 20;

const LARGE_BYTES: usize = 100 << 10;

pub(crate) fn gateway() -> Gateway {
    Gateway::new(fake_channel(), MAX_REQUEST_BYTES)
}

pub(in crate::api::web) fn fake_channel() -> GrpcChannel {
    GrpcChannel::new(tower::service_fn(|call| async {
        Ok(fake_call(call).await)
    }))
}

/// `LeaseKeepAlive` echoes each request. `Watch` responds to each request, and once more when the
/// requests end. Every other method is treated as `Range`.
async fn fake_call(call: Request<GrpcBody>) -> Response<GrpcBody> {
    match call.uri().path() {
        "/etcdserverpb.Lease/LeaseKeepAlive" => {
            respond(Body::new(call.into_body()), Status::ok(""))
        }
        "/etcdserverpb.Watch/Watch" => {
            let mut response = WatchResponse {
                cancel_reason: "x".repeat(LARGE_BYTES),
                ..WatchResponse::default()
            };
            let responses = call.into_body().into_data_stream().map(move |_| {
                response.watch_id += 1;
                Ok::<_, Status>(frame(&response))
            });
            let last = stream::iter([Ok(frame(&WatchResponse::default()))]);
            respond(Body::from_stream(responses.chain(last)), Status::ok(""))
        }
        _ => fake_range(call).await.unwrap_or_else(|| {
            Status::invalid_argument("etcdserver: key is not provided").into_http()
        }),
    }
}

/// Responds with the requested key, and the caller's token as its value. The response is sent one
/// byte at a time. If the key is `late`, an error follows the message.
async fn fake_range(call: Request<GrpcBody>) -> Option<Response<GrpcBody>> {
    let (head, body) = call.into_parts();
    let message = body.collect().await.ok()?.to_bytes();
    let RangeRequest { key, .. } = Message::decode(message.get(PREFIX_BYTES..)?).ok()?;
    let status = match &key[..] {
        b"" => return None,
        b"late" => Status::unavailable("too late"),
        _ => Status::ok(""),
    };
    let token = head.headers.get("authorization");
    let (mut response, mut kv) = (RangeResponse::default(), KeyValue::default());
    kv.key = key;
    kv.value = token.map_or(Bytes::new(), |token| token.as_bytes().to_vec().into());
    response.kvs.push(kv);
    let bytes = stream::iter(frame(&response)).map(|byte| Ok::<_, Status>(vec![byte]));
    Some(respond(Body::from_stream(bytes), status))
}

fn frame(message: &impl Message) -> Vec<u8> {
    let len = (message.encoded_len() as u32).to_be_bytes();
    [&[0][..], &len, &message.encode_to_vec()].concat()
}

fn respond(body: Body, status: Status) -> Response<GrpcBody> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).unwrap();
    let body = body.with_trailers(async { Some(Ok(trailers)) });
    Response::new(GrpcBody::new(body))
}

async fn post(path: &str, body: &str) -> (u16, Value) {
    let request = Request::post(path).header("authorization", "a.1");
    let request = request.body(Body::from(body.to_owned())).unwrap();
    let (head, body) = gateway().respond(request).await.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), serde_json::from_slice(&body).unwrap())
}

#[tokio::test]
async fn the_authorization_header_reaches_the_call() {
    let response = post("/v3/kv/range", r#" {"key":"Zg"}"#).await;
    let kv = json!({ "key": "Zg==", "value": "YS4x" });
    assert_eq!(response, (200, json!({ "kvs": [kv] })));
}

#[tokio::test]
async fn failures_have_their_status() {
    for (path, body, status, code, message) in [
        ("kv/range", "  ", 400, 3, "etcdserver: key is not provided"),
        ("kv/range", r#"{"key":"bGF0ZQ=="}"#, 503, 14, "too late"),
        ("", "{}", 404, 5, "Not Found"),
        ("kv", "{}", 404, 5, "Not Found"),
    ] {
        let error = json!({ "error": message, "code": code, "message": message });
        assert_eq!(post(&format!("/v3/{path}"), body).await, (status, error));
    }
}

#[tokio::test]
async fn invalid_and_oversized_bodies_are_refused() {
    let large = format!(r#"{{"key":"{}"}}"#, "A".repeat(4 * MAX_REQUEST_BYTES));
    for path in ["/v3/kv/range", "/v3/lease/keepalive", "/v3/watch"] {
        let wrong_types = r#"{"key":1,"ID":[],"create_request":2}"#;
        for body in ["nonsense", "{", "[]", wrong_types] {
            let (status, body) = post(path, body).await;
            assert_eq!((status, &body["code"]), (400, &json!(3)), "{path}: {body}");
        }
        let (status, body) = post(path, &large).await;
        assert_eq!((status, &body["code"]), (429, &json!(8)), "{path}");
    }
}

#[tokio::test]
async fn a_stream_keeps_the_messages_before_an_invalid_one() {
    let response = post("/v3/lease/keepalive", "{} nonsense").await;
    assert_eq!(response, (200, json!({ "result": {} })));
}

#[tokio::test]
async fn a_body_may_pause_only_between_the_messages_of_a_stream() {
    for (path, parts, status) in [
        ("/v3/kv/range", ["{", "}"], 504),
        ("/v3/kv/range", ["{}", " "], 504),
        ("/v3/watch", ["{", "}"], 504),
        ("/v3/watch", [" ", "{}"], 200),
    ] {
        let first = stream::iter([parts[0]]);
        let second = stream::once(async move {
            // Sleep twice, so that the gateway's timer fires first even under load.
            for _ in 0..2 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            parts[1]
        });
        let body = Body::from_stream(first.chain(second).map(Ok::<_, Status>));
        let mut gateway = gateway();
        gateway.stall_limit = Duration::ZERO;
        let response = gateway.respond(Request::post(path).body(body).unwrap());
        assert_eq!(response.await.status(), status, "{path} {parts:?}");
    }
}

fn serve(stall_limit: Duration) -> (SocketAddr, CancellationToken) {
    let mut gateway = gateway();
    gateway.stall_limit = stall_limit;
    let router = Router::new().fallback(|request| gateway.respond(request));
    spawn(bind("http://127.0.0.1:0"), router, None)
}

async fn line(stream: &mut TcpStream) -> String {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(line).unwrap().trim_end().to_owned()
}

async fn bytes(stream: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

/// Some clients parse each HTTP chunk as one JSON document. This test also checks that the watch
/// continues after the request ends.
#[tokio::test]
async fn each_document_is_one_chunk() {
    let (address, _) = serve(STALL_LIMIT);
    let request = "POST /v3/watch HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\n{}{}";
    let mut stream = send(address, request).await;
    assert_eq!(line(&mut stream).await, "HTTP/1.1 200 OK");
    while !line(&mut stream).await.is_empty() {}
    for watch_id in [json!("1"), json!("2"), Value::Null] {
        let len = usize::from_str_radix(&line(&mut stream).await, 16).unwrap();
        let chunk = bytes(&mut stream, len).await;
        let document: Value = serde_json::from_slice(&chunk).unwrap();
        assert_eq!(document["result"]["watch_id"], watch_id);
        assert_eq!(line(&mut stream).await, "");
        assert_eq!(chunk.ends_with(b"\n"), len < LARGE_BYTES);
        if len >= LARGE_BYTES {
            assert_eq!(bytes(&mut stream, 6).await, b"1\r\n\n\r\n");
        }
    }
}

#[test]
fn only_long_bodies_are_read_on_another_thread() {
    for (zeros, is_long) in [(10, false), (50_000, true)] {
        let (started, threads) = std::sync::mpsc::sync_channel(1);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .on_thread_start(move || started.send(()).unwrap())
            .build()
            .unwrap();
        let body = json!({ "key": "Zm9v", "unknown": vec![0; zeros] }).to_string();
        assert_eq!(runtime.block_on(post("/v3/kv/range", &body)).0, 200);
        assert_eq!(threads.try_recv().is_ok(), is_long);
    }
}

async fn document(socket: &mut Socket) -> Value {
    let Frame::Text(text) = socket.receive().await.unwrap() else {
        panic!("no text");
    };
    serde_json::from_str(&text).unwrap()
}

#[tokio::test]
async fn a_websocket_carries_one_request_or_response_per_message() {
    let (address, shutdown) = serve(STALL_LIMIT);
    let address = address.to_string();
    let bearer = "sec-websocket-protocol: Bearer, a.1\r\n";
    let open = async |path| Socket::open(&address, path, bearer).await.unwrap();
    let mut socket = open("/v3/kv/range").await;
    socket.send(r#"{"key":"Zg=="}"#).await.unwrap();
    let kv = json!([{ "key": "Zg==", "value": "QmVhcmVyIGEuMQ==" }]);
    assert_eq!(document(&mut socket).await["kvs"], kv);
    assert_eq!(socket.receive().await.unwrap(), Frame::Close(1000));

    let mut socket = open("/v3/watch").await;
    assert!(socket.head.starts_with("http/1.1 101"), "{}", socket.head);
    assert!(socket.head.contains("sec-websocket-protocol: bearer\r\n"));
    for watch_id in ["1", "2"] {
        socket.send("{}").await.unwrap();
        assert_eq!(document(&mut socket).await["result"]["watch_id"], watch_id);
    }
    // Shutdown closes the WebSocket, even though hyper does not own the upgraded connection.
    shutdown.cancel();
    assert_eq!(socket.receive().await.unwrap(), Frame::Close(1001));
}

#[tokio::test]
async fn a_websocket_may_pause_only_between_messages() {
    let (address, _) = serve(Duration::from_millis(10));
    let request = "GET /v3/lease/keepalive HTTP/1.1\r\nconnection: upgrade\r\n\
                   upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: a\r\n\r\n";
    let [whole, fragment, pong] = [0x81, 0x01, 0x8a].map(|op| [op, 0x82, 0, 0, 0, 0, b'{', b'}']);
    for half in [&whole[..7], &[fragment, pong].concat()] {
        let mut stream = send(address, request).await;
        while !line(&mut stream).await.is_empty() {}
        for frame in [whole, pong, whole] {
            tokio::time::sleep(Duration::from_millis(50)).await;
            stream.write_all(&frame).await.unwrap();
        }
        let results = b"\x81\x0d{\"result\":{}}".repeat(2);
        assert_eq!(bytes(&mut stream, results.len()).await, results);
        stream.write_all(half).await.unwrap();
        let close = tokio::time::timeout(STALL_LIMIT, bytes(&mut stream, 4)).await;
        assert_eq!(close.unwrap(), b"\x88\x02\x03\xf0", "close code 1008");
    }
}

/// An accepted body must survive a round trip through prost-reflect's JSON.
#[test]
fn fuzzed_bodies_are_refused_or_understood() {
    const BODIES: &[&str] = &[
        r#"{"key":"+/8=","range_end":"AA==","limit":5,"sort_order":"DESCEND"}"#,
        r#"{"key":"-_8","rangeEnd":"AA","limit":"5","sortOrder":2,"revision":null,"x":[{}]}"#,
        r#"{"compare":[{"key":"YQ==","mod_revision":"0"}],"success":[{"request_put":{}}]}"#,
        r#"{"success":[{"request_txn":{"failure":[{"request_range":{"key":"\u0059Q=="}}]}}]}"#,
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":"-1"}} {}"#,
        r#"{"ID":"18446744073709551615","peerURLs":["http://a:1","\ud83d\ude00"],"TTL":1e3}"#,
        r#"[[[[{}, true], null], 0.5e-7], "\\\""]"#,
    ];
    const PATHS: [&str; 4] = ["kv/range", "kv/txn", "watch", "cluster/member/update"];
    let requests = PATHS.map(|path| &methods::find(path).unwrap().input);
    fuzz(BODIES, |body| {
        let mut values = json::ValueSplitter::default();
        values.push(body);
        while values.next().is_some() {}
        for descriptor in requests {
            let read = |text: &[u8]| {
                let mut encoded = Vec::new();
                json::read(descriptor, text, &mut encoded).ok()?;
                Some(DynamicMessage::decode(descriptor.clone(), &encoded[..]).unwrap())
            };
            let Some(message) = read(body) else {
                continue;
            };
            let again = read(&serde_json::to_vec(&message).unwrap()).unwrap();
            assert_eq!(again.encode_to_vec(), message.encode_to_vec());
        }
    });
}
