//! Overloads a member. A crowd of clients lists the whole store repeatedly, while one client puts
//! and others keep leases alive.
//!
//! The crowd runs on its own thread and discards data as it arrives. etcd buffers each response
//! completely and runs out of memory, so this scenario runs against etcd only if `--target` asks
//! for it. In that case, limit its memory with `ulimit -d`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use stele::proto::etcdserverpb::{LeaseKeepAliveRequest, RangeRequest};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{Service as _, ServiceExt as _};

use crate::load::{self, DataSet};
use crate::measure::{Latencies, Sample, Timing, closed_loop, join, latencies, record};
use crate::support::client::channel;
use crate::target::Target;
use crate::wire::Wire;
use crate::workloads::fairness::{PUT, on_own_thread};
use crate::workloads::leases::grant;
use crate::workloads::points::clients;

const VALUE_BYTES: usize = 4 << 10;

const LEASES: usize = 100;
const TTL_SECONDS: u8 = 6;

/// How long a client waits after a refusal.
const PAUSE: Duration = Duration::from_millis(100);

/// Counters of the crowd's responses.
#[derive(Default)]
struct Answers {
    whole: AtomicU64,
    refused: AtomicU64,
    bytes: AtomicU64,
}

pub async fn run(target: &Target, crowd: usize, timing: Timing) -> Sample {
    let data = DataSet {
        keys: target.keys.clone(),
        value_bytes: VALUE_BYTES,
        lease: 0,
    };
    load::put(target, &data, 1).await;
    target.wait_until_idle().await;

    let answers = Arc::new(Answers::default());
    let (end, ended) = oneshot::channel::<()>();
    let everything = framed(&RangeRequest {
        key: target.keys.prefix(),
        range_end: target.keys.end(),
        ..RangeRequest::default()
    });
    let (url, got) = (target.server.url(), Arc::clone(&answers));
    let listing = on_own_thread(async move {
        let mut tasks = JoinSet::new();
        for _ in 0..crowd {
            // Each client has its own connection.
            tasks.spawn(list(channel(&url), everything.clone(), Arc::clone(&got)));
        }
        // Dropping the tasks cancels the list requests that are in flight.
        let _ = ended.await;
    });
    let mut kept = JoinSet::new();
    for _ in 0..LEASES {
        kept.spawn(keep_alive(target.wire(), timing.measured));
    }
    let sample = closed_loop(clients(target, PUT, 1), timing, target.processes()).await;
    let kept = join(kept).await;
    drop(end);
    listing.join().expect("the crowd does not fail");

    let count = |of: &AtomicU64| of.load(Ordering::Relaxed) as f64;
    sample
        .with("slowest_keep_alive_ms", kept.max() as f64 / 1e3)
        .with("lists", count(&answers.whole))
        .with("lists_refused", count(&answers.refused))
        .with("listed_mb", count(&answers.bytes) / 1e6)
}

/// Renews a lease three times per TTL, and panics if it expires.
async fn keep_alive(mut wire: Wire, measured: Duration) -> Latencies {
    let ttl = Duration::from_secs(TTL_SECONDS.into());
    let id = grant(&mut wire, TTL_SECONDS.into()).await;
    let request = LeaseKeepAliveRequest { id };
    let mut stream = wire.keep_alive(request).await;
    stream.next().await;
    let mut latencies = latencies();
    let began = Instant::now();
    while began.elapsed() < measured {
        sleep(ttl / 3).await;
        let sent = Instant::now();
        stream.send(request).await;
        let answer = stream.next().await;
        record(&mut latencies, sent.elapsed());
        assert!(answer.ttl > 0, "a lease ended although it was kept alive");
    }
    latencies
}

/// Encodes a request as an uncompressed, length-prefixed gRPC message.
fn framed(request: &RangeRequest) -> Bytes {
    let length = u32::try_from(request.encoded_len()).expect("a request is short");
    let mut message = BytesMut::new();
    message.put_u8(0);
    message.put_u32(length);
    request.encode(&mut message).expect("the buffer grows");
    message.freeze()
}

async fn list(mut channel: Channel, message: Bytes, answers: Arc<Answers>) {
    loop {
        let request = http::Request::post("/etcdserverpb.KV/Range")
            .version(http::Version::HTTP_2)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Body::new(Full::new(message.clone())))
            .expect("the request is well formed");
        let connected = channel.ready().await.expect("the server is there");
        let response = connected.call(request).await.expect("the server answers");
        // A refusal has no body, and its status is in the headers instead of the trailers.
        let mut headers = response.headers().clone();
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            match frame.expect("an answer comes whole").into_data() {
                Ok(data) => {
                    let length = data.len() as u64;
                    answers.bytes.fetch_add(length, Ordering::Relaxed);
                }
                Err(end) => headers.extend(end.into_trailers().unwrap_or_default()),
            }
        }
        let status = headers.get("grpc-status");
        if status.is_some_and(|status| status == "0") {
            answers.whole.fetch_add(1, Ordering::Relaxed);
        } else {
            answers.refused.fetch_add(1, Ordering::Relaxed);
            sleep(PAUSE).await;
        }
    }
}
