//! Tests the protocols of the client port, on a whole node: unusual HTTP/2, the flags that limit
//! connections, gRPC-Web, and the gateway over HTTP/2. `tests/h2` covers HTTP/2 itself.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::frames::{self, ACK, DATA, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, frame};
use crate::support::client::Client;
use crate::support::ports::free_port;
use crate::support::process::{Program, Server, Settings};
use crate::support::web::Web;
use crate::target::{OWN, TONIC, Target};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A `RangeRequest` for the key `a`, with gRPC's prefix.
const GET_A: &[u8] = b"\0\0\0\0\x03\x0a\x01a";
const GET_A_JSON: &[u8] = br#"{"key":"YQ=="}"#;

const GRPC_WEB: (&str, &str) = ("content-type", "application/grpc-web+proto");
const ORIGIN: (&str, &str) = ("origin", "https://a.example:1");

/// The error code of a stream that has reached its deadline.
const CANCEL: u32 = 8;

/// Only a test that hangs reaches this timeout.
const TIME_LIMIT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn any_authority_is_served_on_any_call_of_a_connection() {
    let authorities = [
        "127.0.0.1:2379",
        "#initially=[127.0.0.1:2379]",
        "#initially=[http://127.0.0.1:2379]",
        "127.0.0.1:1,127.0.0.1:2",
        "%2Frun%2Fetcd.sock",
        "/run/etcd.sock",
        "svc%2Fkv",
        "unix:/run/etcd.sock",
        "::1",
        "http://h:1",
        "x y",
        "",
    ];
    let mut server = Target::single(&[]).await;
    let mut client = RawClient::connect(&server).await;
    for authority in authorities.iter().cycle().take(1200) {
        let id = client.open(RANGE, &[(":authority", authority)]).await;
        assert!(client.finish(id, GET_A).await > 0, "{authority:?}");
    }
    drop(client);
    server.stop(false).await.unwrap();
}

