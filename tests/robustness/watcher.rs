//! Watchers that record their responses and resume after faults.
//!
//! When its stream breaks, a watcher resumes after its last complete revision, on either its pinned
//! member or a random one. The *collector* watches all keys, and its events become the reference
//! history. Clients compact only revisions that the collector has seen.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use stele::proto::client::etcdserverpb::watch_create_request::FilterType;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use crate::plan::Shared;
use crate::record::{Content, Response, Spec, Watch};
use crate::support::client::Client;
use crate::support::read_back::EVERYTHING;
use crate::support::settings::random;

/// How long an unpinned watcher waits for a response before it reconnects.
const IDLE: Duration = Duration::from_millis(1500);

/// A pinned watcher waits longer, because its member may be paused or partitioned.
const IDLE_PINNED: Duration = Duration::from_secs(30);

/// Delay between attempts to open a stream.
const PAUSE: Duration = Duration::from_millis(50);

/// The number of the watcher that collects the reference history.
pub const COLLECTOR: usize = 0;

pub struct Watcher {
    pub number: usize,
    /// The member that the watcher is pinned to, if any.
    pub home: Option<usize>,
    pub spec: Spec,
    /// The start revision of the next watch. If it is 0, the watch starts after the current
    /// revision.
    pub next: i64,
    /// Reads slowly, with small flow-control windows.
    pub is_slow: bool,
    pub random: StdRng,
    shared: Arc<Shared>,
}

impl Watcher {
    /// All watchers except the collector get random options.
    pub fn new(number: usize, shared: Arc<Shared>) -> Watcher {
        let mut random = random(shared.plan.seed ^ ((number as u64 + 1) << 48));
        if number == COLLECTOR {
            return Watcher {
                number,
                home: shared.plan.has_chaos.then_some(0),
                spec: Spec::all(),
                next: 1,
                is_slow: false,
                random,
                shared,
            };
        }
        let members = shared.urls.len();
        let (key, end) = match random.random_range(0..4) {
            0 => (Bytes::from("k/"), Bytes::from("k0")),
            1 => (Bytes::from("k/005"), Bytes::new()),
            _ => (EVERYTHING, shared.plan.range_end.clone()),
        };
        let filter = random.random_range(0..6);
        Watcher {
            number,
            // Pin two of every three watchers.
            home: (!number.is_multiple_of(3)).then_some(number % members),
            spec: Spec {
                key,
                end,
                has_previous: random.random_bool(0.5),
                is_without_puts: filter == 0,
                is_without_deletes: filter == 1,
                is_fragmented: random.random_bool(0.3),
                is_notified: random.random_bool(0.5),
            },
            next: random.random_range(0..2),
            is_slow: random.random_bool(0.2),
            random,
            shared,
        }
    }

    /// Watches until it reaches the trial's last revision.
    pub async fn run(mut self) -> Vec<Watch> {
        let mut watches = Vec::new();
        while !self.is_done() {
            let watch = self.watch().await;
            if !watch.responses.is_empty() {
                watches.push(watch);
            }
            tokio::time::sleep(PAUSE).await;
        }
        watches
    }

    fn is_done(&self) -> bool {
        let last = *self.shared.last.borrow();
        last.is_some_and(|last| self.next > last)
    }

