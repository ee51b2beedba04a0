//! Tests clients that list everything and then stop reading, over gRPC and the gateway. The server
//! must stay within its memory budget, refuse calls that exceed it, and serve other clients.

use std::time::Duration;

use http::uri::PathAndQuery;
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use stele::proto::client::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::support::web::{Lines, Web, fetch};
use crate::target::{OWN, TONIC, Target};

/// The number of slow clients. Their responses total 1.6 GB. Socket buffers and flow-control
/// windows absorb only a few megabytes of each response.
const CLIENTS: usize = 100;
const KEYS: usize = 16;
const VALUE_BYTES: usize = 1 << 20;

/// The server's memory budget for responses. It is enough for a few lists of all keys.
const BUDGET_BYTES: usize = 64 << 20;

/// How much the server's memory may grow. This is far more than the budget plus overhead, and far
/// less than the total size of all responses.
const MAX_GROWTH_BYTES: usize = 500 << 20;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// A timeout that no test reaches.
const NEVER: Duration = Duration::from_secs(3600);

const REFUSAL: &str = "etcdserver: too many requests";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_stay_within_the_memory_budget() {
    check_budget(OWN).await;
    check_budget(TONIC).await;
}

async fn check_budget(http2_server: &str) {
    let server = filled_server(http2_server, BUDGET_BYTES).await;
    let mut kv = KvClient::new(server.channel()).max_decoding_message_size(usize::MAX);
    let before = resident_bytes(&server).await;

    let mut asking = JoinSet::new();
    for number in 0..CLIENTS {
        if number % 2 == 0 {
            let call = by_grpc(&server, RANGE, NEVER);
            asking.spawn(async move { call.await.map(Unread::Grpc) });
        } else {
            let call = by_gateway(&server, NEVER);
            asking.spawn(async move { call.await.map(Unread::Gateway) });
        }
    }
    let asked = asking.join_all().await;
    let (held, refused): (Vec<_>, Vec<_>) = asked.into_iter().partition(Result::is_ok);
    let growth = resident_bytes(&server).await.saturating_sub(before);
    assert!(growth < MAX_GROWTH_BYTES, "the server holds {growth} bytes");
    assert!(!held.is_empty(), "all calls were refused");
    assert!(!refused.is_empty(), "no call was refused");
    for refusal in refused {
        assert_eq!(refusal.err().as_deref(), Some(REFUSAL));
    }

    // Small calls still work, and large ones work again once the slow clients are gone.
    kv.put(put(0)).await.unwrap();
    drop(held);
    let listed = kv.range(everything()).await.unwrap().into_inner();
    assert_eq!(listed.kvs.len(), KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_response_releases_its_memory_at_the_deadline() {
    check_deadline(OWN).await;
    check_deadline(TONIC).await;
}

async fn check_deadline(http2_server: &str) {
    // The memory budget is so small that a single response takes all of it.
    let server = filled_server(http2_server, 1 << 20).await;
    let mut kv = KvClient::new(server.channel()).max_decoding_message_size(usize::MAX);
    for path in [Some(RANGE), Some(RANGE_STREAM), None] {
        let mut timeout = Duration::from_millis(500);
        // Retry, because on a busy machine the deadline may pass before the response begins.
        let _unread = loop {
            let answer = match path {
                Some(path) => by_grpc(&server, path, timeout).await.map(Unread::Grpc),
                None => by_gateway(&server, timeout).await.map(Unread::Gateway),
            };
            match answer {
                Ok(answer) => break answer,
                Err(error) => assert!(timeout.as_secs() < 30, "{path:?}: {error}"),
            }
            timeout *= 2;
        };
        tokio::time::sleep(timeout).await;
        let listed = kv.range(everything()).await;
        let listed = listed.unwrap_or_else(|error| panic!("beside {path:?}: {error}"));
        assert_eq!(listed.into_inner().kvs.len(), KEYS);
    }
}

async fn filled_server(http2_server: &str, budget_bytes: usize) -> Target {
    let budget = format!("--stele-max-inflight-bytes={budget_bytes}");
    let flags = [
        http2_server,
        &budget,
        "--heartbeat-interval=10",
        "--election-timeout=100",
    ];
    let server = Target::single(&flags).await;
    let mut kv = KvClient::new(server.channel());
    for number in 0..KEYS {
        kv.put(put(number)).await.unwrap();
    }
    server
}

fn put(number: usize) -> PutRequest {
    PutRequest {
        key: format!("k{number}").into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..PutRequest::default()
    }
}

/// A response that the server has started to send, and that the client does not read.
#[allow(dead_code, reason = "it is only held")]
enum Unread {
    Grpc(tonic::Streaming<RangeResponse>),
    Gateway(Lines),
}

fn everything() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..RangeRequest::default()
    }
}

/// Lists all keys with a streaming call, so that it can return before the first message has
/// arrived.
fn by_grpc(
    server: &Target,
    path: &'static str,
    timeout: Duration,
) -> impl Future<Output = Result<tonic::Streaming<RangeResponse>, String>> + use<> {
    let mut client = Grpc::new(server.channel());
    async move {
        client.ready().await.map_err(|error| error.to_string())?;
        let path = PathAndQuery::from_static(path);
        let codec = ProstCodec::<RangeRequest, RangeResponse>::default();
        let mut request = Request::new(everything());
        request.set_timeout(timeout);
        let answer = client.server_streaming(request, path, codec);
        let refused = |status: Status| status.message().to_owned();
        Ok(answer.await.map_err(refused)?.into_inner())
    }
}

fn by_gateway(
    server: &Target,
    timeout: Duration,
) -> impl Future<Output = Result<Lines, String>> + use<> {
    let address = server.address();
    async move {
        let body = r#"{"key":"aw==","range_end":"bA=="}"#;
        let mut web = Web::connect(&address)
            .await
            .map_err(|error| error.to_string())?;
        let timeout = format!("{}m", timeout.as_millis());
        let headers = [("grpc-timeout".to_owned(), timeout)];
        let answer = web.send("POST", "/v3/kv/range", &headers, body).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let is_answered = answer.status().is_success();
        let mut lines = Lines::new(answer.into_body());
        if is_answered {
            return Ok(lines);
        }
        let text = lines.next().await.map_err(|error| error.to_string())?;
        let refusal: serde_json::Value =
            serde_json::from_slice(&text.unwrap_or_default()).map_err(|error| error.to_string())?;
        Err(refusal["message"].as_str().unwrap_or_default().to_owned())
    }
}

/// Reads the server's memory use from its metrics.
async fn resident_bytes(server: &Target) -> usize {
    let (_, text) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
    let (_, rest) = text.split_once("\nprocess_resident_memory_bytes ").unwrap();
    rest.lines().next().unwrap().parse::<f64>().unwrap() as usize
}
