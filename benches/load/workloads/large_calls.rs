//! One client sends puts and keeps a short lease alive, while four others repeat a large call.
//!
//! The results are the slowest put and whether the lease survived. The rate of the large calls is
//! reported too, so that a server cannot get a good result by starving them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http_body_util::BodyExt as _;
use stele::proto::etcdserverpb::request_op::Request as Operation;
use stele::proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RequestOp, TxnRequest,
};

use crate::keys::KeySpace;
use crate::load::{self, DataSet};
use crate::measure::{Client as _, Interval, Sample, latencies, record};
use crate::support::client::channel;
use crate::support::web::Web;
use crate::target::Target;
use crate::wire::Wire;
use crate::workloads::fairness::{PUT, on_own_thread};
use crate::workloads::{history, leases, points};

pub const CALLERS: usize = 4;
/// The name of a result that is 1 if the lease has survived, and 0 otherwise.
pub const IS_LEASE_KEPT: &str = "is_lease_kept";
const LEASE_SECONDS: i64 = 5;
/// The run lasts long enough for the lease to expire if its renewals are held up.
const DURATION: Duration = Duration::from_secs(8);
/// The values of these keys total 40 MB.
const LARGE_KEYS: usize = 4000;
const LARGE_VALUE_BYTES: usize = 10_000;
const ATTACHED_KEYS: usize = 100_000;

#[derive(Clone, Copy, Debug)]
pub enum LargeCall {
    /// A list of 40 MB, with gzip.
    GzipList,
    /// A transaction of ten ranges of 10 MB each.
    ReadTxn,
    /// A transaction with 3.9 MB of empty operations in JSON. The server parses and refuses it.
    JsonBody,
    /// Lists the keys of a lease that has very many keys attached.
    LeaseKeys,
    /// Reads the first of a key's many versions.
    OldRevision { versions: usize },
}

pub async fn run(target: &Target, call: LargeCall) -> Sample {
    let request = prepare(target, call).await;
    target.wait_until_idle().await;
    let mut writer = points::clients(target, PUT, 1).remove(0);
    let lease = leases::grant(&mut target.wire(), LEASE_SECONDS).await;
    let end = Instant::now() + DURATION;
    let interval = Interval::begin(target.processes());
    let renewing = tokio::spawn(renew_until(target.wire(), lease, end));
    let calls = Arc::new(AtomicU64::new(0));
    let callers = [(); CALLERS].map(|()| {
        let (request, url, calls) = (request.clone(), target.server.url(), calls.clone());
        on_own_thread(async move {
            let wire = Wire::new(channel(&url));
            while Instant::now() < end {
                request.clone().send(wire.clone(), &url).await;
                calls.fetch_add(1, Ordering::Relaxed);
            }
        })
    });
    // Unlike `closed_loop`, this also counts the last put, which may be the slowest.
    let mut latencies = latencies();
    while callers.iter().any(|caller| !caller.is_finished()) {
        let sent = Instant::now();
        writer.operation().await;
        record(&mut latencies, sent.elapsed());
    }
    let ended = interval.end();
    for caller in callers {
        caller.join().expect("the large calls succeed");
    }
    let is_lease_kept = renewing.await.expect("renewals are answered");
    let rate = calls.load(Ordering::Relaxed) as f64 / ended.seconds();
    ended
        .sample(&latencies)
        .with("slowest_ms", latencies.max() as f64 / 1e3)
        .with(IS_LEASE_KEPT, f64::from(is_lease_kept))
        .with("neighbour_per_s", rate)
}

/// Renews a lease every second. Returns whether it is still alive at `end`.
async fn renew_until(mut wire: Wire, id: i64, end: Instant) -> bool {
    let mut stream = wire.keep_alive(LeaseKeepAliveRequest { id }).await;
    while stream.next().await.ttl > 0 {
        if Instant::now() > end {
            return true;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        stream.send(LeaseKeepAliveRequest { id }).await;
    }
    false
}

/// Stores the data that the call reads.
async fn prepare(target: &Target, call: LargeCall) -> Request {
    let large = || store(target, "/large/", LARGE_KEYS, LARGE_VALUE_BYTES, 0);
    match call {
        LargeCall::GzipList => Request::GzipList(large().await),
        LargeCall::ReadTxn => {
            let range = RangeRequest {
                limit: 1000,
                ..large().await
            };
            let request = Some(Operation::RequestRange(range));
            Request::Txn(TxnRequest {
                success: vec![RequestOp { request }; 10],
                ..TxnRequest::default()
            })
        }
        LargeCall::JsonBody => Request::Json(format!(
            r#"{{"success":[{}{{}}]}}"#,
            "{},".repeat(1_300_000)
        )),
        LargeCall::LeaseKeys => {
            let id = leases::grant(&mut target.wire(), leases::LONG_SECONDS).await;
            store(target, "/attached/", ATTACHED_KEYS, 1, id).await;
            Request::LeaseKeys(LeaseTimeToLiveRequest { id, keys: true })
        }
        LargeCall::OldRevision { versions } => {
            Request::Get(history::fill_hot_key(target, versions).await)
        }
    }
}

/// Stores the keys and returns a request that lists them.
async fn store(
    target: &Target,
    prefix: &'static str,
    count: usize,
    value_bytes: usize,
    lease: i64,
) -> RangeRequest {
    let keys = KeySpace::new(prefix, count);
    let list = RangeRequest {
        key: keys.prefix(),
        range_end: keys.end(),
        ..RangeRequest::default()
    };
    load::put(
        target,
        &DataSet {
            keys,
            value_bytes,
            lease,
        },
        1,
    )
    .await;
    list
}

#[derive(Clone)]
enum Request {
    Get(RangeRequest),
    GzipList(RangeRequest),
    Txn(TxnRequest),
    Json(String),
    LeaseKeys(LeaseTimeToLiveRequest),
}

impl Request {
    async fn send(self, mut wire: Wire, url: &str) {
        match self {
            Request::Get(get) => assert_eq!(wire.range(get).await.kvs.len(), 1),
            Request::GzipList(list) => {
                assert_eq!(wire.with_gzip().range(list).await.kvs.len(), LARGE_KEYS);
            }
            Request::Txn(txn) => assert!(wire.txn(txn).await.succeeded),
            Request::LeaseKeys(request) => {
                let path = "/etcdserverpb.Lease/LeaseTimeToLive";
                let lease: LeaseTimeToLiveResponse = wire.unary(path, request).await;
                assert_eq!(lease.keys.len(), ATTACHED_KEYS);
            }
            Request::Json(body) => {
                let address = url.trim_start_matches("http://");
                let mut web = Web::connect(address).await.expect("the server listens");
                let response = web.send("POST", "/v3/kv/txn", &[], body).await;
                let response = response.expect("the gateway responds");
                assert!(response.status().is_client_error(), "{response:?}");
                response.collect().await.expect("the response is complete");
            }
        }
    }
}
