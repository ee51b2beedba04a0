//! Eager progress: what a watcher with `progress_notify` gets without asking for it.

use std::time::Duration;

use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::{PATIENCE, Wait};

/// The id of the watcher with `progress_notify`. The stream has another watcher without it.
const NOTIFIED: i64 = 1;
const WHOLE_STREAM: i64 = -1;

/// A stream with two watchers of a key that is never written.
struct IdleStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl IdleStream {
    async fn open(member: &Server) -> IdleStream {
        // The two create requests are queued before the call begins.
        let (requests, queue) = mpsc::channel(2);
        for watch_id in [NOTIFIED, 2] {
            let create = WatchCreateRequest {
                key: "idle".into(),
                watch_id,
                progress_notify: watch_id == NOTIFIED,
                ..WatchCreateRequest::default()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            requests.try_send(WatchRequest { request_union }).unwrap();
        }
        let mut client = member.client().watch();
        let call = client.watch(ReceiverStream::new(queue));
        let mut responses = call.await.unwrap().into_inner();
        for _ in 0..2 {
            assert!(responses.message().await.unwrap().unwrap().created);
        }
        IdleStream {
            requests,
            responses,
        }
    }

    fn request_progress(&self) {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.requests
            .try_send(WatchRequest { request_union })
            .unwrap();
    }

    /// From its next request on, the stream counts as one that keeps asking.
    async fn ask_twice(&mut self) {
        for _ in 0..2 {
            self.request_progress();
            assert_eq!(self.next().await.unwrap().0, WHOLE_STREAM);
        }
    }

    /// The watch id and the revision of the next response, which must be progress.
    async fn next(&mut self) -> Result<(i64, i64), Status> {
        let response = timeout(PATIENCE, self.responses.message()).await;
        let response = response.expect("a response or the end arrives")?;
        let response = response.expect("a stream ends with an error");
        assert!(response.events.is_empty() && !response.canceled);
        Ok((response.watch_id, response.header.unwrap().revision))
    }

    /// Skips responses until `watch_id` gets progress up to `revision`.
    async fn wait_for(&mut self, watch_id: i64, revision: i64) {
        loop {
            let (id, reached) = self.next().await.unwrap();
            assert!([NOTIFIED, WHOLE_STREAM].contains(&id), "progress of {id}");
            if id == watch_id && reached >= revision {
                return;
            }
        }
    }

    async fn rest(mut self) -> Vec<(i64, i64)> {
        let mut rest = Vec::new();
        while let Ok(progress) = self.next().await {
            rest.push(progress);
        }
        rest
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_has_asked_hears_of_a_later_write_through_another_member() {
    let cluster = Cluster::start(&[Program::Stele; 3], Settings::new(Program::Stele)).await;
    let mut stream = IdleStream::open(&cluster.servers[0]).await;
    let writer = cluster.servers[1].client();
    stream.ask_twice().await;
    // On a busy machine, the put can take longer than the effect of a request lasts.
    let wait = Wait::until("eager progress arrives");
    loop {
        stream.request_progress();
        stream.wait_for(WHOLE_STREAM, 0).await;
        let revision = writer.put("other", "value").await;
        let progress = stream.wait_for(NOTIFIED, revision);
        if timeout(Duration::from_secs(1), progress).await.is_ok() {
            return;
        }
        wait.again(revision).await;
    }
}

#[tokio::test]
async fn a_stream_that_never_asks_gets_progress_only_at_a_compaction_and_a_stop() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    let mut stream = IdleStream::open(&server).await;
    let client = server.client();
    client.put("other", "1").await;
    let compacted = client.put("other", "2").await;
    client.compact(compacted).await;
    assert_eq!(stream.next().await.unwrap(), (NOTIFIED, compacted));

    client.put("other", "3").await;
    let last = client.put("other", "4").await;
    let (_, rest) = tokio::join!(server.stop(), stream.rest());
    assert_eq!(rest, [(NOTIFIED, last)]);
}

#[tokio::test]
async fn with_the_option_off_only_requests_are_answered() {
    let settings = Settings::new(Program::Stele).argument("--stele-eager-progress=false");
    let mut server = Server::start(settings).await;
    let mut stream = IdleStream::open(&server).await;
    let client = server.client();
    stream.ask_twice().await;
    stream.request_progress();
    assert_eq!(stream.next().await.unwrap(), (WHOLE_STREAM, 1));
    let revision = client.put("other", "value").await;
    client.compact(revision).await;
    let (_, rest) = tokio::join!(server.stop(), stream.rest());
    assert_eq!(rest, []);
}
