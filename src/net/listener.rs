//! Accepts connections and starts a task for each.
//!
//! To stop, a listener first closes its socket and then tells its connections to end. In the
//! other order, clients that receive GOAWAY would reconnect to the closing socket.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::connection::{PEER, Port};
use super::drain::{DRAIN_LIMIT, OpenConnections};
pub(crate) use super::services::PortServices;
pub(crate) use super::socket::{BindError, Listener, SocketOptions};
use super::{GrpcServer, Url, tls};
use crate::limits::tasks;
use crate::net::h2;

/// A listener that fails to accept connections logs an error at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The limit on concurrent calls from one peer. The peer queues any further calls. A call carries
/// either raft messages or a client request that is forwarded to the leader.
const PEER_STREAMS: u32 = 4096;

/// The minimum ping timeout for peers, equal to etcd's default `--raft-read-timeout`. On a slow
/// link, a ping can wait for seconds behind entries that are already queued in the socket.
const MIN_PEER_PING_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortSettings {
    /// The kind of port: "client" or "peer".
    pub from: &'static str,
    pub max_concurrent_streams: u32,
    /// Idle time before a client is pinged. `None` disables pings.
    pub ping_interval: Option<Duration>,
    /// How long a client may take to answer a ping.
    pub ping_timeout: Duration,
    /// The shortest allowed interval between a client's pings (LIM-8).
    pub min_ping_interval: Duration,
}

impl PortSettings {
    /// The settings of the peer port, where pings are not limited.
    pub fn for_peers(election_timeout: Duration) -> PortSettings {
        PortSettings {
            from: PEER,
            max_concurrent_streams: PEER_STREAMS,
            ping_interval: Some(election_timeout),
            ping_timeout: election_timeout.max(MIN_PEER_PING_TIMEOUT),
            min_ping_interval: Duration::ZERO,
        }
    }

    fn limits(&self) -> h2::Limits {
        h2::Limits {
            max_concurrent_streams: self.max_concurrent_streams,
            stream_window_bytes: match self.from {
                PEER => h2::PEER_WINDOW_BYTES,
                _ => h2::Limits::default().stream_window_bytes,
            },
            ping_interval: self.ping_interval,
            ping_timeout: self.ping_timeout,
            min_ping_interval: self.min_ping_interval,
            max_records: u64::MAX,
            drain_limit: DRAIN_LIMIT,
        }
    }
}

/// Serves `services` on all `listeners` until `shutdown`, then waits for running calls.
///
/// # Panics
/// If a listener's URL asks for TLS and `tls` is `None`.
pub(crate) async fn serve<G: GrpcServer>(
    listeners: Vec<Listener>,
    services: PortServices<G>,
    tls: Option<tls::ServerTls>,
    settings: PortSettings,
    shutdown: CancellationToken,
) {
    let tls = tls.map(Arc::new);
    let is_tls = |url: &Url| url.scheme().is_tls();
    let mut loops = JoinSet::new();
    for listener in listeners {
        let needs_tls = listener.urls().iter().any(is_tls);
        let port = Port {
            url: listener.urls()[0].clone(),
            kind: settings.from,
            tls: needs_tls.then(|| tls.clone().expect("a TLS port has TLS settings")),
            allows_plaintext: !listener.urls().iter().all(is_tls),
            limits: settings.limits(),
            services: services.clone(),
        };
        loops.spawn(accept_all(listener, Arc::new(port), shutdown.clone()));
    }
    while let Some(result) = loops.join_next().await {
        if let Err(error) = result {
            error!(%error, "a listener stopped");
        }
    }
}

async fn accept_all<G: GrpcServer>(
    listener: Listener,
    port: Arc<Port<G>>,
    shutdown: CancellationToken,
) {
    let Listener { socket, slots, .. } = listener;
    let connections = OpenConnections::default();
    let spawn = |stream, slot| {
        tasks::spawn(Arc::clone(&port).serve(stream, connections.add(slot)));
    };
    let mut next_report = Instant::now();
    let mut should_report = || {
        let is_due = Instant::now() >= next_report;
        if is_due {
            next_report = Instant::now() + REPORT_INTERVAL;
        }
        is_due
    };
    let accepting = async {
        loop {
            match socket.accept().await {
                Ok(stream) => {
                    // Slots limit the number of open connections. Take one only after accepting, so
                    // that an idle listener does not hold one.
                    if let Some(slot) = slots.try_take() {
                        spawn(stream, slot);
                        continue;
                    }
                    if should_report() {
                        let advice = "raise the limit on open files (ulimit -n)";
                        let (url, limit) = (&port.url, slots.total);
                        warn!(%url, limit, "too many connections, new ones wait; {advice}");
                    }
                    spawn(stream, slots.take().await);
                }
                // The process is probably out of descriptors, so retrying at once would spin.
                Err(error) => {
                    if should_report() {
                        error!(url = %port.url, %error, "cannot accept a connection");
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    };
    shutdown.run_until_cancelled(accepting).await;
    match socket.close() {
        Ok(backlog) => {
            let free_slots = std::iter::from_fn(|| slots.try_take());
            std::iter::zip(backlog, free_slots).for_each(|(stream, slot)| spawn(stream, slot));
        }
        Err(error) => {
            warn!(url = %port.url, %error, "failed to accept the pending connections at shutdown");
        }
    }
    debug!(url = %port.url, "stopped accepting connections");
    connections.drain().await;
}
