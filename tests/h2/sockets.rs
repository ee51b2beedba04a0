//! Tests the connection's task over real I/O streams, with hyper or `h2spec` as the client.

use std::future::pending;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stele::internals::h2::{self, ConnectionError, End, Exchange, Head, Limits, Service, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::task::JoinSet;

use crate::child::Command;
use crate::client::WIDE;
use crate::frames::{self, END_STREAM};
use crate::service::{TestService, pattern};

/// Echoes the request body. On `/stream`, data is echoed as it arrives. On other paths, another
/// task reads the whole body first.
struct TowerEcho;

impl Service for TowerEcho {
    type Call = Exchange;

    fn open(&mut self, head: &Head, _: &mut Stream<'_>) -> Exchange {
        Exchange::start(head.to_request().unwrap(), |request| async {
            Ok(http::Response::new(if request.uri().path() == "/stream" {
                http_body_util::Either::Left(request.into_body())
            } else {
                let body = tokio::spawn(request.into_body().collect()).await;
                http_body_util::Either::Right(body.unwrap().unwrap())
            }))
        })
    }

    fn poll(&mut self, call: &mut Exchange, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        call.poll(stream, cx);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tower_service_echoes_to_hyper_and_the_connection_drains() {
    let (near, far) = duplex(10_000);
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let stopped = async { stopped.await.unwrap() };
    let server = tokio::spawn(h2::serve(far, &[], TowerEcho, Limits::default(), stopped));
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let mut calls = JoinSet::new();
    for number in 0..100 {
        let body = Bytes::from(pattern(0..number * 10_000));
        let request = http::Request::post(["http://a/stream", "http://a/"][number % 2]);
        let response = client.send_request(request.body(Full::new(body.clone())).unwrap());
        calls.spawn(async move {
            let echo = response.await.unwrap().collect().await.unwrap();
            assert!(echo.to_bytes() == body);
        });
    }
    calls.join_all().await;
    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
}

fn request(path: &str) -> Vec<u8> {
    [
        frames::greeting(WIDE),
        frames::headers(1, END_STREAM, &frames::post(path, &[])),
    ]
    .concat()
}

#[tokio::test]
async fn a_half_closed_client_gets_the_ready_responses_and_loses_its_other_calls() {
    for (path, end) in [("/", End::Finished), ("/ignore", End::Disconnected)] {
        let ((mut near, far), service) = (duplex(10_000), TestService::default());
        near.write_all(&request(path)).await.unwrap();
        near.shutdown().await.unwrap();
        h2::serve(far, &[], service.clone(), Limits::default(), pending())
            .await
            .unwrap();
        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert_eq!(received.ends_with(b"ok"), end == End::Finished);
        assert_eq!(service.0.lock().ends, [end]);
    }
}

#[tokio::test]
async fn a_silent_client_is_disconnected() {
    let short = Duration::from_millis(10);
    let limits = Limits {
        ping_interval: Some(short),
        ping_timeout: short,
        ..Limits::default()
    };
    let (_near, far) = duplex(10_000);
    let result = h2::serve(
        far,
        &request("/ignore"),
        TestService::default(),
        limits,
        pending(),
    )
    .await;
    assert!(matches!(result, Err(ConnectionError::PingTimeout)));
}

/// The ping waits behind the response, as on a slow link.
#[tokio::test]
async fn a_client_that_reads_slowly_is_disconnected_only_when_it_stops() {
    let pause = Duration::from_millis(10);
    let limits = Limits {
        ping_interval: Some(pause),
        ping_timeout: Duration::from_secs(2),
        ..Limits::default()
    };
    let (mut near, far) = duplex(1000);
    near.write_all(&request("/long/10000000")).await.unwrap();
    let service = TestService::default();
    let server = tokio::spawn(h2::serve(far, &[], service, limits, pending()));

    for _ in 0..300 {
        near.read_exact(&mut [0; 100]).await.unwrap();
        tokio::time::sleep(pause).await;
    }
    assert!(!server.is_finished());
    let result = server.await.unwrap();
    assert!(matches!(result, Err(ConnectionError::PingTimeout)));
}

#[tokio::test]
async fn a_drain_has_a_time_limit() {
    let limits = Limits {
        drain_limit: Duration::from_millis(10),
        ..Limits::default()
    };
    let (_near, far) = duplex(10);
    let result = h2::serve(
        far,
        &request("/ignore"),
        TestService::default(),
        limits,
        async {},
    )
    .await;
    assert!(matches!(result, Err(ConnectionError::DrainTimeout)));
}

#[tokio::test]
async fn a_connection_that_runs_out_of_records_finishes_its_calls_and_closes() {
    let limits = Limits {
        // This limit applies only when the server stops.
        drain_limit: Duration::ZERO,
        max_records: 10,
        ..Limits::default()
    };
    let (near, far) = duplex(10_000);
    let service = TestService::default();
    let server = tokio::spawn(h2::serve(far, &[], service, limits, pending()));
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post("http://a/long/5000000").body(Full::new(Bytes::new()));
    let response = client.send_request(request.unwrap()).await.unwrap();
    assert!(response.collect().await.unwrap().to_bytes() == pattern(0..5_000_000));
    let closed = tokio::time::timeout(Duration::from_secs(60), server).await;
    closed.unwrap().unwrap().unwrap();
}

/// We fail these cases of h2spec on purpose, because some gRPC clients send such a frame.
const EXEMPT_CASES: [&str; 2] = [
    "idle: Sends a RST_STREAM frame",
    "Sends a RST_STREAM frame on a idle stream",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs h2spec in STELE_H2SPEC: make h2spec"]
async fn h2spec_passes() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    // Set a stream limit, because h2spec otherwise skips its test of that limit.
    let limits = Limits {
        max_concurrent_streams: 100,
        ..Limits::default()
    };
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            tokio::spawn(h2::serve(
                socket,
                &[],
                TestService::default(),
                limits,
                pending(),
            ));
        }
    });
    let mut h2spec = Command::new(std::env::var("STELE_H2SPEC").unwrap());
    let report = h2spec.args([
        "--strict",
        "--timeout",
        "10",
        "--host",
        "127.0.0.1",
        "--port",
        &port,
    ]);
    let report = String::from_utf8(report.output().unwrap().stdout).unwrap();
    let summary = report.trim().lines().last().unwrap_or_default();
    let (_, failures) = report.split_once("Failures:").unwrap_or_default();
    let are_exempt = EXEMPT_CASES.iter().all(|case| failures.contains(case));
    let expected = format!("passed, 0 skipped, {} failed", EXEMPT_CASES.len());
    assert!(are_exempt && summary.ends_with(&expected), "{report}");
    println!("h2spec: {summary}");
}
