//! One peer, and the task that sends messages to it.
//!
//! Messages normally go over our own connection (`dialing`), with one call per lane. We may have no
//! working URL for the peer, or it may refuse our source address. Messages then go back over the
//! calls that the peer has opened (`way_back`).
//!
//! With neither route, messages are dropped: they would go stale, and raft resends the important
//! ones. Messages in flight on a broken connection are never resent, so none arrives twice.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use raft::eraftpb::Message;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::{Request, Status};

use super::delivery::take_all;
use super::dialing::{Dialed, Dialing, Ended};
use super::lane::{LaneKind, LaneReceiver, LaneSender, MAX_FRAME_BYTES, lane};
use super::way_back::WaysBack;
use super::{Local, PeerGroup, handshake};
use crate::consensus::queues::inbox::PeerInbox;
use crate::http::Url;
use crate::http::dial::Link;
use crate::metrics;
use crate::proto::peer::RaftFrame;
use crate::proto::peer::peer_client::PeerClient;

/// Sends requests to a peer; each carries the handshake.
pub type PeerLink = Link<Body>;

/// Minimum time between two reports that a peer is unreachable. After one report, raft already
/// pauses appends until it hears from the peer.
const REPORT_PERIOD: Duration = Duration::from_millis(100);

/// Shared by the task, the drive loop and the handles.
pub(super) struct Remote {
    pub(super) id: u64,
    inbox: PeerInbox,
    fast: LaneSender,
    bulk: LaneSender,
    urls: watch::Sender<Vec<Url>>,
    live: RwLock<Option<Live>>,
    pub(super) ways_back: watch::Sender<WaysBack>,
    last_report: Mutex<Option<Instant>>,
    /// 0 until the first measurement.
    round_trip_nanos: AtomicU64,
    closing: CancellationToken,
    metrics: PeerMetrics,
}

/// A working route to the peer.
struct Live {
    /// `None` while we use the peer's own calls, which can carry only raft's messages.
    link: Option<PeerLink>,
    since: Instant,
}

struct PeerMetrics {
    active: prometheus::IntGauge,
    known: prometheus::IntGauge,
    disconnected: prometheus::IntCounter,
    sent_bytes: prometheus::IntCounter,
    sent_failures: prometheus::IntCounter,
    round_trip: prometheus::Histogram,
}

impl PeerMetrics {
    fn new(local: u64, remote: u64) -> PeerMetrics {
        let (local, remote) = (format!("{local:x}"), format!("{remote:x}"));
        let pair = [local.as_str(), remote.as_str()];
        let to = [remote.as_str()];
        PeerMetrics {
            active: metrics::NETWORK_ACTIVE_PEERS.with_label_values(&pair),
            known: metrics::NETWORK_KNOWN_PEERS.with_label_values(&pair),
            disconnected: metrics::NETWORK_DISCONNECTED_PEERS_TOTAL.with_label_values(&pair),
            sent_bytes: metrics::NETWORK_PEER_SENT_BYTES_TOTAL.with_label_values(&to),
            sent_failures: metrics::NETWORK_PEER_SENT_FAILURES_TOTAL.with_label_values(&to),
            round_trip: metrics::NETWORK_PEER_ROUND_TRIP_TIME_SECONDS.with_label_values(&to),
        }
    }
}

impl Remote {
    /// Begins to dial a peer.
    pub(super) fn open(group: &PeerGroup, id: u64, urls: Vec<Url>) -> Arc<Remote> {
        let local = &group.local;
        let (fast, fast_queue) = lane();
        let (bulk, bulk_queue) = lane();
        let (urls, changes) = watch::channel(urls);
        let remote = Arc::new(Remote {
            id,
            inbox: local.inbox.clone(),
            fast,
            bulk,
            urls,
            live: RwLock::new(None),
            ways_back: watch::Sender::default(),
            last_report: Mutex::new(None),
            round_trip_nanos: AtomicU64::new(0),
            closing: local.closing.child_token(),
            metrics: PeerMetrics::new(local.settings.member_id, id),
        });
        remote.metrics.known.set(1);
        let task = RemoteTask {
            group: group.itself.clone(),
            remote: remote.clone(),
            fast: fast_queue,
            bulk: bulk_queue,
            dialing: Dialing::new(local.clone(), remote.clone(), changes),
        };
        local.runtime.spawn(task.run());
        remote
    }

