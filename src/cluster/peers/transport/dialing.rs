//! Connects to a peer and monitors the connection.
//!
//! The peer's URLs are dialed in turn, with exponential backoff. A connection is established once
//! the peer has answered a ping, which shows that it accepts our handshake. The bulk lane then gets
//! a second socket, because on a full link a heartbeat would wait behind the appends in a shared one.
//!
//! A peer speaks either stele's protocol or etcd's. Dialing first tries the one that the peer spoke
//! last. After startup it tries stele's first. If the peer accepts the connection but not that
//! protocol, the other protocol is tried. So a member can switch between etcd and stele and keep
//! its address.
//!
//! A peer that runs stele gets etcd's protocol only if gRPC fails right after the peer has answered
//! over HTTP/1.1, as behind a proxy. gRPC is then tried again for as long as that connection lasts.
//!
//! After `member update`, a working connection stays until it fails or a new URL answers. Operators
//! update all URLs first and restart the members afterwards, for example to turn on TLS.
//!
//! In etcd's protocol the streams stay on their URL, because a new stream would make etcd drop the
//! proposals that are queued for the old one. Only the requests move to a new URL, once the right
//! member answers there. If a ping then fails, they try its other new URLs.
//!
//! Some log lines use etcd's exact words, because scripts wait for them (for example
//! `is_membership_intact` in Bitnami's image). `docs/reference/log.md` guarantees them.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tokio::sync::watch;
use tonic::{Code, Status};
use tracing::{debug, error, info, warn};

use super::disconnect::{DialFailure, Disconnect};
use super::etcd::{self, EtcdLink, EtcdSession};
use super::lane::LaneKind;
use super::remote::{OwnLink, PeerLink, Remote};
use super::reverse::ReverseStreams;
use super::{LocalMember, handshake};
use crate::limits::LogLimit;
use crate::net::Url;
use crate::net::dial::LinkDriver;
use crate::proto::peer::PingRequest;
use crate::proto::peer::peer_client::PeerClient;

/// Bounds of the backoff. It starts low so that a restarted member is reached before an election,
/// and stays low because a refused connection costs almost nothing.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LAST_PAUSE: Duration = Duration::from_millis(500);

/// Backoff after a peer has reported that this member was removed, or has turned out too old.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause between attempts at a peer's new URL. An operator may retire the old URL as soon
/// as the new one works, and lease renewals must follow before short leases end.
const LAST_FOLLOW_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause between attempts to replace HTTP/1.1 with gRPC. Each attempt may add a line to
/// the log of a proxy.
const LAST_UPGRADE_PAUSE: Duration = Duration::from_secs(10);

/// Members never start at the same moment. For this long, a peer that has not answered yet causes no
/// warning.
const START_TIME: Duration = Duration::from_secs(10);

/// How often the round trip is measured.
const PING_PERIOD: Duration = Duration::from_secs(3);

/// The reason that is logged for a peer of another cluster.
const OTHER_CLUSTER: &str = "cluster ID mismatch";

/// A connection on which the peer has accepted our handshake.
pub(super) enum PeerConnection {
    Stele { fast: LaneSocket, bulk: LaneSocket },
    Etcd(EtcdSession),
}

/// One lane's HTTP/2 connection.
pub(super) struct LaneSocket {
    pub(super) link: PeerLink,
    pub(super) driver: LinkDriver,
}

pub(super) struct Dialing {
    local: Arc<LocalMember>,
    remote: Arc<Remote>,
    urls: watch::Receiver<Vec<Url>>,
    calls: watch::Receiver<ReverseStreams>,
    /// The delay before the next round of dialing.
    delay: Duration,
    /// The current backoff. The next `delay` is a random value between 50% and 100% of it.
    pause: Duration,
    began: Instant,
    start_log: LogLimit<{ START_TIME.as_secs() }>,
    mismatch_log: LogLimit<60>,
    /// The last error that was logged as a warning. Repeats are not logged.
    last_error: String,
    /// Whether the last connection used etcd's protocol.
    was_http1: bool,
    /// The URL of the last connection, and when that connection ended.
    lost: Option<(Url, Instant)>,
}

impl Dialing {
    pub(super) fn new(local: Arc<LocalMember>, remote: Arc<Remote>) -> Dialing {
        Dialing {
            urls: remote.urls.subscribe(),
            calls: remote.reverse_streams.subscribe(),
            local,
            remote,
            delay: Duration::ZERO,
            pause: FIRST_PAUSE,
            began: Instant::now(),
            start_log: LogLimit::new(),
            mismatch_log: LogLimit::new(),
            last_error: String::new(),
            was_http1: etcd::is_forced(),
            lost: None,
        }
    }

