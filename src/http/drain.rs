//! Tells the connections of a listener to stop, and waits for them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// How long running calls may take once the server stops. Services end their endless streams
/// themselves, and writes time out within a few seconds.
pub(super) const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// A connection is served at least this long, because its first request may be on the way.
const MIN_AGE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct OpenConnections {
    stop: CancellationToken,
    /// Each guard holds a receiver.
    guards: watch::Sender<()>,
}

impl OpenConnections {
    pub(super) fn add(&self, slot: OwnedSemaphorePermit) -> ConnectionGuard {
        ConnectionGuard {
            slot: Arc::new(slot),
            _open: self.guards.subscribe(),
            // Polling a token takes its lock, so connections do not share one.
            stop: self.stop.child_token(),
            accepted_at: Instant::now(),
            bytes_read: Arc::default(),
        }
    }

    pub(super) async fn drain(self) {
        self.stop.cancel();
        self.guards.closed().await;
    }
}

/// Counts a connection as open. A WebSocket holds a clone, since it outlives its request.
#[derive(Clone)]
pub(super) struct ConnectionGuard {
    slot: Arc<OwnedSemaphorePermit>,
    _open: watch::Receiver<()>,
    stop: CancellationToken,
    accepted_at: Instant,
    /// `http1` counts the bytes that it reads, and a WebSocket subtracts its complete messages.
    pub(super) bytes_read: Arc<AtomicUsize>,
}

impl ConnectionGuard {
    /// Resolves when the connection should finish its calls and close.
    pub(super) async fn stopping(&self) {
        self.stop.cancelled().await;
        sleep_until(self.accepted_at + MIN_AGE).await;
    }

    /// Lets the listener stop, while the socket still counts against the connection limit.
    pub(super) fn into_slot(self) -> Arc<OwnedSemaphorePermit> {
        self.slot
    }
}