    /// Updates the URLs. Reconnects only if the URL in use was removed.
    pub(super) fn set_urls(&self, urls: Vec<Url>) {
        self.urls.send_if_modified(|current| {
            let is_new = *current != urls;
            *current = urls;
            is_new
        });
    }

    /// Ends the connection, and the task.
    pub(super) fn close(&self) {
        self.closing.cancel();
        self.metrics.known.set(0);
    }

    pub(super) fn send(&self, message: Message) {
        let lane = match LaneKind::of(&message) {
            LaneKind::Fast => &self.fast,
            LaneKind::Bulk => &self.bulk,
        };
        if self.live.read().is_some() && lane.push(message) {
            return;
        }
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

    /// # Errors
    /// Returns `Unavailable` if we have no connection of our own.
    pub(super) fn client(&self) -> Result<PeerClient<PeerLink>, Status> {
        let live = self.live.read();
        let link = live.as_ref().and_then(|live| live.link.clone());
        let link = link
            .ok_or_else(|| Status::unavailable(format!("no connection to member {:x}", self.id)))?;
        Ok(PeerClient::new(link))
    }

    /// Marks the peer as reachable: over `link` or, with `None`, over the peer's own calls.
    fn set_live(&self, link: Option<PeerLink>) {
        let mut live = self.live.write();
        let since = match &*live {
            // The peer was already reachable by another route.
            Some(before) => before.since,
            None => {
                self.metrics.active.inc();
                Instant::now()
            }
        };
        *live = Some(Live { link, since });
    }

    /// Marks the peer as unreachable, and returns whether it was reachable before.
    fn set_lost(&self) -> bool {
        let was_live = self.live.write().take().is_some();
        if was_live {
            self.metrics.active.dec();
            self.metrics.disconnected.inc();
        }
        was_live
    }

    pub(super) fn set_round_trip(&self, spent: Duration) {
        self.metrics.round_trip.observe(spent.as_secs_f64());
        let nanos = u64::try_from(spent.as_nanos()).unwrap_or(u64::MAX);
        self.round_trip_nanos.store(nanos.max(1), Ordering::Relaxed);
    }

    /// Opens a separate connection, so that a snapshot does not delay raft's messages.
    pub(super) async fn separate_client(
        &self,
        local: &Local,
    ) -> Result<PeerClient<PeerLink>, Status> {
        let urls = self.urls.borrow().clone();
        let mut failure = Status::unavailable(format!("no URL of member {:x}", self.id));
        for url in urls {
            let headers = handshake::headers(&local.settings, self.id);
            match local.dialer.dial(&url, headers).await {
                Ok((link, connection)) => {
                    // The task ends when the last clone of the link is dropped.
                    tokio::spawn(connection);
                    return Ok(PeerClient::new(link));
                }
                Err(error) => failure = Status::unavailable(error.to_string()),
            }
        }
        Err(failure)
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        match self.round_trip_nanos.load(Ordering::Relaxed) {
            0 => None,
            nanos => Some(Duration::from_nanos(nanos)),
        }
    }
}

/// The task that connects to the peer and drains its lanes.
struct RemoteTask {
    group: Weak<PeerGroup>,
    remote: Arc<Remote>,
    fast: LaneReceiver,
    bulk: LaneReceiver,
    dialing: Dialing,
}

impl RemoteTask {
    async fn run(mut self) {
        let closing = self.remote.closing.clone();
        tokio::select! {
            () = closing.cancelled() => {}
            never = self.keep_in_touch() => match never {},
        }
        self.lost();
    }

