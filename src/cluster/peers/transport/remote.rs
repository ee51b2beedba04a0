//! One peer: its URLs, its queues, and whether it is reachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use raft::eraftpb::Message;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tracing::warn;

use super::clock_drift::ClockDrift;
use super::etcd::{self, EtcdLink, Withheld};
use super::lane::{LaneKind, LaneReceiver, LaneSender};
use super::reverse::ReverseStreams;
use super::{LocalMember, handshake};
use crate::cluster::consensus::PeerInbox;
use crate::limits::tasks;
use crate::metrics;
use crate::net::Url;
use crate::net::dial::Link;
use crate::proto::peer::peer_client::PeerClient;

/// Sends requests to a peer. Each request carries the handshake headers, which identify both sides.
pub(crate) type PeerLink = Link<Body>;

/// Minimum time between two reports to raft that a peer is unreachable. More would be useless:
/// after one report, raft pauses appends until it hears from the peer.
const REPORT_PERIOD: Duration = Duration::from_millis(100);

/// The state of one peer, shared by its sending task, the drive loop and the `Peers` handles.
pub(super) struct Remote {
    pub(super) id: u64,
    inbox: PeerInbox,
    fast: LaneSender,
    pub(super) bulk: LaneSender,
    pub(super) urls: watch::Sender<Vec<Url>>,
    live: RwLock<Option<PeerRoute>>,
    pub(super) reverse_streams: watch::Sender<ReverseStreams>,
    last_report: Mutex<Option<Instant>>,
    /// The index of the last uncommitted entry that was withheld. It is logged once.
    last_withheld: AtomicU64,
    pub(super) clock_drift: Mutex<ClockDrift>,
    pub(super) closing: CancellationToken,
    pub(super) metrics: PeerMetrics,
}

/// A working route to the peer.
struct PeerRoute {
    /// Our own connection to the peer, which calls share with the fast lane. `None` while we send
    /// over calls that the peer opened, which can carry only raft's messages.
    link: Option<OwnLink>,
    /// The URL of `link`. After `member update`, it may no longer be one of the peer's URLs.
    url: Option<Url>,
    since: Instant,
}

/// A connection that we have opened to a peer. The variant tells the protocol. A peer that gets
/// etcd's protocol may still run stele.
#[derive(Clone)]
pub(super) enum OwnLink {
    Stele(PeerLink),
    Etcd(Arc<EtcdLink>),
}

pub(super) struct PeerMetrics {
    active: prometheus::IntGauge,
    pub(super) dial_failing: prometheus::IntGauge,
    disconnected: prometheus::IntCounter,
    pub(super) sent_bytes: prometheus::IntCounter,
    sent_failures: prometheus::IntCounter,
    round_trip: prometheus::Histogram,
}

impl PeerMetrics {
    fn new(local: u64, remote: u64) -> PeerMetrics {
        let (local, remote) = (format!("{local:x}"), format!("{remote:x}"));
        let pair = [local.as_str(), remote.as_str()];
        let to = [remote.as_str()];
        metrics::NETWORK_KNOWN_PEERS.with_label_values(&pair).set(1);
        PeerMetrics {
            active: metrics::NETWORK_ACTIVE_PEERS.with_label_values(&pair),
            dial_failing: metrics::STELE_PEER_DIAL_FAILING.with_label_values(&to),
            disconnected: metrics::NETWORK_DISCONNECTED_PEERS_TOTAL.with_label_values(&pair),
            sent_bytes: metrics::NETWORK_PEER_SENT_BYTES_TOTAL.with_label_values(&to),
            sent_failures: metrics::NETWORK_PEER_SENT_FAILURES_TOTAL.with_label_values(&to),
            round_trip: metrics::NETWORK_PEER_ROUND_TRIP_TIME_SECONDS.with_label_values(&to),
        }
    }
}

impl Remote {
    pub(super) fn new(
        local: &LocalMember,
        id: u64,
        urls: Vec<Url>,
        lanes: [LaneSender; 2],
    ) -> Remote {
        let [fast, bulk] = lanes;
        let metrics = PeerMetrics::new(local.settings.member_id, id);
        Remote {
            id,
            inbox: local.inbox.clone(),
            fast,
            bulk,
            urls: watch::Sender::new(urls),
            live: RwLock::new(None),
            reverse_streams: watch::Sender::default(),
            last_report: Mutex::new(None),
            last_withheld: AtomicU64::new(0),
            clock_drift: Mutex::default(),
            closing: local.closing.child_token(),
            metrics,
        }
    }

    /// Updates the URLs. If the URL in use was removed, its connection stays until another answers.
    pub(super) fn set_urls(&self, urls: Vec<Url>) {
        self.urls.send_if_modified(|current| {
            let is_new = *current != urls;
            *current = urls;
            is_new
        });
    }

    /// Closes the connection and stops the sending task.
    pub(super) fn close(&self) {
        self.closing.cancel();
    }

