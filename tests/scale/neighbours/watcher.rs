//! Watch streams, and the ordinary watcher that records one.
//!
//! An ordinary watcher has gRPC's default limit of 4 MiB. It does not resume: a cancellation or the
//! end of its stream is a failure.

use anyhow::{Context as _, Result, ensure};
use stele::internals::storage::keys::prefix_end;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use stele::proto::client::mvccpb::Event;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::scene::Scene;
use crate::record::{Content, Response, Spec, Watch};
use crate::support::history::revision_of;
use crate::support::wait::PATIENCE;

/// More than any neighbour sends before it reads a response.
const MAX_QUEUED_REQUESTS: usize = 10_000;

pub struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

pub struct OrdinaryWatcher {
    pub stream: WatchStream,
    id: i64,
    record: Watch,
    last_event_revision: i64,
}

pub fn prefix_request(prefix: &'static str, prev_kv: bool) -> WatchCreateRequest {
    let end = prefix_end(prefix.as_bytes()).expect("the prefix is text");
    WatchCreateRequest {
        key: prefix.into(),
        range_end: end.into(),
        prev_kv,
        ..WatchCreateRequest::default()
    }
}

pub fn check_not_cancelled(response: &WatchResponse) -> Result<()> {
    ensure!(
        !response.canceled,
        "cancelled: compacted to {}, reason {:?}",
        response.compact_revision,
        response.cancel_reason
    );
    Ok(())
}

impl WatchStream {
    /// Needs a first watcher, because etcd sends its headers only with a response.
    pub async fn open(mut stub: WatchClient<Channel>, first: WatchCreateRequest) -> Result<Self> {
        let (requests, queued) = mpsc::channel(MAX_QUEUED_REQUESTS);
        requests.try_send(wrap(first))?;

        let call = stub.watch(ReceiverStream::new(queued));
        let opened = tokio::time::timeout(PATIENCE, call).await?;
        Ok(WatchStream {
            requests,
            responses: opened?.into_inner(),
        })
    }

    pub fn add(&self, create: WatchCreateRequest) -> Result<()> {
        Ok(self.requests.try_send(wrap(create))?)
    }

    pub async fn receive(&mut self) -> Result<WatchResponse> {
        let timely = tokio::time::timeout(PATIENCE, self.responses.message()).await;
        let response = timely.context("no watch response")?;
        response?.context("the watch stream ended")
    }
}

impl OrdinaryWatcher {
    /// Returns when the watcher is created.
    pub async fn open(scene: &Scene, create: WatchCreateRequest) -> Result<OrdinaryWatcher> {
        let stub = WatchClient::new(scene.channel());
        let mut stream = WatchStream::open(stub, create.clone()).await?;
        let response = stream.receive().await?;
        ensure!(response.created, "the watcher was not created");

        let record = Watch {
            watcher: 0,
            member: 0,
            spec: Spec {
                key: create.key,
                end: create.range_end,
                has_previous: create.prev_kv,
                ..Spec::default()
            },
            start_revision: create.start_revision,
            responses: Vec::new(),
        };
        let mut watcher = OrdinaryWatcher {
            stream,
            id: response.watch_id,
            record,
            last_event_revision: 0,
        };
        watcher.add_response(scene, response)?;
        Ok(watcher)
    }

    /// Reads up to an event of this revision, and skips the responses of the stream's other
    /// watchers. Dropping the future loses no response.
    pub async fn read_until(&mut self, scene: &Scene, revision: i64) -> Result<()> {
        while self.last_event_revision < revision {
            let response = self.stream.receive().await?;
            if response.watch_id == self.id {
                self.add_response(scene, response)?;
            }
        }
        Ok(())
    }

    /// Passes the responses and the outcome of reading them to the journal.
    pub fn close(self, scene: &Scene, outcome: Result<()>) {
        let source = match self.record.spec.has_previous {
            true => "an ordinary watcher with prev_kv",
            false => "an ordinary watcher",
        };
        scene.journal.report(source, outcome);
        scene.journal.add_watch(self.record);
    }

    fn add_response(&mut self, scene: &Scene, response: WatchResponse) -> Result<()> {
        check_not_cancelled(&response)?;
        for event in &response.events {
            if self.record.spec.has_previous {
                check_has_previous(event, scene.compactor.revision())?;
            }
            self.last_event_revision = revision_of(event);
        }

        let content = if response.created {
            Content::Created
        } else if response.events.is_empty() {
            Content::Progress
        } else {
            Content::Events {
                events: response.events,
                is_partial: response.fragment,
            }
        };
        self.record.responses.push(Response {
            received: scene.journal.now(),
            revision: response.header.context("no header")?.revision,
            content,
        });
        Ok(())
    }
}

/// A compacted event may lack its previous value (WAT-19). At the end nearly all events are
/// compacted, so this must be checked when the event arrives.
fn check_has_previous(event: &Event, compacted: i64) -> Result<()> {
    let record = event.kv.as_ref().context("no record")?;
    let revision = record.mod_revision;
    if record.version != 1 && revision > compacted {
        ensure!(event.prev_kv.is_some(), "revision {revision} lacks prev_kv");
    }
    Ok(())
}

fn wrap(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}