/// Only the crate h2 refuses an authority that is invalid in a URI.
#[tokio::test(flavor = "multi_thread")]
async fn the_option_selects_the_http2_server() {
    for (flag, is_own) in [(None, true), (Some(OWN), true), (Some(TONIC), false)] {
        let mut server = Target::single(flag.as_slice()).await;
        let mut client = RawClient::connect(&server).await;
        for (authority, is_served) in [("localhost", true), ("x y", is_own)] {
            let id = client.open(RANGE, &[(":authority", authority)]).await;
            assert_eq!(client.finish(id, GET_A).await > 0, is_served, "{flag:?}");
        }
        drop(client);
        server.stop(false).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tonics_stack_serves_unix_sockets_and_grpc_web_and_counts_calls() {
    let dir = tempfile::tempdir().unwrap();
    let socket = format!("unix://{}/socket", dir.path().display());
    let settings = Settings::new(Program::Stele).argument("--cors=https://a.example:1");
    let mut server = Server::create(settings.argument(TONIC));
    let urls = format!("--listen-client-urls={},{socket}", server.url());
    server.settings_mut().arguments.push(urls);
    server.spawn();
    server.wait_until_ready().await.unwrap();

    let channel = Endpoint::from_shared(socket).unwrap().connect_lazy();
    assert_eq!(Client::on(channel).put("a", "1").await, 2);
    check_grpc_web(&HttpClient::Http2(server.channel())).await;
    let http1 = HttpClient::Http1(server.address());
    let metrics = http1.send("GET", "/metrics", &[], b"").await;
    let metrics = String::from_utf8_lossy(metrics.body());
    let puts = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put","#;
    let line = metrics.lines().find(|line| line.starts_with(puts)).unwrap();
    assert!(line.ends_with(" 1"), "{line}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_empty_or_small_data_frames_is_accepted() {
    let mut server = Target::single(&[]).await;
    let mut client = RawClient::connect(&server).await;
    for _ in 0..3 {
        let id = client.open(RANGE, &[]).await;
        for byte in GET_A {
            client.send(&frame(DATA, 0, id, &[]).repeat(5000)).await;
            client.send(&frame(DATA, 0, id, &[*byte])).await;
        }
        assert!(client.finish(id, &[]).await > 0);
    }
    // A client with many leases sends its keep-alives in one burst.
    let mut response_bytes = Vec::new();
    for count in [1, 8000] {
        let id = client.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]).await;
        let keep_alive = frame(DATA, 0, id, b"\0\0\0\0\x02\x08\x07");
        client.send(&keep_alive.repeat(count)).await;
        response_bytes.push(client.finish(id, &[]).await);
    }
    assert_eq!(response_bytes[1] / response_bytes[0], 8000);
    drop(client);
    server.stop(false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_beyond_1_mib_fails_only_its_call() {
    let mut server = Target::single(&[]).await;
    let mut client = RawClient::connect(&server).await;
    for (len, is_served) in [(1_000_000, true), (1_100_000, false), (20_000, true)] {
        let id = client.open(RANGE, &[("name", &"v".repeat(len))]).await;
        assert_eq!(client.finish(id, GET_A).await > 0, is_served, "{len}");
    }
    drop(client);
    server.stop(false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_inside_a_watch_response_resets_the_stream() {
    const WATCH_A_FROM_1: &[u8] = b"\0\0\0\0\x07\x0a\x05\x0a\x01a\x18\x01";
    let mut server = Target::single(&[]).await;
    let clients = Client::on(server.channel());
    clients.put("a", vec![0; 100_000]).await;
    let mut client = RawClient::connect(&server).await;
    let small_window = frames::setting(frames::INITIAL_WINDOW_SIZE, 1000);
    client.send(&small_window).await;
    // Retry with longer timeouts. On a busy machine, a deadline may pass before the response
    // begins.
    for timeout in ["200m", "2S", "20S"] {
        let fields = [("grpc-timeout", timeout)];
        let id = client.open("/etcdserverpb.Watch/Watch", &fields).await;
        client.send(&frame(DATA, 0, id, WATCH_A_FROM_1)).await;
        if frames::number(&client.wait_for(RST_STREAM).await) == CANCEL {
            drop(client);
            server.stop(false).await.unwrap();
            return;
        }
    }
    panic!("the stream was never cancelled");
}

/// The status `DeadlineExceeded` would tell etcd's Go client to repeat a write (GEN-13).
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_reaches_its_deadline_is_reset() {
    const LOCK_A: &[u8] = b"\0\0\0\0\x03\x0a\x01a";
    for http2_server in [OWN, TONIC] {
        let mut server = Target::single(&[http2_server]).await;
        // An older key makes the call wait.
        Client::on(server.channel()).put("a/0", "").await;
        let mut client = RawClient::connect(&server).await;
        let fields = [("grpc-timeout", "200m")];
        let id = client.open("/v3lockpb.Lock/Lock", &fields).await;
        client.send(&frame(DATA, END_STREAM, id, LOCK_A)).await;
        let code = frames::number(&client.wait_for(RST_STREAM).await);
        assert_eq!(code, CANCEL, "{http2_server}");
        drop(client);
        server.stop(false).await.unwrap();
    }
}

/// A client that pings too often gets a GOAWAY (LIM-8), but not from tonic's stack.
#[tokio::test(flavor = "multi_thread")]
async fn flags_limit_streams_and_pings() {
    for (http2_server, min_time, is_limited) in
        [(OWN, "1h", true), (OWN, "0s", false), (TONIC, "1h", false)]
    {
        let min_time = format!("--grpc-keepalive-min-time={min_time}");
        let mut server =
            Target::single(&[http2_server, &min_time, "--max-concurrent-streams=1"]).await;
        let mut client = RawClient::connect(&server).await;
        let first = client.open(RANGE, &[]).await;
        let second = client.open(RANGE, &[]).await;
        assert_eq!(client.finish(second, GET_A).await, 0);
        client.send(&frame(PING, 0, 0, &[0; 8]).repeat(5)).await;
        if is_limited {
            assert!(client.wait_for(GOAWAY).await.ends_with(b"too_many_pings"));
        } else {
            assert!(client.finish(first, GET_A).await > 0);
        }
        drop(client);
        server.stop(false).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_ignores_pings_is_disconnected() {
    check_ignored_pings(OWN).await;
    check_ignored_pings(TONIC).await;
}

async fn check_ignored_pings(http2_server: &str) {
    let mut server = Target::single(&[
        http2_server,
        "--grpc-keepalive-interval=1s",
        "--grpc-keepalive-timeout=100ms",
    ])
    .await;
    let mut client = RawClient::connect(&server).await;
    client.wait_for(PING).await;
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(TIME_LIMIT, client.stream.read_to_end(&mut rest));
    closed.await.unwrap().unwrap();
    server.stop(false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_sends_goaway_and_finishes_open_calls() {
    check_stop(OWN).await;
    check_stop(TONIC).await;
}

async fn check_stop(http2_server: &str) {
    let mut server = Target::single(&[http2_server]).await;
    let mut client = RawClient::connect(&server).await;
    let id = client.open(RANGE, &[]).await;
    client.wait_for(frames::SETTINGS).await;
    let calling = async move {
        client.wait_for(GOAWAY).await;
        let ping = client.wait_for(PING).await;
        client.send(&frame(PING, ACK, 0, &ping)).await;
        client.finish(id, GET_A).await
    };
    let (response_bytes, stopped) = tokio::join!(calling, server.stop(false));
    stopped.unwrap();
    assert!(response_bytes > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_web_is_served_to_allowed_origins_and_hosts() {
    let http_port = free_port();
    let separate = format!("--listen-client-http-urls=http://127.0.0.1:{http_port}");
    let flags = [
        "--cors=https://a.example:1",
        "--host-whitelist=127.0.0.1",
        &separate,
    ];
    // Test once with plain HTTP on the gRPC port, and once with HTTP on a separate port.
    for flags in [&flags[..2], &flags] {
        let mut server = Target::single(flags).await;
        let http1 = HttpClient::Http1(server.address());
        check_grpc_web(&http1).await;
        check_grpc_web(&HttpClient::Http2(server.channel())).await;
        for method in ["POST", "OPTIONS"] {
            let headers = [GRPC_WEB, ("host", "other.example")];
            assert_eq!(http1.send(method, RANGE, &headers, b"").await.status(), 421);
        }
        // `--host-whitelist` must also apply to an `:authority` that would be invalid in a URI.
        let mut client = RawClient::connect(&server).await;
        let id = client.open(RANGE, &[(":authority", "x y"), GRPC_WEB]).await;
        client.send(&frame(DATA, END_STREAM, id, GET_A)).await;
        assert!(
            client
                .wait_for(DATA)
                .await
                .ends_with(b"--host-whitelist.\n")
        );
        drop(client);
        server.stop(false).await.unwrap();
    }
}

async fn check_grpc_web(client: &HttpClient) {
    const OK: &[u8] = b"grpc-status:0\r\n";
    let is_ok = |body: &[u8]| body[0] == 0 && body.windows(OK.len()).any(|part| part == OK);
    let response = client.send("POST", RANGE, &[GRPC_WEB, ORIGIN], GET_A).await;
    assert!(is_ok(response.body()), "{response:?}");
    assert_eq!(response.headers()["access-control-allow-origin"], ORIGIN.1);
    let exposed = "grpc-status, grpc-message, grpc-status-details-bin";
    assert_eq!(response.headers()["access-control-expose-headers"], exposed);

    let text = "application/grpc-web-text";
    let headers = [("content-type", text), ("accept", text)];
    let body = BASE64_STANDARD.encode(GET_A);
    let response = client.send("POST", RANGE, &headers, body.as_bytes()).await;
    // Decode four characters at a time, because each chunk has its own base64 padding.
    let groups = response.body().chunks(4);
    let body: Vec<u8> = groups
        .flat_map(|group| BASE64_STANDARD.decode(group).unwrap())
        .collect();
    assert!(is_ok(&body), "{response:?}");
    assert_eq!(response.headers().get("access-control-allow-origin"), None);

    let headers = [GRPC_WEB, ("origin", "https://b.example")];
    let response = client.send("POST", RANGE, &headers, GET_A).await;
    assert_eq!(response.status(), 403);

    let preflight = [
        ORIGIN,
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "content-type,X-Grpc-Web"),
    ];
    let response = client.send("OPTIONS", RANGE, &preflight, b"").await;
    assert_eq!(response.status(), 200);
    let allowed = "accept, content-type, authorization, x-grpc-web, x-user-agent, grpc-timeout, \
                   token, hasleader, client-api-version";
    assert_eq!(response.headers()["access-control-allow-headers"], allowed);
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_serves_the_gateway_only_with_tls() {
    check_gateway(OWN).await;
    check_gateway(TONIC).await;
}

async fn check_gateway(http2_server: &str) {
    let pem = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls/server.pem");
    let mut server = Target::single(&[
        http2_server,
        &format!("--cert-file={pem}"),
        &format!("--key-file={pem}"),
    ])
    .await;
    let tls = HttpClient::Http2(server.certified_channel("ann"));
    // The value is larger than the flow-control windows in both directions.
    let value = "dmFs".repeat(100_000);
    let put = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
    let response = tls.send("POST", "/v3/kv/put", &[], put.as_bytes()).await;
    assert!(response.status() == 200 && response.headers().contains_key("date"));
    let response = tls.send("POST", "/v3/kv/range", &[], GET_A_JSON).await;
    let json: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
    assert!(json["kvs"][0]["value"] == value);
    // tonic's stack splits a response of more than 2 MiB.
    let gets = [r#"{"request_range":{"key":"YQ=="}}"#; 12].join(",");
    let txn = format!(r#"{{"success":[{gets}]}}"#);
    let response = tls.send("POST", "/v3/kv/txn", &[], txn.as_bytes()).await;
    let json: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
    assert!((0..12).all(|at| json["responses"][at]["response_range"]["kvs"][0]["value"] == value));
    let lines = tls.send("POST", "/v3/lease/keepalive", &[], b"{}{}").await;
    assert_eq!(
        String::from_utf8_lossy(lines.body())
            .matches("result")
            .count(),
        2
    );
    assert_eq!(tls.send("GET", "/health", &[], b"").await.status(), 200);
    let head = tls.send("HEAD", "/metrics", &[], b"").await;
    assert!(head.status() == 200 && head.body().is_empty());

    let grpc = [("content-type", "application/grpc+proto")];
    assert!(tls.send("POST", RANGE, &grpc, GET_A).await.body().len() > 300_000);
    let plain = HttpClient::Http2(server.channel());
    assert_eq!(plain.send("GET", "/version", &[], b"").await.status(), 415);
    let http1 = HttpClient::Http1(server.address());
    assert_eq!(http1.send("POST", RANGE, &grpc, GET_A).await.status(), 404);
    server.stop(false).await.unwrap();
}

enum HttpClient {
    Http1(String),
    Http2(Channel),
}

impl HttpClient {
    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response<Bytes> {
        let body = Bytes::copy_from_slice(body);
        let response = match self {
            HttpClient::Http1(address) => {
                let headers: Vec<_> = headers
                    .iter()
                    .map(|&(name, value)| (name.into(), value.into()))
                    .collect();
                let mut web = Web::connect(address).await.unwrap();
                let response = web.send(method, path, &headers, body).await;
                response.unwrap().map(Body::new)
            }
            HttpClient::Http2(channel) => {
                let mut request = Request::builder().method(method).uri(path);
                for &(name, value) in headers {
                    request = request.header(name, value);
                }
                let request = request.body(Body::new(Full::new(body))).unwrap();
                channel.clone().oneshot(request).await.unwrap()
            }
        };
        let (head, body) = response.into_parts();
        Response::from_parts(head, body.collect().await.unwrap().to_bytes())
    }
}

/// A client that sends raw HTTP/2 frames. Client libraries do not offer that much control.
struct RawClient {
    stream: TcpStream,
    next_id: u32,
}

impl RawClient {
    async fn connect(server: &Target) -> RawClient {
        let stream = TcpStream::connect(server.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = RawClient { stream, next_id: 1 };
        // The server must recognise a preface that arrives in pieces.
        for piece in frames::greeting(1 << 30).chunks(5) {
            client.send(piece).await;
        }
        client.send(&frames::window_update(0, 1 << 30)).await;
        client
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Sends the headers of a call and returns its stream id.
    async fn open(&mut self, path: &str, fields: &[(&str, &str)]) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let block = frames::post(
            path,
            &[fields, &[("content-type", "application/grpc")]].concat(),
        );
        self.send(&frames::headers(id, 0, &block)).await;
        id
    }

    /// Ends a request with `data` and returns the length of the response body. A failed call has no
    /// body.
    async fn finish(&mut self, id: u32, data: &[u8]) -> usize {
        self.send(&frame(DATA, END_STREAM, id, data)).await;
        let mut len = 0;
        loop {
            let bytes = self.read_frame().await;
            let frame = frames::read(&mut &bytes[..]).unwrap();
            match frame.kind {
                _ if frame.id != id => {}
                DATA => len += frame.payload.len(),
                HEADERS if frame.flags & END_STREAM != 0 => return len,
                RST_STREAM => return 0,
                _ => {}
            }
        }
    }

    /// Returns the payload of the next frame of this kind.
    async fn wait_for(&mut self, kind: u8) -> Vec<u8> {
        loop {
            let bytes = self.read_frame().await;
            if let Some(frame) = frames::read(&mut &bytes[..]).filter(|frame| frame.kind == kind) {
                return frame.payload.to_vec();
            }
        }
    }

    async fn read_frame(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; 9];
        let header = tokio::time::timeout(TIME_LIMIT, self.stream.read_exact(&mut bytes));
        header.await.unwrap().unwrap();
        bytes.resize(9 + (frames::number(&bytes) >> 8) as usize, 0);
        self.stream.read_exact(&mut bytes[9..]).await.unwrap();
        bytes
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consoles_watch_tells_nginx_not_to_buffer() {
    let server = Target::single(&["--stele-console=read"]).await;
    let mut web = Web::connect(&server.address()).await.unwrap();
    let headers = [("stele-console".to_owned(), "1".to_owned())];
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let response = web.send("POST", "/console/api/Watch.Watch", &headers, body);
    let response = response.await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["x-accel-buffering"], "no");
}