    /// Dials until a connection is established. Cancel safe.
    pub(super) async fn connect(&mut self) -> (Url, PeerConnection) {
        // An attempt that hangs counts too.
        self.remote.metrics.dial_failing.set(1);
        loop {
            tokio::select! {
                () = tokio::time::sleep(self.delay) => {}
                // `self.remote` owns the senders of both channels, so `changed` cannot fail.
                _ = self.urls.changed() => {}
                // The peer has called us, so it is up.
                _ = self.calls.changed() => {}
            }
            let urls = self.urls.borrow_and_update().clone();
            self.lengthen_pause();
            for url in urls {
                match self.dial(&url).await {
                    Ok(connection) => return (url, connection),
                    Err(ended) => {
                        if matches!(ended, Disconnect::Refused(_)) && self.suggests_crash(&url) {
                            self.local.inbox.gone(self.remote.id);
                        }
                        self.note(&url, ended);
                    }
                }
            }
        }
    }

    /// Whether a refusal at `url` means that the peer's process has ended: the URL worked a moment
    /// ago, and the peer's call for its fast lane has closed too. A peer that may run etcd does not
    /// count, because a leader of etcd relies on the election timeout when it renews leases.
    fn suggests_crash(&self, url: &Url) -> bool {
        let has_just_worked = self.lost.as_ref().is_some_and(|(lost, at)| {
            lost == url && at.elapsed() < self.local.settings.election_timeout
        });
        // A living peer may have no call for its bulk lane, which can still be using our call.
        let is_calling = self.calls.borrow().of_lane(LaneKind::Fast).is_some();
        has_just_worked && !self.was_http1 && !is_calling
    }

    /// Doubles the backoff. Jitter keeps members that restart together from dialing together.
    fn lengthen_pause(&mut self) {
        self.delay = self.pause.mul_f64(rand::random_range(0.5..1.0));
        self.pause = (2 * self.pause).min(LAST_PAUSE);
    }

    async fn dial(&self, url: &Url) -> Result<PeerConnection, Disconnect> {
        let mut grpc_failure = None;
        if !self.was_http1 {
            match self.dial_grpc(url).await {
                Ok(connection) => return Ok(connection),
                Err(DialFailure::Final(ended)) => return Err(ended),
                Err(DialFailure::Protocol(ended)) => grpc_failure = Some(ended),
            }
        }
        let probed = EtcdSession::probe(&self.local, self.remote.id, url).await;
        let session = match (probed, grpc_failure) {
            (Ok(session), _) if !session.link().runs_stele() => {
                return Ok(PeerConnection::Etcd(session.open().await?));
            }
            (Ok(session), _) => Ok(session),
            (Err(DialFailure::Final(ended)), _) => return Err(ended),
            (Err(DialFailure::Protocol(ended)), Some(first)) => {
                return Err(first.and_over_http1(ended));
            }
            (Err(DialFailure::Protocol(ended)), None) => Err(ended),
        };
        // An earlier attempt may have failed only because the peer was restarting.
        match (self.dial_grpc(url).await, session) {
            (Ok(connection), _) => Ok(connection),
            (Err(DialFailure::Final(ended)), _) => Err(ended),
            (Err(DialFailure::Protocol(first)), Err(ended)) => Err(first.and_over_http1(ended)),
            (Err(DialFailure::Protocol(ended)), Ok(session)) => {
                let session = session.open().await?;
                if let Disconnect::Failed(reason) = ended {
                    let member = format!("{:x}", self.remote.id);
                    info!(member, %url, reason, "no HTTP/2 to a stele peer; using HTTP/1.1");
                }
                Ok(PeerConnection::Etcd(session))
            }
        }
    }

    /// Resolves with a connection that should replace the working one to `url`.
    pub(super) async fn replacement(&self, url: &Url, link: &OwnLink) -> (Url, PeerConnection) {
        let mut updates = self.urls.clone();
        loop {
            let urls = updates.borrow_and_update().clone();
            tokio::select! {
                better = self.replacement_among(&urls, url, link) => return better,
                // `self.remote` owns the channel's sender, so `changed` cannot fail.
                _ = updates.changed() => {}
            }
        }
    }

    async fn replacement_among(
        &self,
        urls: &[Url],
        in_use: &Url,
        link: &OwnLink,
    ) -> (Url, PeerConnection) {
        match link {
            OwnLink::Stele(_) if urls.contains(in_use) => pending().await,
            OwnLink::Stele(_) => self.follow(urls, |url| self.dial(url)).await,
            OwnLink::Etcd(link) => tokio::select! {
                never = self.move_requests(urls, link) => match never {},
                better = self.upgrade(urls), if link.runs_stele() => better,
            },
        }
    }

