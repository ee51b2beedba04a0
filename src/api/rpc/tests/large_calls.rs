//! Large reads must not run on the serving threads, and their responses must be bounded.

use std::sync::mpsc::sync_channel;

use futures_util::FutureExt as _;
use prost::Message as _;

use super::*;
use crate::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget};
use crate::proto::client::etcdserverpb::request_op::Request as Op;

impl Fixture {
    pub(super) async fn fill(&self, prefix: &str, count: usize, value_bytes: usize) {
        for number in 0..count {
            let request = put(format!("{prefix}{number}"), vec![b'v'; value_bytes]);
            self.kv().put(request).await.unwrap();
        }
    }
}

fn range(key: &'static str, range_end: &'static str, limit: i64) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit,
        ..serializable()
    }
}

fn txn(range: RangeRequest, times: usize) -> TxnRequest {
    let request = Some(Op::RequestRange(range));
    TxnRequest {
        success: vec![RequestOp { request }; times],
        ..TxnRequest::default()
    }
}

/// Returns the response, and whether it was produced without the blocking pool.
async fn answer_in_place<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> (T, bool) {
    let (release, released) = sync_channel::<()>(1);
    tokio::task::spawn_blocking(move || released.recv());
    let mut call = Box::pin(tokio::task::unconstrained(call));
    if let Some(answer) = call.as_mut().now_or_never() {
        return (answer.unwrap().into_inner(), true);
    }
    drop(release);
    (call.await.unwrap().into_inner(), false)
}

/// Like [`answer_in_place`], but repeats a short read until it is cached. A new store is flushed in
/// the background, and that flush can cause a cache miss.
async fn answer_when_cached<T>(
    is_short: bool,
    mut call: impl AsyncFnMut() -> Result<Response<T>, Status>,
) -> (T, bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (answer, is_in_place) = answer_in_place(call()).await;
        if is_in_place || !is_short || Instant::now() > deadline {
            return (answer, is_in_place);
        }
    }
}

