//! Connects to a peer and monitors the connection.
//!
//! The peer's URLs are dialed in turn, with exponential backoff. A connection is established once
//! the peer has answered a ping, which shows that it accepts our handshake.
//!
//! A peer speaks either stele's protocol or etcd's. Dialing first tries the one that the peer spoke
//! last. After startup it tries stele's first. If the peer accepts the connection but not that
//! protocol, the other protocol is tried. So a member can switch between etcd and stele and keep
//! its address.
//!
//! Some log lines use etcd's exact words, because scripts wait for them (for example
//! `is_membership_intact` in Bitnami's image).

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tonic::{Code, Status};
use tracing::{debug, error, info, warn};

use super::disconnect::{DialFailure, Disconnect};
use super::etcd::{self, EtcdSession};
use super::remote::{OwnLink, PeerLink, Remote};
use super::reverse::ReverseStreams;
use super::{LocalMember, handshake};
use crate::http::Url;
use crate::http::dial::LinkDriver;
use crate::proto::peer::PingRequest;
use crate::proto::peer::peer_client::PeerClient;

/// Bounds of the backoff. It starts low so that a restarted member is reached before an election,
/// and stays low because a refused connection costs almost nothing.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LAST_PAUSE: Duration = Duration::from_millis(500);

/// Backoff after a peer has reported that this member was removed.
const REMOVED_PAUSE: Duration = Duration::from_secs(5);

/// How often the round trip is measured.
const PING_PERIOD: Duration = Duration::from_secs(3);

/// As in etcd, a warning is logged if a peer's clock differs from ours by more than this. The
/// difference does not affect leases, but it makes the members' logs hard to compare.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(1);

/// A connection on which the peer has accepted our handshake.
pub(super) struct Dialed {
    pub(super) url: Url,
    pub(super) connection: PeerConnection,
}

pub(super) enum PeerConnection {
    Stele(PeerLink, LinkDriver),
    Etcd(EtcdSession),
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
    /// The last logged error. Repeats are not logged.
    last_error: String,
    /// Whether the peer ran etcd when it was last connected.
    was_etcd: bool,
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
            last_error: String::new(),
            was_etcd: etcd::is_forced(),
        }
    }

    /// Dials until a connection is established. Cancel safe.
    pub(super) async fn connect(&mut self) -> Dialed {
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
                    Ok(dialed) => {
                        let member = format!("{:x}", self.remote.id);
                        self.was_etcd = matches!(dialed.connection, PeerConnection::Etcd(_));
                        let protocol = if self.was_etcd { "etcd" } else { "stele" };
                        info!(member, %url, protocol, "established TCP streaming connection with remote peer");
                        self.last_error.clear();
                        return dialed;
                    }
                    Err(ended) => self.note(&url, ended),
                }
            }
        }
    }

    /// Doubles the backoff. Jitter keeps members that restart together from dialing together.
    fn lengthen_pause(&mut self) {
        self.delay = self.pause.mul_f64(rand::random_range(0.5..1.0));
        self.pause = (2 * self.pause).min(LAST_PAUSE);
    }

    async fn dial(&self, url: &Url) -> Result<Dialed, Disconnect> {
        let connection = match self.dial_as(self.was_etcd, url).await {
            Ok(connection) => connection,
            Err(DialFailure::Final(ended)) => return Err(ended),
            Err(DialFailure::Protocol(first)) => match self.dial_as(!self.was_etcd, url).await {
                Ok(connection) => connection,
                Err(DialFailure::Final(ended)) => return Err(ended),
                Err(DialFailure::Protocol(_)) => return Err(first),
            },
        };
        let url = url.clone();
        Ok(Dialed { url, connection })
    }

    async fn dial_as(&self, is_etcd: bool, url: &Url) -> Result<PeerConnection, DialFailure> {
        if is_etcd {
            let session = EtcdSession::open(&self.local, self.remote.id, url).await?;
            return Ok(PeerConnection::Etcd(session));
        }
        let headers = handshake::headers(&self.local.settings, self.remote.id);
        let (link, mut connection) = self.local.dialer.dial(url, headers).await?;
        let own = OwnLink::Stele(link.clone());
        let pinged = tokio::select! {
            ended = drive(&mut connection) => return Err(DialFailure::Protocol(ended)),
            pinged = self.ping(&own) => pinged,
        };
        match pinged {
            Ok(()) => Ok(PeerConnection::Stele(link, connection)),
            // A refused handshake or a timeout is no reason to try etcd's protocol. Only stele
            // refuses handshakes, and etcd would fail the call at once.
            Err(status)
                if matches!(
                    status.code(),
                    Code::FailedPrecondition | Code::DeadlineExceeded
                ) =>
            {
                Err(DialFailure::Final(status.into()))
            }
            Err(status) => Err(DialFailure::Protocol(status.into())),
        }
    }

    /// Records the end of a connection. Resets the backoff if the connection had been stable.
    pub(super) fn ended(&mut self, url: &Url, ended: Disconnect, lasted: Duration) {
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
        match ended {
            Disconnect::Moved => {}
            Disconnect::Failed(reason) if self.last_error == reason => {}
            Disconnect::Failed(reason) => {
                warn!(member, %url, error = reason, "cannot talk to a member");
                self.last_error = reason;
            }
            Disconnect::Removed => {
                let removed = &self.local.removed;
                if !removed.is_cancelled() {
                    error!(member, %url, "the member has been permanently removed from the cluster");
                    removed.cancel();
                }
                self.local.inbox.removed();
                self.delay = REMOVED_PAUSE;
            }
        }
    }

    /// Pings until the connection fails or `url` is removed from the peer's URLs.
    pub(super) async fn watch(&self, url: &Url, link: &OwnLink) -> Disconnect {
        let mut urls = self.urls.clone();
        tokio::select! {
            // `self.remote` owns the channel's sender, so `wait_for` cannot fail.
            _ = urls.wait_for(|urls| !urls.contains(url)) => Disconnect::Moved,
            status = self.keep_pinging(link) => status.into(),
        }
    }

    async fn keep_pinging(&self, link: &OwnLink) -> Status {
        loop {
            tokio::time::sleep(PING_PERIOD).await;
            match self.ping(link).await {
                // A slow ping is not a failure. HTTP/2 keep-alives, or the heartbeats of
                // etcd's streams, detect a dead peer.
                Err(status) if status.code() != Code::DeadlineExceeded => return status,
                _ => {}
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
        let unix_nanos = answer.map_err(|_| Status::deadline_exceeded("no answer to a ping"))??;
        let spent = began.elapsed();
        self.remote.set_round_trip(spent);
        let theirs = Duration::from_nanos(unix_nanos.try_into().unwrap_or(0));
        let ours = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let difference = ours.abs_diff(theirs);
        if difference > MAX_CLOCK_DIFFERENCE + spent {
            let member = format!("{:x}", self.remote.id);
            warn!(member, ?difference, "the clocks of two members differ");
        }
        debug!(member = self.remote.id, ?spent, "pinged a member");
        Ok(())
    }
}

/// Drives a connection and reports why it ended.
pub(super) async fn drive(connection: &mut LinkDriver) -> Disconnect {
    Disconnect::Failed(match connection.await {
        Ok(()) => "the other side has closed the connection".to_owned(),
        Err(error) => match std::error::Error::source(&error) {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        },
    })
}