    /// If the requests of `link` go to none of `urls`, moves them to the first that answers.
    async fn move_requests(&self, urls: &[Url], link: &EtcdLink) -> Infallible {
        if !urls.contains(&link.url()) {
            let (url, ()) = self.follow(urls, |url| self.find_peer_at(url)).await;
            let member = format!("{:x}", self.remote.id);
            info!(member, %url, "sending requests to a member's new peer URL");
            link.move_to(url);
        }
        pending().await
    }

    async fn find_peer_at(&self, url: &Url) -> Result<(), Disconnect> {
        let session = EtcdSession::probe(&self.local, self.remote.id, url).await?;
        session.check_identity().await
    }

    /// Dials the peer's new URLs until one answers. Logs the failures of the first round.
    async fn follow<'u, T, F>(&self, urls: &'u [Url], dial: impl Fn(&'u Url) -> F) -> (Url, T)
    where
        F: Future<Output = Result<T, Disconnect>>,
    {
        let mut pause = LAST_PAUSE;
        loop {
            for url in urls {
                let error = match dial(url).await {
                    Ok(connection) => return (url.clone(), connection),
                    Err(Disconnect::Failed(error) | Disconnect::Refused(error)) => error,
                    Err(Disconnect::OtherCluster(_)) => OTHER_CLUSTER.to_owned(),
                    // If the peer refuses this member, the working connection reports that too.
                    Err(Disconnect::Removed | Disconnect::TooOld) => continue,
                };
                if pause == LAST_PAUSE {
                    warn!(
                        member = format!("{:x}", self.remote.id),
                        %url,
                        error,
                        "a member's new peer URL does not answer; keeping the old connection"
                    );
                }
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(LAST_FOLLOW_PAUSE);
        }
    }

    /// Resolves when gRPC reaches a peer that runs stele and is connected over HTTP/1.1.
    async fn upgrade(&self, urls: &[Url]) -> (Url, PeerConnection) {
        let mut pause = LAST_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            for url in urls {
                // The reason was logged when this connection was opened.
                if let Ok(connection) = self.dial_grpc(url).await {
                    return (url.clone(), connection);
                }
            }
            pause = (2 * pause).min(LAST_UPGRADE_PAUSE);
        }
    }

    /// Records and logs a new connection.
    pub(super) fn established(&mut self, url: &Url, connection: &PeerConnection) {
        let member = format!("{:x}", self.remote.id);
        self.was_http1 = matches!(connection, PeerConnection::Etcd(_));
        let protocol = if self.was_http1 { "etcd" } else { "stele" };
        info!(member, %url, protocol, "established TCP streaming connection with remote peer");
        self.last_error.clear();
        self.remote.metrics.dial_failing.set(0);
    }

    async fn dial_grpc(&self, url: &Url) -> Result<PeerConnection, DialFailure> {
        let headers = handshake::headers(&self.local, self.remote.id);
        let (link, driver) = self.local.dialer.dial(url, headers.clone()).await?;
        let mut fast = LaneSocket { link, driver };
        self.check_handshake(&mut fast).await?;

        let (link, driver) = self.local.dialer.dial(url, headers).await?;
        let bulk = LaneSocket { link, driver };
        Ok(PeerConnection::Stele { fast, bulk })
    }

    async fn check_handshake(&self, socket: &mut LaneSocket) -> Result<(), DialFailure> {
        let own = OwnLink::Stele(socket.link.clone());
        let pinged = tokio::select! {
            ended = drive(&mut socket.driver) => return Err(DialFailure::Protocol(ended)),
            pinged = self.ping(&own) => pinged,
        };
        match pinged {
            Ok(()) => Ok(()),
            // Only stele refuses handshakes, and it would refuse etcd's protocol too.
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(DialFailure::Final(status.into()))
            }
            Err(status) => Err(DialFailure::Protocol(status.into())),
        }
    }

    /// Records the end of a connection. Resets the backoff if the connection had been stable.
    pub(super) fn ended(&mut self, url: &Url, ended: Disconnect, lasted: Duration) {
        self.lost = Some((url.clone(), Instant::now()));
        if lasted > LAST_PAUSE {
            self.pause = FIRST_PAUSE;
        }
        self.lengthen_pause();
        if let Disconnect::Failed(reason) = &ended {
            let member = format!("{:x}", self.remote.id);
            warn!(member, %url, error = reason, "lost the connection to a member");
            self.last_error.clone_from(reason);
        }
        self.note(url, ended);
    }

