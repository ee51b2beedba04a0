//! Tells the connections of a listener to stop, and waits for them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// How long running calls get to finish at shutdown. This is enough because the services end
/// long-lived streams themselves, and writes time out within a few seconds.
pub(crate) const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// At shutdown, a connection stays open until it is at least this old, because its first request
/// may still be in flight.
const MIN_AGE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct OpenConnections {
    stop: CancellationToken,
    /// Each guard holds a receiver, so the channel closes when the last connection ends.
    guards: watch::Sender<()>,
}

impl OpenConnections {
    pub(super) fn add(&self, slot: OwnedSemaphorePermit) -> ConnectionGuard {
        ConnectionGuard {
            slot: Arc::new(slot),
            _open: self.guards.subscribe(),
            // Polling a token takes its lock, so each connection gets its own child token.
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

/// Marks a connection as open. A WebSocket outlives its HTTP request, so it holds a clone.
#[derive(Clone)]
pub(crate) struct ConnectionGuard {
    slot: Arc<OwnedSemaphorePermit>,
    _open: watch::Receiver<()>,
    stop: CancellationToken,
    accepted_at: Instant,
    /// Counts the bytes read from the socket. A WebSocket uses it to detect an incomplete message.
    pub(crate) bytes_read: Arc<AtomicUsize>,
}

impl ConnectionGuard {
    /// Resolves when the connection should finish its calls and close.
    pub(crate) async fn stopping(&self) {
        self.stop.cancelled().await;
        sleep_until(self.accepted_at + MIN_AGE).await;
    }

    /// Drops the guard but keeps its slot, so that shutdown does not wait for this connection.
    pub(super) fn into_slot(self) -> Arc<OwnedSemaphorePermit> {
        self.slot
    }
}
