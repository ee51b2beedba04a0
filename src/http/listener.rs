//! The ports: accepts connections on the sockets of `socket` and serves them.
//!
//! One client port carries gRPC and plain HTTP, with or without TLS: a
//! connection is HTTP/1 or HTTP/2 by its first bytes, and which side answers a
//! request is settled in `dispatch`. The two sides are given as two services;
//! this file knows neither. One connection is the business of `connection`.
//!
//! Stopping is designed: [`serve`] closes the socket, and only then tells clients to
//! go elsewhere (GOAWAY), who would come back otherwise; running calls end, and what
//! is still open after [`DRAIN_LIMIT`] is closed. Services end their endless streams
//! themselves when the server stops; otherwise that limit ends them.

mod socket;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::access::Access;
use super::connection::{BoxError, Connection, Place, Protocol};
use super::dispatch::Dispatch;
use super::{Slots, Url, tls};
pub use socket::{BindError, Listener, SocketOptions};
use socket::{Socket, Stream};

/// How long running calls may take to end once the server stops. Writes end
/// within their own time-out of a few seconds or are lost causes.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// How long a TLS handshake may take. A live client needs milliseconds.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// After how long without traffic the kernel probes whether a client is there.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// How long a client may leave unread what the kernel has for it. Then it is taken for
/// dead, since answers that it has asked for hold memory.
const UNREAD_LIMIT: Duration = Duration::from_secs(60);

/// A listener that cannot take connections logs this at most so often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Calls that a member may have open to another one: raft messages, and client
/// requests that only the leader can answer. Further calls wait at the caller.
const PEER_STREAMS: u32 = 4096;

/// Settings of connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Who connects, for the log: "client" or "peer".
    pub from: &'static str,
    /// HTTP/2 streams a connection may have at a time.
    pub max_concurrent_streams: u32,
    /// After how long without traffic a client is pinged; none: never.
    pub ping_interval: Option<Duration>,
    /// How long a client may take to answer a ping.
    pub ping_timeout: Duration,
    /// A client that pings more often is sent away (LIM-8).
    pub min_ping_interval: Duration,
}

/// The least time that a member gets to answer a ping, as etcd's `--raft-read-timeout`.
/// On a thin link a ping waits for seconds behind the entries already in the socket.
const MIN_PEER_PING_TIMEOUT: Duration = Duration::from_secs(5);

impl Settings {
    /// For the port between members: pings are not limited.
    pub fn for_peers(election_timeout: Duration) -> Settings {
        Settings {
            from: "peer",
            max_concurrent_streams: PEER_STREAMS,
            ping_interval: Some(election_timeout),
            ping_timeout: election_timeout.max(MIN_PEER_PING_TIMEOUT),
            min_ping_interval: Duration::ZERO,
        }
    }
}

/// What answers on a listener.
#[derive(Clone)]
pub enum Services<G> {
    /// Calls to `grpc`, the rest to `http`, which has its own access checked.
    Both {
        grpc: G,
        http: Router,
        /// Of pages.
        access: Arc<Access>,
    },
    /// Calls only.
    Grpc { grpc: G, access: Arc<Access> },
    /// Everything to one side.
    One(G),
}

/// One side: the service of gRPC, or a router.
pub trait Side:
    tower::Service<
        Request<Incoming>,
        Response = Response<Self::Body>,
        Error = Infallible,
        Future: Send + Unpin + 'static,
    > + Clone
    + Send
    + Sync
    + 'static
{
    type Body: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static;
}

impl<S, B> Side for S
where
    S: tower::Service<
            Request<Incoming>,
            Response = Response<B>,
            Error = Infallible,
            Future: Send + Unpin + 'static,
        > + Clone
        + Send
        + Sync
        + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    type Body = B;
}

