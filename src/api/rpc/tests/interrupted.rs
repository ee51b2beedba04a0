//! Calls that end or lose their history, above all while a long message is half sent.

use http_body_util::BodyExt as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;

use super::raw::{GARBAGE, WATCH, message};
use super::*;
use crate::proto::client::etcdserverpb::{WatchCreateRequest, watch_request::RequestUnion};

struct HalfRead {
    requests: mpsc::Sender<Vec<u8>>,
    received: Vec<u8>,
    body: Body,
}

impl HalfRead {
    /// Starts reading the events of `large_deletion`. Returns `None` if the call ends too early.
    async fn watch(fixture: &Fixture, name: &str, value: &str) -> Option<HalfRead> {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "a".into(),
            range_end: "b".into(),
            start_revision: 12,
            prev_kv: true,
            ..Default::default()
        }));
        let create = WatchRequest { request_union }.encode_to_vec();
        let (requests, sent) = mpsc::channel(1);
        requests.send(message(0, &create)).await.unwrap();
        let sent = ReceiverStream::new(sent);
        let response = fixture.open(WATCH, &[(name, value)], sent).await;
        let mut watch = HalfRead {
            requests,
            received: Vec::new(),
            body: response.into_body(),
        };
        watch.read_until(1000).await?;
        Some(watch)
    }

    /// Returns `None` if the call ends before this many bytes have arrived.
    async fn read_until(&mut self, total_bytes: usize) -> Option<()> {
        while self.received.len() < total_bytes {
            let frame = self.body.frame().await?.ok()?;
            self.received.extend(frame.into_data().ok()?);
        }
        Some(())
    }

    async fn status_after_whole_messages(mut self) -> Status {
        let rest = self.body.collect().await.unwrap();
        let status = Status::from_header_map(rest.trailers().unwrap()).unwrap();
        self.received.extend(rest.to_bytes());
        let mut unread = &self.received[..];
        while let Some((&[_, len @ ..], rest)) = unread.split_first_chunk::<5>() {
            unread = &rest[u32::from_be_bytes(len) as usize..];
        }
        assert!(unread.is_empty());
        status
    }
}

async fn large_deletion() -> Fixture {
    let fixture = Fixture::alone();
    fixture.fill("a", 10, 50_000).await;
    let all = DeleteRangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        prev_kv: false,
    };
    fixture.kv().delete_range(all).await.unwrap();
    fixture
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_request_or_a_lost_leader_lets_the_message_finish() {
    let fixture = large_deletion().await;
    let watch = || HalfRead::watch(&fixture, "hasleader", "true");
    let bad = watch().await.unwrap();
    bad.requests.send(message(0, GARBAGE)).await.unwrap();
    let status = bad.status_after_whole_messages().await;
    assert_eq!(status.code(), Code::Internal);

    let watches = [watch().await.unwrap(), watch().await.unwrap()];
    let absent_voter = MemberAddRequest {
        peer_ur_ls: member(2, false).peer_ur_ls,
        is_learner: false,
    };
    fixture.cluster().member_add(absent_voter).await.unwrap();
    // Reading the first watch to its end takes until the member has lost its leader. At that moment
    // the second watch is still in the middle of a message.
    for watch in watches {
        let status = watch.status_after_whole_messages().await;
        assert_eq!(status.message(), status::NO_LEADER.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_aborts_the_response() {
    let fixture = large_deletion().await;
    // On a busy machine the deadline may pass before the message begins.
    for millis in [200, 2000, 20_000] {
        let timeout = format!("{millis}m");
        if let Some(watch) = HalfRead::watch(&fixture, "grpc-timeout", &timeout).await {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            let aborted = watch.body.collect().await.err();
            return assert_eq!(aborted.unwrap().code(), Code::DeadlineExceeded);
        }
    }
    panic!("the message never began");
}

/// Compacts beyond the revision of `large_deletion`.
async fn compact(fixture: &Fixture) {
    fixture.fill("other", 1, 0).await;
    let compaction = CompactionRequest {
        revision: 13,
        physical: true,
    };
    fixture.kv().compact(compaction).await.unwrap();
}

/// Drops the history that `compact` has left to watchers, as a member with a full disk does.
fn drop_history(fixture: &Fixture) {
    let hub = &fixture.services.api.watch.watches.hub;
    hub.limit_compacted_history(0, 13);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_a_compaction_has_overtaken_no_longer_needs_its_history() {
    let fixture = large_deletion().await;
    let mut watch = HalfRead::watch(&fixture, "hasleader", "").await.unwrap();
    compact(&fixture).await;

    // The call runs only while its body is read.
    watch.read_until(200_000).await.unwrap();
    drop_history(&fixture);

    watch.read_until(500_000).await.expect("all values arrive");
}

/// The call has had no chance to read ahead, and holds only one block of its events.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_has_lost_its_history_is_aborted() {
    let fixture = large_deletion().await;
    let mut watch = HalfRead::watch(&fixture, "hasleader", "").await.unwrap();
    compact(&fixture).await;
    drop_history(&fixture);

    let error = loop {
        match watch.body.frame().await.unwrap() {
            Ok(frame) => watch.received.extend(frame.into_data().unwrap()),
            Err(error) => break error,
        }
        assert!(watch.received.len() < 200_000);
    };
    assert_eq!(error.message(), status::HISTORY_FAILED.text);
}

/// A short outage only refuses new streams (GEN-19).
#[tokio::test(flavor = "multi_thread")]
async fn an_open_stream_ends_only_after_a_long_outage() {
    let fixture = Fixture::alone();
    fixture.fill("a", 1, 0).await;
    let headers = [("hasleader", "true")];
    let response = fixture.open(WATCH, &headers, tokio_stream::pending()).await;

    let absent_voter = MemberAddRequest {
        peer_ur_ls: member(2, false).peer_ur_ls,
        is_learner: false,
    };
    fixture.cluster().member_add(absent_voter).await.unwrap();

    let rest = tokio::time::timeout(Duration::from_secs(120), response.into_body().collect());
    let rest = rest.await.expect("the stream ends").unwrap();
    assert!(fixture.consensus.serving_state().ends_streams);
    let status = Status::from_header_map(rest.trailers().unwrap()).unwrap();
    assert_eq!(status.message(), status::NO_LEADER.text);
}