    pub(super) fn send(&self, message: Message) {
        // Read the route only once. If etcd connected between two reads, it would get the message
        // unchecked.
        let route = self.live.read().as_ref().map(|live| self.runs_etcd(live));
        let Some(runs_etcd) = route else {
            return self.report_dropped();
        };
        if runs_etcd && let Some(withheld) = etcd::withhold(&message) {
            return self.handle(withheld);
        }
        let lane = match LaneKind::of(&message) {
            LaneKind::Fast => &self.fast,
            LaneKind::Bulk => &self.bulk,
        };
        if !lane.push(message) {
            self.report_dropped();
        }
    }

    /// Whether the peer is known to run etcd, from our connection or else from its own.
    fn runs_etcd(&self, route: &PeerRoute) -> bool {
        match &route.link {
            Some(OwnLink::Stele(_)) => false,
            Some(OwnLink::Etcd(link)) => !link.runs_stele(),
            None => self.reverse_streams.borrow().are_of_etcd(),
        }
    }

    fn handle(&self, withheld: Withheld) {
        match withheld {
            Withheld::LateDisk => {}
            Withheld::Answered(request) => {
                if self.inbox.step(request).is_err() {
                    self.report_dropped();
                }
            }
            Withheld::Uncommitted(index) => {
                if self.last_withheld.swap(index, Ordering::Relaxed) != index {
                    warn!(
                        member = format!("{:x}", self.id),
                        index,
                        "the member runs etcd now, and must not apply this entry; if the cluster \
                         has no majority without it, start stele on that member again"
                    );
                }
                self.report_dropped();
            }
        }
    }

    /// Records that a message to this peer was dropped, and tells raft.
    pub(super) fn report_dropped(&self) {
        self.metrics.sent_failures.inc();
        let now = Instant::now();
        let mut last_report = self.last_report.lock();
        if last_report.is_none_or(|last| now - last >= REPORT_PERIOD) {
            *last_report = Some(now);
            self.inbox.unreachable(self.id);
        }
    }

    pub(super) fn connected_since(&self) -> Option<Instant> {
        self.live.read().as_ref().map(|live| live.since)
    }

    pub(super) fn url_in_use(&self) -> Option<Url> {
        self.live.read().as_ref()?.url.clone()
    }

    pub(super) fn link(&self) -> Option<OwnLink> {
        self.live.read().as_ref()?.link.clone()
    }

    /// Marks the peer as reachable. If `link` is `None`, we send over calls that the peer opened.
    pub(super) fn set_live(&self, link: Option<(Url, OwnLink)>) {
        let (url, link) = link.unzip();
        let mut live = self.live.write();
        let since = match &*live {
            // The peer was already reachable by another route.
            Some(before) => before.since,
            None => {
                self.metrics.active.inc();
                Instant::now()
            }
        };
        *live = Some(PeerRoute { link, url, since });
    }

    /// Marks the peer as unreachable, drops its queued messages and tells raft.
    pub(super) fn set_lost(&self, lanes: &mut [LaneReceiver; 2]) {
        let was_live = self.live.write().take().is_some();
        if was_live {
            self.metrics.active.dec();
            self.metrics.disconnected.inc();
            lanes.iter_mut().for_each(LaneReceiver::clear);
            self.inbox.unreachable(self.id);
        }
    }

    pub(super) fn record_round_trip(&self, spent: Duration) {
        self.metrics.round_trip.observe(spent.as_secs_f64());
    }

    /// Runs a gRPC call or reads a stream in its own task, until that ends or the peer is closed.
    ///
    /// The task continues if its connection is replaced. Otherwise a forwarded proposal that is in
    /// flight would be lost, and its write would time out.
    pub(super) async fn run_detached(
        &self,
        call: impl Future<Output = Status> + Send + 'static,
    ) -> Status {
        let task = tasks::spawn(self.closing.clone().run_until_cancelled_owned(call));
        match task.await {
            Ok(ended) => ended.unwrap_or_else(|| Status::unavailable("the peer was closed")),
            Err(error) => Status::internal(error.to_string()),
        }
    }

    /// Opens a separate connection, so that a snapshot does not delay raft's messages.
    pub(super) async fn separate_client(
        &self,
        local: &LocalMember,
    ) -> Result<PeerClient<PeerLink>, Status> {
        let in_use = self.url_in_use();
        let mut others = self.urls.borrow().clone();
        others.retain(|url| Some(url) != in_use.as_ref());
        let mut failure =
            Status::unavailable(format!("member {:x} has no valid peer URL", self.id));
        for url in in_use.into_iter().chain(others) {
            let headers = handshake::headers(local, self.id);
            match local.dialer.dial(&url, headers).await {
                Ok((link, connection)) => {
                    // The task ends when the last clone of the link is dropped.
                    tasks::spawn(connection);
                    return Ok(PeerClient::new(link));
                }
                Err(error) => failure = Status::unavailable(error.to_string()),
            }
        }
        Err(failure)
    }
}