#[test]
fn only_short_reads_run_on_the_thread_that_serves_the_call() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.max_blocking_threads(1).enable_all().build();
    runtime.unwrap().block_on(async {
        let fixture = Fixture::alone();
        fixture.fill("a", 10, 100_000).await;
        fixture.fill("b", 300, 0).await;
        let mut kv = fixture.kv().max_decoding_message_size(usize::MAX);
        let compare = Compare {
            key: "a0".into(),
            target: CompareTarget::Value.into(),
            result: CompareResult::Greater.into(),
            ..Compare::default()
        };
        let compares = TxnRequest {
            compare: vec![compare; 100],
            ..TxnRequest::default()
        };
        let at = |revision| RangeRequest {
            revision,
            ..range("a0", "", 0)
        };
        for (name, request, is_short, min_bytes) in [
            ("few values", txn(range("a", "b", 2), 2), true, 400_000),
            ("ranges", txn(range("a", "b", 10), 5), false, 5_000_000),
            ("single keys", txn(at(0), 30), false, 3_000_000),
            ("many records", txn(range("b", "c", 300), 30), false, 90_000),
            ("old revision", txn(at(2), 1), false, 100_000),
            ("compares", compares, false, 0),
        ] {
            let call = async || kv.txn(request.clone()).await;
            let (answer, is_in_place) = answer_when_cached(is_short, call).await;
            assert_eq!(is_in_place, is_short, "{name}");
            assert!(answer.succeeded, "{name}");
            assert!(answer.encoded_len() > min_bytes, "{name}");
        }
        for revision in [0, 300, 2] {
            let call = async || kv.range(at(revision)).await;
            let (answer, is_in_place) = answer_when_cached(true, call).await;
            assert_eq!((answer.count, is_in_place), (1, true), "{revision}");
        }
        let mut long_request = serializable();
        long_request.key = vec![1; 100_000].into();
        assert!(!answer_in_place(kv.range(long_request)).await.1);

        let mut writing = txn(range("b", "c", 0), 128);
        writing.success[0].request = Some(Op::RequestPut(put("c", "")));
        let mut call = Box::pin(kv.txn(writing));
        assert!(call.as_mut().now_or_never().is_none());
        // Once this put returns, the transaction is applied but the size of its reply has not been
        // computed yet.
        fixture.kv().put(put("c", "")).await.unwrap();
        assert!(!answer_in_place(call).await.1);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_stay_bounded_when_large_values_follow_small_ones() {
    let fixture = Fixture::alone();
    fixture.fill("a", 10, 0).await;
    fixture.fill("b", 20, 1_000_000).await;
    let mut kv = fixture.kv().max_decoding_message_size(12 << 20);
    let chunks = kv.range_stream(range("a", "c", 0)).await;
    let mut chunks = chunks.unwrap().into_inner();
    let (mut keys, mut count) = (0, 0);
    while let Some(chunk) = chunks.message().await.unwrap() {
        let chunk = chunk.range_response.unwrap();
        keys += chunk.kvs.len();
        count = chunk.count;
    }
    assert_eq!((keys, count), (30, 30));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_snapshot_does_not_hold_up_the_next() {
    let fixture = Fixture::alone();
    fixture.fill("a", 10, 100_000).await;
    let mut maintenance = fixture.maintenance();
    let stalled = maintenance.snapshot(SnapshotRequest {}).await.unwrap();
    let next = maintenance.snapshot(SnapshotRequest {}).await.unwrap();
    // If `next` had waited for `stalled` to time out, `stalled` would be incomplete.
    for snapshot in [next, stalled] {
        let mut pieces = snapshot.into_inner();
        let mut remaining_bytes = None;
        while let Some(piece) = pieces.message().await.unwrap() {
            remaining_bytes = Some(piece.remaining_bytes);
        }
        assert_eq!(remaining_bytes, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_range_streams_reserve_only_their_chunks() {
    let fixture = Fixture::alone();
    fixture.fill("a", 30, 100).await;
    let mut unread = Vec::new();
    for _ in 0..100 {
        unread.push(fixture.kv().range_stream(range("a", "b", 0)).await.unwrap());
    }
    let memory = &fixture.services.api.kv.reader.memory;
    assert!(memory.try_reserve(usize::MAX).is_some());
    fixture.fill("b", 30, 200_000).await;
    unread.push(fixture.kv().range_stream(range("b", "c", 0)).await.unwrap());
    assert!(memory.try_reserve(usize::MAX).is_none());
}

/// The timers of a call must run, so that it can release its view. The deadline is one of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_keeps_running_while_its_body_is_not_polled() {
    let fixture = Fixture::alone();
    fixture.fill("a", 30, 200_000).await;
    let readers = || Arc::strong_count(&fixture.services.api.kv.reader.memory);
    let before = readers();
    let mut request = tonic::Request::new(range("a", "b", 0));
    request.set_timeout(Duration::from_millis(500));
    let _unread = fixture.kv().range_stream(request).await;
    let ended = async {
        while readers() > before {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, ended).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_of_leases_holds_memory() {
    let fixture = Fixture::alone();
    for id in -9999..0 {
        let grant =
            crate::state::machine::LeaseChange::Granted(crate::state::lease::table::GrantedLease {
                id,
                ttl_seconds: 60,
                term: 1,
            });
        fixture.lessor.apply(&grant, Instant::now());
    }
    let listed = fixture.lease().lease_leases(LeaseLeasesRequest {}).await;
    let memory = &fixture.services.api.kv.reader.memory;
    let free_mib = || Vec::from_iter(std::iter::from_fn(|| memory.try_reserve(1 << 20))).len();
    let while_held = free_mib();
    assert_eq!(listed.unwrap().into_inner().leases.len(), 9999);
    assert_eq!(free_mib(), while_held + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_refused_unless_a_snapshot_can_hold_them() {
    let fixture = Fixture::alone();
    let mut auth = AuthClient::new(fixture.services.clone());
    let role = |len| AuthRoleAddRequest {
        name: "r".repeat(len),
    };
    let user = |len| AuthUserAddRequest {
        name: "u".repeat(len),
        ..AuthUserAddRequest::default()
    };
    assert_refused(auth.role_add(role(32_769)).await, status::NAME_TOO_LONG);
    assert_refused(auth.user_add(user(32_769)).await, status::NAME_TOO_LONG);
    auth.role_add(role(32_768)).await.unwrap();
    auth.user_add(user(32_768)).await.unwrap();
    let snapshot = fixture.maintenance().snapshot(SnapshotRequest {}).await;
    let mut pieces = snapshot.unwrap().into_inner();
    while pieces.message().await.unwrap().is_some() {}
}