    /// Records one stream until it ends. A broken stream is not a failure.
    async fn watch(&mut self) -> Watch {
        let members = self.shared.urls.len();
        let member = match self.home {
            Some(member) => member,
            None => self.random.random_range(0..members),
        };
        if self.number != COLLECTOR && self.shared.last.borrow().is_none() {
            // Sometimes start in the future, or far in the past.
            match self.random.random_range(0..10) {
                0 => self.next += self.random.random_range(1..30),
                1 => self.next = (self.next - self.random.random_range(1..4_000)).max(1),
                _ => {}
            }
        }
        let mut watch = Watch {
            watcher: self.number,
            member,
            spec: self.spec.clone(),
            start_revision: self.next,
            responses: Vec::new(),
        };
        let idle = if self.home.is_some() {
            IDLE_PINNED
        } else {
            IDLE
        };
        let reopened = Instant::now() + Duration::from_millis(self.random.random_range(200..6_000));
        // Chaos compacts without regard to the collector, which could then not resume.
        let reopens = self.number != COLLECTOR || !self.shared.plan.has_chaos;
        let (requests, queued) = mpsc::channel(4);
        let create = self.create_request();
        requests.try_send(create).expect("the queue is empty");
        let mut client = self.client(member).watch();
        let opened = tokio::time::timeout(idle, client.watch(ReceiverStream::new(queued))).await;
        let Ok(Ok(stream)) = opened else {
            return watch;
        };
        let mut stream = stream.into_inner();
        let mut ticks = tokio::time::interval(self.shared.plan.progress_requests);
        let mut last = self.shared.last.subscribe();
        let mut heard = Instant::now();
        while !self.is_done() && heard.elapsed() < idle {
            tokio::select! {
                message = stream.message() => {
                    let Ok(Some(message)) = message else { break };
                    heard = Instant::now();
                    let is_over = message.canceled;
                    self.note(&mut watch, message);
                    if is_over {
                        break;
                    }
                    if self.is_slow {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                }
                _ = ticks.tick() => {
                    let ask = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    // A full queue is fine, because then a progress request is already pending.
                    drop(requests.try_send(WatchRequest { request_union: Some(ask) }));
                }
                // Wake up when the trial ends.
                Ok(()) = last.changed() => {}
                () = tokio::time::sleep_until(reopened), if reopens && last.borrow().is_none() => break,
            }
        }
        watch
    }

    fn create_request(&self) -> WatchRequest {
        let filters = [
            (self.spec.is_without_puts, FilterType::Noput),
            (self.spec.is_without_deletes, FilterType::Nodelete),
        ];
        let create = WatchCreateRequest {
            key: self.spec.key.clone(),
            range_end: self.spec.end.clone(),
            start_revision: self.next,
            progress_notify: self.spec.is_notified,
            filters: filters
                .into_iter()
                .filter_map(|(is_set, filter)| is_set.then_some(filter.into()))
                .collect(),
            prev_kv: self.spec.has_previous,
            fragment: self.spec.is_fragmented,
            ..WatchCreateRequest::default()
        };
        WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }
    }

    fn client(&self, member: usize) -> Client {
        let url = &self.shared.urls[member];
        if !self.is_slow {
            return Client::new(url);
        }
        const WINDOW_BYTES: u32 = 4 << 10;
        let endpoint = Endpoint::from_shared(url.clone()).expect("an address of our own making");
        Client::on(
            endpoint
                .initial_stream_window_size(WINDOW_BYTES)
                .connect_lazy(),
        )
    }

    fn note(&mut self, watch: &mut Watch, message: WatchResponse) {
        let revision = message.header.map_or(0, |header| header.revision);
        let content = if message.created {
            if self.next == 0 {
                self.next = revision + 1;
            }
            Content::Created
        } else if message.canceled && message.compact_revision == 0 {
            Content::Canceled {
                reason: message.cancel_reason,
            }
        } else if message.canceled {
            self.next = message.compact_revision;
            Content::Compacted {
                compact_revision: message.compact_revision,
            }
        } else if message.events.is_empty() {
            self.next = self.next.max(revision + 1);
            Content::Progress
        } else {
            let newest = message.events.last().and_then(|event| event.kv.as_ref());
            if let Some(kv) = newest
                && !message.fragment
            {
                self.next = self.next.max(kv.mod_revision + 1);
            }
            Content::Events {
                events: message.events,
                is_partial: message.fragment,
            }
        };
        if self.number == COLLECTOR {
            let collected = self.next - 1;
            self.shared
                .collected
                .fetch_max(collected, Ordering::Relaxed);
        }
        watch.responses.push(Response {
            received: self.shared.start.elapsed(),
            revision,
            content,
        });
    }
}