    async fn keep_in_touch(&mut self) -> Infallible {
        loop {
            let dialed = tokio::select! {
                dialed = self.dialing.connect() => dialed,
                never = answer(&self.remote, &mut self.fast, &mut self.bulk) => match never {},
            };
            let (began, url) = (Instant::now(), dialed.url.clone());
            let ended = self.talk(dialed).await;
            self.lost();
            self.dialing.ended(&url, ended, began.elapsed());
        }
    }

    /// Uses a connection until it ends.
    async fn talk(&mut self, dialed: Dialed) -> Ended {
        let Dialed {
            url,
            link,
            mut connection,
        } = dialed;
        self.remote.set_live(Some(link.clone()));
        let (group, remote) = (&self.group, &self.remote);
        tokio::select! {
            ended = connection.ended() => ended,
            status = send_lane(&link, LaneKind::Fast, &mut self.fast, group, remote) => status.into(),
            status = send_lane(&link, LaneKind::Bulk, &mut self.bulk, group, remote) => status.into(),
            ended = self.dialing.watch(&url, &link) => ended,
        }
    }

    fn lost(&mut self) {
        lost(&self.remote, &mut self.fast, &mut self.bulk);
    }
}

/// Handles the loss of the route: drops the queued messages and tells raft.
fn lost(remote: &Remote, fast: &mut LaneReceiver, bulk: &mut LaneReceiver) {
    if remote.set_lost() {
        fast.clear();
        bulk.clear();
        remote.inbox.unreachable(remote.id);
    }
}

/// Sends over the peer's own calls whenever they are open.
async fn answer(remote: &Remote, fast: &mut LaneReceiver, bulk: &mut LaneReceiver) -> Infallible {
    let mut ways = remote.ways_back.subscribe();
    loop {
        // Require both lanes. With heartbeats alone, a follower would look healthy but get no
        // entries.
        let Some((fast_way, bulk_way)) = ways.borrow_and_update().open() else {
            // This cannot fail, because `remote` owns the sender.
            let _ = ways.changed().await;
            continue;
        };
        remote.set_live(None);
        let sent_bytes = &remote.metrics.sent_bytes;
        tokio::select! {
            () = fast_way.feed(fast, sent_bytes) => {}
            () = bulk_way.feed(bulk, sent_bytes) => {}
        }
        lost(remote, fast, bulk);
    }
}

/// Opens a lane's call, sends its messages, and returns why the call ended. Also delivers the
/// messages that the peer sends back if it has no connection of its own.
async fn send_lane(
    link: &PeerLink,
    kind: LaneKind,
    queue: &mut LaneReceiver,
    group: &Weak<PeerGroup>,
    remote: &Remote,
) -> Status {
    // Buffer one frame while another is being sent.
    let (frames, stream) = mpsc::channel::<RaftFrame>(1);
    let feed = async {
        while let Some(next) = queue.next().await {
            for frame in next {
                let bytes = frame.encoded_len() as u64;
                if frames.send(frame).await.is_err() {
                    // The call has ended, and its result says why.
                    return std::future::pending().await;
                }
                remote.metrics.sent_bytes.inc_by(bytes);
            }
        }
        Status::cancelled("the peer is closed")
    };
    let call = async {
        let client = PeerClient::new(link.clone());
        let mut client = client.max_decoding_message_size(MAX_FRAME_BYTES);
        let mut request = Request::new(ReceiverStream::new(stream));
        handshake::set_lane(request.metadata_mut(), kind);
        match client.raft(request).await {
            Ok(answers) => take_all(group, remote.id, answers.into_inner()).await,
            Err(status) => status,
        }
    };
    tokio::select! {
        status = call => status,
        status = feed => status,
    }
}
