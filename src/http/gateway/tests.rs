//! The gateway in front of a service that answers by rote: what it makes of
//! paths, headers, bodies and statuses, and how streams and sockets travel.

#[path = "../../../tests/support/socket.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod socket;

use std::net::SocketAddr;

use axum::Router;
use bytes::BytesMut;
use http::HeaderMap;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;

use self::socket::{Frame, Socket};
use super::*;
use crate::fuzz::fuzz;
use crate::http::listener::{self, Listener, Services, SocketOptions};
use crate::proto::client::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse, ResponseHeader,
    WatchResponse,
};
use crate::proto::client::mvccpb::KeyValue;

const MAX_REQUEST_BYTES: usize = 1 << 20;

/// Larger than what other answers are cut into.
const LARGE_BYTES: usize = 100 << 10;

/// A gateway to [`answer_by_rote`].
pub(in crate::http) fn gateway() -> Gateway {
    let calls = tower::service_fn(async |call| Ok::<_, Infallible>(answer_by_rote(call).await));
    Gateway::new(Spawned(calls), MAX_REQUEST_BYTES)
}

/// Makes the future of a service nameable as one that may be sent.
#[derive(Clone)]
struct Spawned<S>(S);

impl<S> Service<http::Request<Body>> for Spawned<S>
where
    S: Service<http::Request<Body>, Response = Response, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response;
    type Error = Infallible;
    type Future = crate::http::BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: http::Request<Body>) -> Self::Future {
        let service = self.0.clone();
        Box::pin(async move { service.oneshot(call).await })
    }
}

fn frame(message: &impl Message) -> Bytes {
    framing::seal([vec![0; framing::PREFIX_BYTES], message.encode_to_vec()].concat())
}

fn status(code: &str, message: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-status", code.parse().unwrap());
    if !message.is_empty() {
        headers.insert("grpc-message", message.parse().unwrap());
    }
    headers
}

/// An answer with these messages, or with the ends of some.
fn answer(messages: Vec<Bytes>, trailers: HeaderMap) -> Response {
    let mut body = BytesMut::new();
    for message in messages {
        body.extend_from_slice(&message);
    }
    let body = Full::new(body.freeze()).with_trailers(async move { Some(Ok(trailers)) });
    Response::new(Body::new(body))
}

/// - `Range` answers with the key that was asked for and the token. Without a key
///   it refuses, with the key `late` after its message.
/// - `LeaseKeepAlive` answers each message with its id.
/// - `Watch` answers at once, and again when the client has stopped sending.
async fn answer_by_rote(call: http::Request<Body>) -> Response {
    let (head, mut body) = call.into_parts();
    assert_eq!(head.version, Version::HTTP_2);
    assert_eq!(head.method, "POST");
    assert_eq!(head.headers["content-type"], "application/grpc");
    match head.uri.path() {
        "/etcdserverpb.KV/Range" => {
            let message = body.collect().await.unwrap().to_bytes();
            let request = RangeRequest::decode(message.slice(framing::PREFIX_BYTES..)).unwrap();
            if request.key.is_empty() {
                let mut refusal = answer(vec![], HeaderMap::new());
                *refusal.headers_mut() = status("3", "etcdserver: key is not provided");
                return refusal;
            }
            let is_late = request.key == "late";
            let token = head.headers.get("authorization");
            let response = RangeResponse {
                header: Some(ResponseHeader {
                    revision: 5,
                    ..ResponseHeader::default()
                }),
                kvs: vec![KeyValue {
                    key: request.key,
                    value: token.map_or(Bytes::new(), |token| {
                        Bytes::copy_from_slice(token.as_bytes())
                    }),
                    ..KeyValue::default()
                }],
                ..RangeResponse::default()
            };
            let trailers = if is_late {
                status("14", "etcdserver: too%20late")
            } else {
                status("0", "")
            };
            answer(vec![frame(&response)], trailers)
        }
        "/etcdserverpb.Lease/LeaseKeepAlive" => {
            let body = body.collect().await.unwrap().to_bytes();
            let mut messages = Messages::new(Body::from(body));
            let mut answers = Vec::new();
            while let Some(Ok(message)) = messages.next().await {
                let request = LeaseKeepAliveRequest::decode(message).unwrap();
                answers.push(frame(&LeaseKeepAliveResponse {
                    id: request.id,
                    ..LeaseKeepAliveResponse::default()
                }));
            }
            answer(answers, status("0", ""))
        }
        "/etcdserverpb.Watch/Watch" => {
            let (sender, answers) = tokio::sync::mpsc::channel(1);
            tokio::spawn(async move {
                let mut watch_id = 0;
                while let Some(Ok(_)) = body.frame().await {
                    watch_id += 1;
                    let response = WatchResponse {
                        watch_id,
                        cancel_reason: "x".repeat(LARGE_BYTES),
                        ..WatchResponse::default()
                    };
                    sender.send(frame(&response)).await.unwrap();
                }
                let last = frame(&WatchResponse::default());
                // The client may have gone.
                let _ = sender.send(last).await;
            });
            let answers = tokio_stream::wrappers::ReceiverStream::new(answers);
            Response::new(Body::from_stream(answers.map(Ok::<_, Infallible>)))
        }
        other => panic!("nobody calls {other}"),
    }
}

/// Status and body of the answer to a request.
async fn ask(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(body.to_owned())).unwrap();
    let Ok(answer) = gateway().oneshot(request).await;
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn post(path: &str, body: &str) -> (u16, Value) {
    let (status, body) = ask("POST", path, &[], body).await;
    (status, serde_json::from_str(&body).unwrap())
}

fn refused(status: u16, code: u16, message: &str) -> (u16, Value) {
    let body = json!({ "error": message, "code": code, "message": message });
    (status, body)
}