/// Serves `services` on all of `listeners` until `shutdown`, then drains.
/// `tls` must be there if a listener's URL asks for TLS.
pub async fn serve<G: Side>(
    listeners: Vec<Listener>,
    services: Services<G>,
    tls: Option<tls::Settings>,
    settings: Settings,
    shutdown: CancellationToken,
) {
    let tls = tls.map(Arc::new);
    let mut loops = JoinSet::new();
    for listener in listeners {
        let (secured, plain): (Vec<_>, _) = listener
            .urls()
            .iter()
            .partition(|url| url.scheme().is_tls());
        let security = match (secured.is_empty(), &tls) {
            (true, _) => Security::Plain,
            (false, Some(tls)) if plain.is_empty() => Security::Tls(Arc::clone(tls)),
            (false, Some(tls)) => Security::Either(Arc::clone(tls)),
            (false, None) => unreachable!("{} has its TLS", secured[0]),
        };
        let is_plain = matches!(security, Security::Plain);
        let port = Arc::new(Port {
            url: listener.urls()[0].clone(),
            from: settings.from,
            services: services.clone(),
            security,
            protocol: Protocol::new(&settings, is_plain),
            shutdown: shutdown.clone(),
            closed: CancellationToken::new(),
            open: watch::Sender::new(()),
        });
        loops.spawn(port.accept_all(listener.socket, listener.slots));
    }
    while let Some(result) = loops.join_next().await {
        if let Err(error) = result {
            error!(%error, "a listener stopped");
        }
    }
}

/// What the connections of one listener share.
struct Port<G> {
    url: Url,
    from: &'static str,
    services: Services<G>,
    security: Security,
    protocol: Protocol,
    shutdown: CancellationToken,
    /// Nobody can connect any more, so connections may end. Before that, clients that
    /// are told to go would come back to a socket that is about to close.
    closed: CancellationToken,
    /// Each open connection holds a receiver, until all its answers are written.
    open: watch::Sender<()>,
}

/// What a listener speaks below HTTP.
enum Security {
    Plain,
    Tls(Arc<tls::Settings>),
    /// What the connection's first byte says.
    Either(Arc<tls::Settings>),
}

impl Security {
    /// For sockets on which it does not depend on the connection.
    fn only(&self) -> Option<&Arc<tls::Settings>> {
        match self {
            Security::Plain => None,
            Security::Tls(tls) | Security::Either(tls) => Some(tls),
        }
    }

    /// For one connection. Waits for the first byte if that decides it. A client
    /// that leaves before is treated as plain HTTP, which notices.
    async fn of(&self, stream: &TcpStream) -> Option<&Arc<tls::Settings>> {
        let Security::Either(tls) = self else {
            return self.only();
        };
        let mut byte = [0];
        let is_tls = matches!(stream.peek(&mut byte).await, Ok(1)) && byte[0] == TLS_HANDSHAKE;
        is_tls.then_some(tls)
    }
}

/// What every TLS connection begins with: the type of a handshake record (RFC
/// 8446, section 5.1). No HTTP does.
const TLS_HANDSHAKE: u8 = 0x16;

/// How old a connection gets at least, even if the server stops: its client may have
/// sent a request already, which is on its way or behind a TLS handshake.
const LEAST_AGE: Duration = Duration::from_millis(200);

