//! Tests how the server treats unusual clients, and what it tells the operator about them.
//! `tests/h2` covers HTTP/2 itself.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tower::ServiceExt as _;

use crate::frames::{self, ACK, DATA, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, frame};
use crate::support::client::certified;
use crate::support::ports::free_port;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web::fetch;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A `RangeRequest` for the key `a`, with gRPC's prefix.
const GET_A: &[u8] = b"\0\0\0\0\x03\x0a\x01a";

/// Only a test that hangs reaches this timeout.
const TIME_LIMIT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn a_status_needs_no_window() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("a", vec![b'v'; 100_000]).await;
    let mut window = 1 << 20;
    // The second response fills its window exactly.
    for _ in 0..2 {
        let mut client = FrameClient::connect(&server, window).await;
        client.get_a().await;
        window = 0;
        loop {
            match client.receive().await {
                (DATA, _, payload) => window += payload.len() as u32,
                (HEADERS, flags, _) if flags & END_STREAM != 0 => break,
                _ => {}
            }
        }
        assert!(window > 100_000);
    }
}

#[tokio::test]
async fn a_response_that_was_not_sent_is_not_counted_as_ok() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let before = handled_ranges(&server, "OK").await;
    let mut client = FrameClient::connect(&server, 0).await;
    client.get_a().await;
    while client.receive().await.0 != HEADERS {}
    drop(client);
    let wait = Wait::until("the call is counted");
    while handled_ranges(&server, "Canceled").await == 0 {
        assert_eq!(handled_ranges(&server, "OK").await, before);
        wait.again("no cancelled call").await;
    }
}

#[tokio::test]
async fn a_grpc_web_request_cannot_overflow_its_header_map() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let names: Vec<String> = (0..24_574).map(|number| format!("{number:x}")).collect();
    let mut fields = vec![("content-type", "application/grpc-web")];
    fields.extend(names.iter().map(|name| (name.as_str(), "")));
    let mut client = FrameClient::connect(&server, 1 << 20).await;
    let block = frames::post(RANGE, &fields);
    client.send(&frames::headers(1, END_STREAM, &block)).await;
    while client.receive().await.0 != HEADERS {}
    assert_eq!(log_lines(&server, "more than 4096 header fields").await, 1);
    assert!(!server.log_tail().contains("panicked"));
}

/// LIM-8.
#[tokio::test]
async fn pings_over_tls_are_limited_only_on_a_port_without_http() {
    const PEM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls/server.pem");
    for is_grpc_only in [false, true] {
        let (tls_port, http_port) = (free_port(), free_port());
        let address = format!("127.0.0.1:{tls_port}");
        let mut server = Server::create(Settings::new(Program::Stele));
        let mut flags = vec![
            format!("--listen-client-urls={},https://{address}", server.url()),
            format!("--cert-file={PEM}"),
            format!("--key-file={PEM}"),
        ];
        if is_grpc_only {
            flags.push(format!(
                "--listen-client-http-urls=http://127.0.0.1:{http_port}"
            ));
        }
        server.settings_mut().arguments.extend(flags);
        server.restart().await;
        let connecting = certified::connector(address, "ann").oneshot(http::Uri::default());
        let mut client = FrameClient::greet(connecting.await.unwrap().into_inner(), 0).await;
        assert_eq!(client.is_sent_away_for_pings().await, is_grpc_only);
    }
}

#[tokio::test]
async fn limits_are_logged_but_not_for_every_client() {
    let settings = Settings::new(Program::Stele).argument("--max-concurrent-streams=1");
    let server = Server::start(settings).await;
    for _ in 0..20 {
        let mut client = FrameClient::connect(&server, 0).await;
        let block = frames::post(RANGE, &[("content-type", "application/grpc")]);
        for id in [1, 3] {
            client.send(&frames::headers(id, 0, &block)).await;
        }
        assert!(client.is_sent_away_for_pings().await);
    }
    for reason in ["too_many_pings", "too many concurrent streams"] {
        assert!(log_lines(&server, reason).await < 10, "{reason}");
    }
}