#[tokio::test]
async fn a_call_is_a_post() {
    let expected = json!({ "header": { "revision": "5" }, "kvs": [{ "key": "Zm9v" }] });
    for path in ["/v3/kv/range", "/v3beta/kv/range"] {
        for body in [r#"{"key":"Zm9v"}"#, r#" {"key":"Zm9v"} {"key": nonsense"#] {
            assert_eq!(post(path, body).await, (200, expected.clone()));
        }
    }
    let authorization = [("authorization", "a.1")];
    let (_, body) = ask("POST", "/v3/kv/range", &authorization, r#"{"key":"Zg"}"#).await;
    assert!(body.contains(r#""value":"YS4x""#), "{body}");
}

#[tokio::test]
async fn failures_have_their_status() {
    let no_key = refused(400, 3, "etcdserver: key is not provided");
    for body in ["", "  ", "{}", r#"{"keys":"Zm9v"}"#] {
        assert_eq!(post("/v3/kv/range", body).await, no_key);
    }
    let late = post("/v3/kv/range", r#"{"key":"bGF0ZQ=="}"#).await;
    assert_eq!(late, refused(503, 14, "etcdserver: too late"));
    let nowhere = refused(404, 5, "Not Found");
    for path in ["/v3/", "/v3/kv", "/v3/kv/range/", "/v3alpha/kv/range"] {
        assert_eq!(post(path, "{}").await, nowhere);
    }
    let (status, body) = ask("GET", "/v3/kv/range", &[], "").await;
    let body = serde_json::from_str(&body).unwrap();
    assert_eq!((status, body), refused(501, 12, "Method Not Allowed"));
}

#[tokio::test]
async fn nonsense_is_refused_and_no_more() {
    let large = format!(r#"{{"key":"{}"}}"#, "A".repeat(4 * MAX_REQUEST_BYTES));
    for path in ["/v3/kv/range", "/v3/lease/keepalive", "/v3/watch"] {
        for body in [
            "nonsense",
            "{",
            "[]",
            r#"{"key":1,"ID":[],"create_request":2}"#,
        ] {
            let (status, body) = post(path, body).await;
            assert_eq!((status, &body["code"]), (400, &json!(3)), "{path}: {body}");
        }
        let (status, body) = post(path, &large).await;
        assert_eq!((status, &body["code"]), (429, &json!(8)), "{path}");
    }
}

#[tokio::test]
async fn several_values_are_several_messages() {
    let path = "/v3/lease/keepalive";
    let lines = [r#"{"result":{"ID":"7"}}"#, r#"{"result":{"ID":"8"}}"#, ""].join("\n");
    let body = r#"{"ID":"7"}{"ID":8} nonsense"#;
    assert_eq!(ask("POST", path, &[], body).await, (200, lines));
    assert_eq!(ask("POST", path, &[], "").await, (200, String::new()));
}

/// Serves the gateway on a port of the kernel's choice.
fn serve(shutdown: CancellationToken) -> SocketAddr {
    let url = "http://127.0.0.1:0".parse().unwrap();
    let listener = Listener::bind(&url, &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().fallback_service(gateway());
    tokio::spawn(listener::serve(
        vec![listener],
        Services::One(router),
        None,
        crate::http::tests::connection_settings(),
        shutdown,
    ));
    address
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

/// There are clients that parse a chunk as a document. The watch goes on after
/// the end of the request.
#[tokio::test]
async fn every_document_is_one_chunk_and_a_long_ones_newline_another() {
    let address = serve(CancellationToken::new());
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = "POST /v3/watch HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\n{}{}";
    stream.write_all(request.as_bytes()).await.unwrap();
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
async fn messages_of_a_socket_are_values_and_lines() {
    let shutdown = CancellationToken::new();
    let address = serve(shutdown.clone()).to_string();
    let bearer = "sec-websocket-protocol: Bearer, a.1\r\n";
    let mut socket = Socket::open(&address, "/v3/kv/range", bearer)
        .await
        .unwrap();
    socket.send(r#"{"key":"Zg=="}"#).await.unwrap();
    let kv = json!([{ "key": "Zg==", "value": "QmVhcmVyIGEuMQ==" }]);
    assert_eq!(document(&mut socket).await["kvs"], kv);
    assert_eq!(socket.receive().await.unwrap(), Frame::Close(1000));

    let mut socket = Socket::open(&address, "/v3/watch", bearer).await.unwrap();
    assert!(socket.head.starts_with("http/1.1 101"), "{}", socket.head);
    assert!(socket.head.contains("sec-websocket-protocol: bearer\r\n"));
    for watch_id in ["1", "2"] {
        socket.send("{}").await.unwrap();
        assert_eq!(document(&mut socket).await["result"]["watch_id"], watch_id);
    }
    // The end of the server is the end of a socket, although it is no longer
    // one of the connections that HTTP knows.
    shutdown.cancel();
    assert_eq!(socket.receive().await.unwrap(), Frame::Close(1001));
}

/// What is taken is understood: as the library writes it, it is the same message.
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
        let mut values = json::Values::default();
        values.push(body);
        while values.next().is_some() {}
        for descriptor in requests {
            let Ok(framed) = json::read(descriptor, body) else {
                continue;
            };
            let decode = |framed: Bytes| {
                let message = framed.slice(framing::PREFIX_BYTES..);
                DynamicMessage::decode(descriptor.clone(), message).unwrap()
            };
            let message = decode(framed);
            let written = serde_json::to_vec(&message).unwrap();
            let again = decode(json::read(descriptor, &written).unwrap());
            assert_eq!(again.encode_to_vec(), message.encode_to_vec());
        }
    });
}