impl<G: Side> Port<G> {
    /// Accepts until the server stops, then waits for the connections to end.
    async fn accept_all(self: Arc<Self>, socket: Socket, slots: Slots) {
        let mut reported_at: Option<Instant> = None;
        let mut should_report = || {
            let is_due = reported_at.is_none_or(|at| at.elapsed() > REPORT_INTERVAL);
            if is_due {
                reported_at = Some(Instant::now());
            }
            is_due
        };
        loop {
            let accepted = tokio::select! {
                () = self.shutdown.cancelled() => break,
                accepted = socket.accept() => accepted,
            };
            let stream = match accepted {
                Ok(stream) => stream,
                // Out of descriptors, most likely; pausing beats spinning.
                Err(error) => {
                    if should_report() {
                        error!(url = %self.url, %error, "cannot accept a connection");
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            // The slot is taken second: an idle listener must not hold one.
            if let Some(slot) = slots.try_take() {
                self.take(stream, slot);
                continue;
            }
            if should_report() {
                warn!(
                    url = %self.url,
                    limit = slots.total,
                    "too many connections, new ones wait; raise the limit on open files (ulimit -n)"
                );
            }
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                slot = slots.take() => self.take(stream, slot),
            }
        }
        let waiting = socket.close().unwrap_or_else(|error| {
            warn!(url = %self.url, %error, "connections that were just made are lost");
            Vec::new()
        });
        for stream in waiting {
            // Without a slot it could not be served.
            if let Some(slot) = slots.try_take() {
                self.take(stream, slot);
            }
        }
        self.closed.cancel();
        debug!(url = %self.url, "no more connections are accepted");
        self.open.closed().await;
    }

    /// Resolves when a connection that was `accepted` then is to end.
    async fn ended(&self, accepted: Instant) {
        self.closed.cancelled().await;
        tokio::time::sleep_until(accepted + LEAST_AGE).await;
    }

    /// Serves a new connection, in a task of its own.
    fn take(self: &Arc<Self>, stream: Stream, slot: OwnedSemaphorePermit) {
        let port = Arc::clone(self);
        let place = Place::new(slot, self.open.subscribe(), self.closed.clone());
        match stream {
            Stream::Tcp(stream, mut peer) => {
                // A dual-stack socket reports IPv4 clients as `::ffff:a.b.c.d`.
                peer.set_ip(peer.ip().to_canonical());
                tune(&stream);
                tokio::spawn(async move {
                    let accepted = Instant::now();
                    let tls = tokio::select! {
                        biased;
                        tls = port.security.of(&stream) => tls,
                        () = port.ended(accepted) => return,
                    };
                    port.greet(stream, Some(peer), accepted, tls, place).await;
                });
            }
            Stream::Unix(stream) => {
                tokio::spawn(async move {
                    let accepted = Instant::now();
                    let tls = port.security.only();
                    port.greet(stream, None, accepted, tls, place).await;
                });
            }
        }
    }

    /// Takes a connection through its handshake, if there is to be one. Without
    /// an address it came over a socket file.
    async fn greet<S>(
        &self,
        stream: S,
        address: Option<SocketAddr>,
        accepted: Instant,
        tls: Option<&Arc<tls::Settings>>,
        place: Place,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let peer = address.map_or("unix".to_owned(), |address| address.to_string());
        let peer = peer.as_str();
        let mut connection = Connection {
            remote: address,
            ..Connection::default()
        };
        let Some(tls) = tls else {
            return self.serve(stream, peer, connection, accepted, place).await;
        };
        let handshake = Arc::clone(tls).accept(stream, address.map(|address| address.ip()));
        let handshake = tokio::time::timeout(HANDSHAKE_LIMIT, handshake);
        let result = tokio::select! {
            biased;
            result = handshake => result,
            () = self.ended(accepted) => return,
        };
        let error = match result {
            Ok(Ok(stream)) => {
                connection.is_tls = true;
                connection.common_name = tls.common_name(&stream);
                return self.serve(stream, peer, connection, accepted, place).await;
            }
            // Load balancers and kubelet probe a port by connecting and closing.
            Ok(Err(error)) if error.is_disconnect() => {
                debug!(url = %self.url, "remote-addr" = peer, %error, "no TLS handshake");
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no TLS handshake".to_owned(),
        };
        // The words by which etcd's log is searched.
        warn!(url = %self.url, "remote-addr" = peer, error, "rejected connection on {} endpoint", self.from);
    }

    async fn serve<S>(
        &self,
        stream: S,
        peer: &str,
        connection: Connection,
        accepted: Instant,
        place: Place,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        // The socket outlives `dispatch` while it waits for the client to close.
        let _slot = Arc::clone(&place.slot);
        let dispatch = Dispatch {
            services: self.services.clone(),
            connection: Arc::new(connection),
            place,
        };
        let ended = self.ended(accepted);
        self.protocol.serve(stream, peer, dispatch, ended).await;
    }
}

pub(super) fn tune(stream: &TcpStream) {
    let keepalive = socket2::TcpKeepalive::new().with_time(TCP_KEEPALIVE);
    let socket = socket2::SockRef::from(stream);
    // Without these the connection still works.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&keepalive))
        .and_then(|()| socket.set_tcp_user_timeout(Some(UNREAD_LIMIT)));
    if let Err(error) = tuned {
        debug!(%error, "cannot tune a connection");
    }
}
