//! Sends the same raw HTTP/1 requests to etcd and stele, and compares the responses: the status
//! line, the spelling and order of headers and trailers, lengths and chunks, and the connection's end.
//!
//! The transcripts of a case must be equal, except for the [`differences`] that the case names.

mod connection;
mod differences;
mod pair;

use std::time::Duration;

use tokio::time::timeout;

use self::connection::{CHUNK, CHUNKED, CLOSED, Connection, LAST_CHUNK};
use self::differences::*;
use self::pair::Pair;
use self::pair::Step::{Body, Chunks, Concurrently, Head, Reuse, SkipBody, SkipToEnd, Write};
use crate::support::process::Server;

const KEY: &str = r#"{"key":"YQ=="}"#;
const GRANT: &str = r#"{"ID":7,"TTL":600}"#;
const LEASE: &str = r#"{"ID":7}"#;
const ELECTION: &str = r#"{"name":"ZQ=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
const WATCH_PAST: &str = r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn plain_paths() {
    let mut pair = Pair::start().await;
    for line in [
        "GET /livez",
        "GET /readyz/non_learner?verbose",
        "GET /version",
        "POST /health",
        "GET /missing",
        "GET //health",
        "POST /v3",
        "OPTIONS /v3/kv/put",
        "GET /v3/kv/put",
        "POST /v3/missing",
    ] {
        pair.same(&request(line, &[], "")).await;
    }
    let health = request("GET /health", &[], "");
    pair.same_except(&health, &[PLACE_OF_TYPE]).await;

    let head = request("HEAD /missing", &[], "");
    pair.compare(&[Write(&head), Head, Reuse], &[]).await;
    let head = request("HEAD /livez", &[], "");
    let steps = [Write(&head), Head, Reuse];
    pair.compare(&steps, &[HEAD_IS_ANSWERED]).await;

    let metrics = [METRICS_TYPE, SOME_CHUNKS];
    let compressed = [METRICS_TYPE, SOME_CHUNKS, COMPRESSED_METRICS];
    let gzip = ["Accept-Encoding: gzip"];
    for (page, expected) in [
        (request("GET /metrics", &[], ""), &metrics[..]),
        (request("POST /metrics", &[], ""), &metrics[..]),
        (request("GET /metrics", &gzip, ""), &compressed[..]),
        (request("GET /debug/vars", &[], ""), &[SOME_CHUNKS][..]),
    ] {
        let steps = [Write(&page), Head, SkipBody, Reuse];
        pair.compare(&steps, expected).await;
    }

    pair.same(&post(
        "maintenance/alarm",
        r#"{"action":1,"alarm":1,"memberID":1}"#,
    ))
    .await;
    pair.same(&health).await;
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn unary_calls() {
    let mut pair = Pair::start().await;
    let range = post("kv/range", KEY);
    pair.same(&put(3)).await;
    pair.same(&range).await;
    pair.same(&post("kv/range", "{}")).await;
    pair.same(&post("kv/range", "{")).await;
    pair.same(&post("lease/revoke", LEASE)).await;

    let trailers = ["TE: trailers"];
    let success = request("POST /v3/kv/range", &trailers, KEY);
    pair.same_except(&success, &[ONE_CHUNK]).await;
    let failure = request("POST /v3/kv/range", &trailers, "{}");
    pair.same_except(&failure, &[ONE_CHUNK, TRAILER]).await;

    pair.same(&put(3000)).await;
    pair.same_except(&range, &[ONE_CHUNK]).await;
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn connections() {
    let mut pair = Pair::start().await;
    pair.same(&post("lease/grant", GRANT)).await;
    for (line, body) in [
        ("POST /v3/kv/range", KEY),
        ("POST /v3/lease/keepalive", LEASE),
    ] {
        pair.same(&request(line, &["Connection: close"], body))
            .await;
        pair.same(&in_http_1_0(&request(line, &[], body))).await;
    }
    let persistent = request("POST /v3/kv/range", &["Connection: keep-alive"], KEY);
    pair.same(&in_http_1_0(&persistent)).await;

    let pipelined = post("kv/range", KEY).repeat(2);
    let steps = [Write(&pipelined), Head, Body, Head, Body, Reuse];
    pair.compare(&steps, &[]).await;

    let expecting = request("POST /v3/kv/range", &["Expect: 100-continue"], KEY);
    let head = expecting.strip_suffix(KEY).unwrap();
    let steps = [Write(head), Head, Write(KEY), Head, Body, Reuse];
    pair.compare(&steps, &[]).await;

    let malformed = request("GET /livez", &["no colon"], "");
    pair.same_except(&malformed, &[MALFORMED_HTTP]).await;
    let hostless = "GET /livez HTTP/1.1\r\n\r\n";
    pair.same_except(hostless, &[NO_HOST]).await;
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn keep_alives() {
    let mut pair = Pair::start().await;
    pair.same(&post("lease/keepalive", LEASE)).await;
    pair.same(&post("lease/grant", GRANT)).await;
    pair.same(&post("lease/keepalive", LEASE)).await;
    pair.same(&post("lease/keepalive", "")).await;
    pair.same(&burst("lease/keepalive", LEASE, 50)).await;
    let trailers = request("POST /v3/lease/keepalive", &["TE: trailers"], LEASE);
    pair.same(&trailers).await;

    pair.same(&post("lease/keepalive", r#"{"ID":7}{"#)).await;
    let invalid = post("lease/keepalive", "{");
    pair.same_except(&invalid, &[INVALID_FIRST_REQUEST]).await;
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn watches() {
    let mut pair = Pair::start().await;
    let short = put(3);
    pair.same(&short).await;
    let past = post("watch", WATCH_PAST);
    pair.compare(&[Write(&past), Head, Chunks(2)], &[]).await;
    let many = burst("watch", WATCH, 20);
    pair.compare(&[Write(&many), Head, Chunks(20)], &[]).await;

    // The newline of a long event is a chunk of its own.
    let watch = post("watch", WATCH);
    for (writers, write, chunks) in [(20, short, 20), (3, put(3000), 6)] {
        let writes = Concurrently(writers, &write);
        let steps = [Write(&watch), Head, Chunks(1), writes, Chunks(chunks)];
        pair.compare(&steps, &[]).await;
    }
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn observers_and_snapshots() {
    let mut pair = Pair::start().await;
    // The status of this error shows that the headers wait for the first message. etcd's text
    // depends on whether its gateway or its service notices the deadline first.
    let silent = request(
        "POST /v3/election/observe",
        &["Grpc-Timeout: 200m"],
        ELECTION,
    );
    let steps = [Write(&silent), Head, SkipBody, Reuse];
    pair.compare(&steps, &[]).await;
    pair.same(&post("election/observe", "{")).await;

    pair.same(&post("lease/grant", GRANT)).await;
    pair.same(&post("election/campaign", r#"{"name":"ZQ==","lease":7}"#))
        .await;
    let observe = post("election/observe", ELECTION);
    pair.compare(&[Write(&observe), Head, Chunks(1)], &[]).await;

    pair.same(&put(100_000)).await;
    let snapshot = post("maintenance/snapshot", "{}");
    let steps = [Write(&snapshot), Head, Chunks(2), SkipToEnd, Reuse];
    pair.compare(&steps, &[]).await;
    pair.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn refused_callers() {
    let mut pair = Pair::start().await;
    for (path, body) in [
        ("lease/grant", GRANT),
        ("auth/user/add", r#"{"name":"root","password":"secret"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
        ("kv/range", KEY),
        ("lease/keepalive", LEASE),
        ("maintenance/snapshot", "{}"),
    ] {
        pair.same(&post(path, body)).await;
    }
    let watch = post("watch", WATCH);
    pair.compare(&[Write(&watch), Head, Chunks(1)], &[]).await;

    let token = ["Authorization: invalid"];
    pair.same(&request("POST /v3/kv/range", &token, KEY)).await;
    let snapshot = request("POST /v3/maintenance/snapshot", &token, "{}");
    pair.same_except(&snapshot, &[CHALLENGE_IN_STREAM]).await;
    pair.finish();
}

/// The error's code and text are not compared, because etcd's depend on a race in its shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn a_stop_ends_a_stream_with_an_error() {
    let mut pair = Pair::start().await;
    for server in [&mut pair.etcd, &mut pair.stele] {
        let mut connection = Connection::open(server).await;
        connection.send(&post("watch", WATCH)).await;
        connection.head().await;
        connection.chunk().await;
        connection.transcript.clear();

        server.stop().await;
        connection.body().await;
        connection.reuse().await;
        let error = connection.transcript.remove(1);
        assert!(error.starts_with(r#"{"error":{"code":"#), "{error}");
        assert_eq!(connection.transcript, [CHUNK, LAST_CHUNK, CLOSED]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn only_etcd_waits_for_the_end_of_a_request_stream() {
    let pair = Pair::start().await;
    let mut etcd = begin_renewals(&pair.etcd).await;
    let mut stele = begin_renewals(&pair.stele).await;
    stele.head().await;
    let early = timeout(Duration::from_millis(500), etcd.readable()).await;
    assert!(early.is_err(), "etcd responds before the request has ended");

    etcd.send("0\r\n\r\n").await;
    etcd.head().await;
    etcd.body().await;
    stele.send("0\r\n\r\n").await;
    stele.body().await;
    assert_eq!(etcd.transcript, stele.transcript);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn only_stele_spells_chunk_sizes_in_upper_case() {
    let mut pair = Pair::start().await;
    // The event of this value has between 0xb000 and 0xc000 bytes.
    pair.same(&put(35_000)).await;
    for (server, digit) in [(&pair.etcd, 'b'), (&pair.stele, 'B')] {
        let mut connection = Connection::open(server).await;
        connection.send(&post("watch", WATCH_PAST)).await;
        connection.head().await;
        connection.chunk().await;
        let size = connection.chunk().await;
        assert!(size.starts_with(digit), "{size}");
    }
    pair.finish();
}

/// Sends one renewal, and leaves the request's body open.
async fn begin_renewals(server: &Server) -> Connection {
    let head = format!("POST /v3/lease/keepalive HTTP/1.1\r\nHost: localhost\r\n{CHUNKED}\r\n\r\n");
    let chunk = format!("{:x}\r\n{LEASE}\r\n", LEASE.len());
    let mut connection = Connection::open(server).await;
    connection.send(&(head + &chunk)).await;
    connection
}

/// `line` is the method and the path.
fn request(line: &str, headers: &[&str], body: &str) -> String {
    let mut text = format!("{line} HTTP/1.1\r\nHost: localhost\r\n");
    for header in headers {
        text += &format!("{header}\r\n");
    }
    text + &format!("Content-Length: {}\r\n\r\n{body}", body.len())
}

fn in_http_1_0(request: &str) -> String {
    request.replacen("HTTP/1.1", "HTTP/1.0", 1)
}

fn post(path: &str, body: &str) -> String {
    request(&format!("POST /v3/{path}"), &[], body)
}

/// On a persistent connection, etcd would drop the requests that it has not read when it responds.
fn burst(path: &str, message: &str, count: usize) -> String {
    let line = format!("POST /v3/{path}");
    request(&line, &["Connection: close"], &message.repeat(count))
}

fn put(value_bytes: usize) -> String {
    let value = "eHh4".repeat(value_bytes / 3);
    post("kv/put", &format!(r#"{{"key":"YQ==","value":"{value}"}}"#))
}