    /// Logs why a peer cannot be reached, once for each reason.
    fn note(&mut self, url: &Url, ended: Disconnect) {
        let member = format!("{:x}", self.remote.id);
        let may_be_starting = self.lost.is_none() && self.began.elapsed() < START_TIME;
        match ended {
            Disconnect::TooOld => self.delay = REFUSED_PAUSE,
            Disconnect::OtherCluster(theirs) => {
                if self.mismatch_log.is_due_for(&theirs) {
                    error!(
                        "remote-peer-id" = member,
                        "remote-peer-cluster-id" = theirs,
                        "local-member-cluster-id" = format!("{:x}", self.local.settings.cluster_id),
                        "request sent was ignored due to cluster ID mismatch"
                    );
                }
                self.local.inbox.other_cluster();
                self.note(url, Disconnect::Failed(OTHER_CLUSTER.to_owned()));
            }
            Disconnect::Failed(reason) | Disconnect::Refused(reason) if may_be_starting => {
                if self.start_log.is_due_for(&reason) {
                    info!(member, %url, error = reason, "failed to connect to a member");
                }
            }
            Disconnect::Failed(reason) | Disconnect::Refused(reason)
                if self.last_error == reason => {}
            Disconnect::Failed(reason) | Disconnect::Refused(reason) => {
                warn!(member, %url, error = reason, "failed to connect to a member");
                self.last_error = reason;
            }
            Disconnect::Removed => {
                let removed = &self.local.removed;
                if !removed.is_cancelled() {
                    error!(member, %url, "the member has been permanently removed from the cluster");
                    removed.cancel();
                }
                self.local.inbox.removed();
                self.delay = REFUSED_PAUSE;
            }
        }
    }

    /// Pings until the connection to `url` fails.
    pub(super) async fn keep_pinging(&self, url: &Url, link: &OwnLink) -> Status {
        loop {
            tokio::time::sleep(PING_PERIOD).await;
            let moved = match link {
                OwnLink::Etcd(link) if link.url() != *url => Some((link, link.url())),
                _ => None,
            };
            let Err(status) = self.ping(link).await else {
                continue;
            };
            if let Some((link, failed)) = moved {
                self.leave(link, &failed, &status).await;
                continue;
            }
            // A slow ping is not a failure. HTTP/2 keep-alives, or the heartbeats of etcd's
            // streams, detect a dead peer.
            if status.code() != Code::DeadlineExceeded {
                return status;
            }
        }
    }

    /// Moves the requests from `failed` to the first other listed URL at which the peer answers. If
    /// there is none they stay, as in etcd: the old URL may be retired at any moment.
    async fn leave(&self, link: &EtcdLink, failed: &Url, status: &Status) {
        let listed = self.urls.borrow().clone();
        for url in &listed {
            // Another update may have moved the requests meanwhile.
            if url != failed && self.find_peer_at(url).await.is_ok() && link.url() == *failed {
                warn!(
                    member = format!("{:x}", self.remote.id),
                    url = %failed,
                    other_url = %url,
                    error = status.message(),
                    "a member's new peer URL has stopped answering; using another one"
                );
                return link.move_to(url.clone());
            }
        }
    }

    /// Checks that the peer accepts us, and measures the round trip and the clock difference.
    async fn ping(&self, link: &OwnLink) -> Result<(), Status> {
        let limit = 2 * self.local.settings.election_timeout;
        let asking = async {
            match link {
                OwnLink::Stele(link) => {
                    let answer = PeerClient::new(link.clone()).ping(PingRequest {}).await?;
                    Ok(answer.get_ref().unix_nanos)
                }
                OwnLink::Etcd(link) => link.probe().await,
            }
        };
        let began = Instant::now();
        let answer = tokio::time::timeout(limit, asking).await;
        let unix_nanos = answer.map_err(|_| Status::deadline_exceeded("a ping timed out"))??;
        let spent = began.elapsed();
        self.remote.record_round_trip(spent);
        let theirs = Duration::from_nanos(unix_nanos.try_into().unwrap_or(0));
        let ours = UNIX_EPOCH.elapsed().unwrap_or_default();
        let ahead_seconds = ours.as_secs_f64() - theirs.as_secs_f64();
        let mut drift = self.remote.clock_drift.lock();
        if drift.is_warning_due(ahead_seconds, spent, Instant::now()) {
            let difference = ours.abs_diff(theirs);
            let member = format!("{:x}", self.remote.id);
            warn!(
                member,
                ?difference,
                "high clock drift between this member and a peer; synchronize their clocks"
            );
        }
        debug!(member = self.remote.id, ?spent, "pinged a member");
        Ok(())
    }
}

/// Drives a connection and reports why it ended.
pub(super) async fn drive(connection: &mut LinkDriver) -> Disconnect {
    Disconnect::Failed(match connection.await {
        Ok(()) => "the peer closed the connection".to_owned(),
        Err(error) => match std::error::Error::source(&error) {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        },
    })
}
