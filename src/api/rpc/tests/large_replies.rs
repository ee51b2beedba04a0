//! Replies to writes, and watch responses, that are read from the store while they are sent.

use prost::Message as _;
use tokio_stream::StreamExt as _;

use super::*;
use crate::api::rpc::grpc::{CallReply, IntoReply};
use crate::net::h2::HeldMemory as _;
use crate::proto::client::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::state::machine::txn;

fn delete_all() -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_beyond_the_budget_fails_and_says_that_the_write_took_effect() {
    let fixture = Fixture::alone();
    let reader = KvReader {
        max_response_bytes: 50_000,
        // Other responses have all the memory.
        memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
        ..fixture.services.api.kv.reader.clone()
    };
    let _taken = [3 << 20, 1 << 20].map(|bytes| reader.memory.try_reserve(bytes).unwrap());
    let delete = async |value_bytes| {
        fixture.fill("k", 100, value_bytes).await;
        let mut write = txn::of(server::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
        });
        let request = Some(Op::RequestRange(filled_range(0)));
        write.success.insert(0, server::RequestOp { request });
        let proposal = fixture
            .consensus
            .propose_reported(Origin::Member, None, write);
        let (reply, report) = proposal.await.unwrap();
        assert_eq!(reader.store.keys_total(), 0);
        reader.complete(reply, report.unwrap().reads).await
    };
    // Large values do not count, because they are read while they are sent.
    assert!(delete(100_000).await.unwrap().bytes > 20_000_000);
    let error = delete(900).await.err().unwrap();
    assert_eq!(error.code(), Code::FailedPrecondition);
    let text = "stele: the write took effect at revision 203, so do not repeat it; only its reply \
                failed: the response needs more than 50000 bytes of memory";
    assert!(error.message().starts_with(text), "{error}");

    // This transaction deletes nothing, so its client may repeat it.
    fixture.fill("k", 100, 900).await;
    let mut write = txn::of(server::DeleteRangeRequest {
        key: "absent".into(),
        ..Default::default()
    });
    let request = Some(Op::RequestRange(filled_range(0)));
    write.success.push(server::RequestOp { request });
    let proposal = fixture
        .consensus
        .propose_reported(Origin::Member, None, write);
    let (reply, report) = proposal.await.unwrap();
    let outcome = reader.complete(reply, report.unwrap().reads).await;
    assert_eq!(outcome.err().unwrap().code(), Code::ResourceExhausted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_reply_does_not_wait_for_large_ones_and_holds_little_before_it_is_read() {
    let fixture = Fixture::alone();
    let reader = KvReader {
        reply_memory: ReplyBudget::beside(4 << 20),
        memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
        ..fixture.services.api.kv.reader.clone()
    };
    let _taken = reader.reply_memory.large.try_reserve(1 << 20).unwrap();
    for (keys, value_bytes, most_held) in [(1, 100_000, 1 << 10), (20, 900, 16 << 10)] {
        fixture.fill("k", keys, value_bytes).await;
        let write = txn::of(server::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
        });
        let proposal = fixture
            .consensus
            .propose_reported(Origin::Member, None, write);
        let (reply, report) = proposal.await.unwrap();
        assert!(reply.encoded_len() < most_held);
        let response = reader.complete(reply, report.unwrap().reads).await;
        let response = response.unwrap();
        assert!(response.bytes > keys * value_bytes);
        // The unsent reply leaves reads their whole budget.
        assert!(reader.memory.try_reserve(1 << 20).is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_of_large_values_needs_no_thread_for_long_reads() {
    // This pool fails each job.
    let stopped = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let fixture = Fixture::alone();
    let reader = KvReader {
        long_reads: stopped.handle().clone(),
        ..fixture.services.api.kv.reader.clone()
    };
    stopped.shutdown_background();

    for value_bytes in [10_000, 100_000] {
        fixture.fill("k", 120, value_bytes).await;
        let write = txn::of(server::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
        });
        let proposal = fixture
            .consensus
            .propose_reported(Origin::Member, None, write);
        let (reply, report) = proposal.await.unwrap();
        let response = reader.complete(reply, report.unwrap().reads).await.unwrap();
        let sent = grpc::capture(true, async |pipe| response.send(pipe).await).await;
        assert!(sent.len() > 120 * value_bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_transaction_without_writes_skips_the_log() {
    let fixture = Fixture::alone();
    fixture.fill("k", 3, 0).await;
    let applied = fixture.consensus.status().applied_index;
    let nest = |request| TxnRequest {
        success: vec![RequestOp {
            request: Some(request),
        }],
        ..TxnRequest::default()
    };
    let inner = nest(request_op::Request::RequestRange(serializable()));
    let outer = nest(request_op::Request::RequestTxn(inner));
    let reply = fixture.kv().txn(outer).await.unwrap().into_inner();
    assert_eq!(reply.header.unwrap().revision, 4);
    assert_eq!(reply.responses.len(), 1);
    assert_eq!(fixture.consensus.status().applied_index, applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_deletion_arrives_with_its_values_after_a_compaction() {
    const LIMIT_BYTES: usize = (1 << 20) + MESSAGE_OVERHEAD_BYTES;
    // Three keys are staged in memory, and more are swept.
    for (keys, value_bytes) in [(3, 900_000), (400, 10_000), (400, 900)] {
        let fixture = Fixture::alone();
        fixture.fill("k", keys, value_bytes).await;
        let mut streams = Vec::new();
        for fragment in [false, true] {
            let create = WatchCreateRequest {
                key: "k".into(),
                range_end: "l".into(),
                prev_kv: true,
                fragment,
                ..WatchCreateRequest::default()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            let client = WatchClient::new(fixture.services.clone());
            let mut client = client.max_decoding_message_size(usize::MAX);
            let stream = client.watch(tokio_stream::once(WatchRequest { request_union }));
            let mut stream = stream.await.unwrap().into_inner();
            assert!(stream.next().await.unwrap().unwrap().created);
            streams.push((stream, fragment));
        }
        fixture.kv().delete_range(delete_all()).await.unwrap();
        fixture.fill("other", 2, 0).await;
        let compaction = CompactionRequest {
            revision: keys as i64 + 4,
            physical: true,
        };
        fixture.kv().compact(compaction).await.unwrap();

        for (mut stream, may_cut) in streams {
            let mut events = Vec::new();
            loop {
                let response = stream.next().await.unwrap().unwrap();
                assert_eq!(response.compact_revision, 0);
                assert!(!may_cut || response.encoded_len() < LIMIT_BYTES);
                assert!(may_cut || !response.fragment);
                events.extend(response.events);
                if !response.fragment {
                    break;
                }
            }
            let values = events
                .into_iter()
                .map(|event| event.prev_kv.unwrap().value.len());
            assert_eq!(Vec::from_iter(values), vec![value_bytes; keys]);
        }
    }
}

/// Whether the connection would drop this response if its client stalled now.
fn is_dropped_if_stalled(response: impl IntoReply) -> bool {
    let Ok(CallReply::Streaming(streaming)) = response.into_reply() else {
        panic!("the response is not large");
    };
    streaming.memory().unwrap().is_needed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_response_is_kept_unless_it_holds_a_view_or_answers_a_write() {
    let fixture = Fixture::alone();
    fixture.fill("k", 6, 1_000_000).await;
    let kv = &fixture.services.api.kv;

    let fitting = kv.reader.range(filled_range(0)).await.unwrap();
    assert!(!is_dropped_if_stalled(fitting));

    let tight = KvReader {
        max_response_bytes: 1 << 20,
        ..kv.reader.clone()
    };
    let too_large_to_keep = tight.range(filled_range(0)).await.unwrap();
    assert!(is_dropped_if_stalled(too_large_to_keep));

    let message = server::PutRequest {
        key: "k0".into(),
        prev_kv: true,
        ..Default::default()
    };
    let caller = Caller::default();
    let reply = kv.put(Call { caller, message }).await.unwrap();
    assert!(is_dropped_if_stalled(reply));
}