#[tokio::test]
async fn the_streams_of_one_connection_take_at_most_half_of_the_memory_limit() {
    const WATCH_A: &[u8] = b"\0\0\0\0\x05\x0a\x03\x0a\x01a";
    const BATCH: u32 = 100;
    const SHARE_KIB: u64 = 32 << 10;

    let settings = Settings::new(Program::Stele).argument("--stele-memory-bytes=64MiB");
    let server = Server::start(settings).await;
    let mut client = FrameClient::connect(&server, 1 << 20).await;
    let fields = [("content-type", "application/grpc")];
    let block = frames::post("/etcdserverpb.Watch/Watch", &fields);
    let kib_before = server.process_status("RssAnon").unwrap();

    let mut opened = 0;
    let mut answered = 0;
    let mut is_refused = false;
    while !is_refused {
        assert!(opened < 10_000, "no stream is refused");
        for _ in 0..BATCH {
            let id = 2 * opened + 1;
            client.send(&frames::headers(id, 0, &block)).await;
            client.send(&frame(DATA, 0, id, WATCH_A)).await;
            opened += 1;
        }
        while answered < opened && !is_refused {
            match client.receive().await.0 {
                DATA => answered += 1,
                RST_STREAM => is_refused = true,
                _ => {}
            }
        }
    }

    // The margin is for the allocator and for the buffers of the connection.
    let used_kib = server.process_status("RssAnon").unwrap() - kib_before;
    let expected_kib = SHARE_KIB / 2..SHARE_KIB * 5 / 4;
    assert!(
        expected_kib.contains(&used_kib),
        "{answered} streams take {used_kib} KiB"
    );
    server.client().put("a", "").await;
}

/// Waits until the log has lines with `text`, and counts them.
async fn log_lines(server: &Server, text: &str) -> usize {
    let wait = Wait::until("the reason is logged");
    loop {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        match log.matches(text).count() {
            0 => wait.again(text).await,
            count => return count,
        }
    }
}

async fn handled_ranges(server: &Server, code: &str) -> u64 {
    let (_, text) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
    let series = format!(r#"grpc_server_handled_total{{grpc_code="{code}",grpc_method="Range","#);
    let line = text.lines().find(|line| line.starts_with(&series)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

struct FrameClient<S>(S);

impl FrameClient<TcpStream> {
    async fn connect(server: &Server, stream_window: u32) -> Self {
        let stream = TcpStream::connect(server.address()).await.unwrap();
        FrameClient::greet(stream, stream_window).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> FrameClient<S> {
    async fn greet(stream: S, stream_window: u32) -> Self {
        let mut client = FrameClient(stream);
        client.send(&frames::greeting(stream_window)).await;
        client.send(&frames::window_update(0, 1 << 30)).await;
        client
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Returns the type, flags and payload of the next frame.
    async fn receive(&mut self) -> (u8, u8, Vec<u8>) {
        let mut header = [0; 9];
        let reading = tokio::time::timeout(TIME_LIMIT, self.0.read_exact(&mut header));
        reading.await.expect("a frame arrives").unwrap();
        let mut payload = vec![0; (frames::number(&header) >> 8) as usize];
        self.0.read_exact(&mut payload).await.unwrap();
        (header[3], header[4], payload)
    }

    async fn get_a(&mut self) {
        let block = frames::post(RANGE, &[("content-type", "application/grpc")]);
        self.send(&frames::headers(1, 0, &block)).await;
        self.send(&frame(DATA, END_STREAM, 1, GET_A)).await;
    }

    async fn is_sent_away_for_pings(&mut self) -> bool {
        let mut unanswered = 7;
        let pings = frame(PING, 0, 0, &[0; 8]).repeat(unanswered);
        self.send(&pings).await;
        while unanswered > 0 {
            match self.receive().await {
                (PING, ACK, _) => unanswered -= 1,
                (GOAWAY, _, payload) => return payload.ends_with(b"too_many_pings"),
                _ => {}
            }
        }
        false
    }
}
