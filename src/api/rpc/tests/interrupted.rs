//! Calls that end while a long message is half sent.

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
        let (mut body, mut received) = (response.into_body(), Vec::new());
        while received.len() < 1000 {
            received.extend(body.frame().await?.ok()?.into_data().ok()?);
        }
        Some(HalfRead {
            requests,
            received,
            body,
        })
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
