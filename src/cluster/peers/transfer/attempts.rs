//! Runs each attempt to send a snapshot, and reports its outcome to raft, the log and the metrics.
//!
//! Nothing is retried here. Raft asks for another attempt as soon as it learns of a failure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::error::SendError;
use super::{Sent, TransferKey};
use crate::cluster::consensus::PeerInbox;
use crate::limits::tasks;
use crate::metrics;

/// A failure is reported after this delay, which spaces raft's attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Invariant: raft learns the outcome of the latest attempt for each receiver, and of no other. It
/// could not tell which attempt a report is about.
pub(super) struct Attempts {
    member_id: u64,
    inbox: PeerInbox,
    runtime: Handle,
    closing: CancellationToken,
    numbers: Mutex<Numbers>,
}

#[derive(Default)]
struct Numbers {
    last: u64,
    /// The latest attempt for each receiver, until its outcome is reported.
    by_receiver: HashMap<u64, u64>,
}

impl Attempts {
    pub(super) fn new(member_id: u64, inbox: PeerInbox, runtime: Handle) -> Arc<Attempts> {
        Arc::new(Attempts {
            member_id,
            inbox,
            runtime,
            closing: CancellationToken::new(),
            numbers: Mutex::default(),
        })
    }

    /// Runs `send` in the background, as the latest attempt for the member `to`.
    pub(super) fn start<F>(self: &Arc<Self>, to: u64, send: impl FnOnce(TransferKey) -> F)
    where
        F: Future<Output = Result<Sent, SendError>> + Send + 'static,
    {
        let number = self.numbers.lock().begin(to);
        let from = self.member_id;
        let sending = send(TransferKey { from, number });
        let attempts = self.clone();
        tasks::spawn_on(&self.runtime, async move {
            let is_ok = recorded(to, attempts.supervise(sending)).await;
            attempts.report(to, number, is_ok).await;
        });
    }

    /// Runs a transfer that the member `to` has asked for. Raft does not know of it.
    pub(super) fn start_unreported(
        self: &Arc<Self>,
        to: u64,
        sending: impl Future<Output = Result<Sent, SendError>> + Send + 'static,
    ) {
        let attempts = self.clone();
        self.runtime
            .spawn(async move { recorded(to, attempts.supervise(sending)).await });
    }

    /// Whether raft waits for no outcome.
    pub(super) fn is_idle(&self) -> bool {
        self.numbers.lock().by_receiver.is_empty()
    }

    /// Aborts all attempts, including later ones.
    pub(super) fn close(&self) {
        self.closing.cancel();
    }

    /// Runs `sending` in a task of its own, so that there is an outcome even after a panic.
    async fn supervise(
        &self,
        sending: impl Future<Output = Result<Sent, SendError>> + Send + 'static,
    ) -> Result<Sent, SendError> {
        let closing = self.closing.clone();
        let task = tasks::spawn(async move {
            tokio::select! {
                sent = sending => sent,
                () = closing.cancelled() => Err(SendError::Closing),
            }
        });
        task.await?
    }

    async fn report(&self, to: u64, number: u64, is_ok: bool) {
        if !is_ok {
            let pause = sleep(RETRY_INTERVAL);
            self.closing.run_until_cancelled(pause).await;
        }
        let mut numbers = self.numbers.lock();
        if numbers.by_receiver.get(&to) == Some(&number) {
            numbers.by_receiver.remove(&to);
            self.inbox.snapshot_sent(to, is_ok);
        }
    }
}

impl Numbers {
    /// Numbers a new attempt.
    fn begin(&mut self, to: u64) -> u64 {
        self.last += 1;
        self.by_receiver.insert(to, self.last);
        self.last
    }
}

/// Runs a transfer, and records its outcome in the log and the metrics. Returns true on success.
async fn recorded(to: u64, sending: impl Future<Output = Result<Sent, SendError>>) -> bool {
    let label = [format!("{to:x}")];
    let in_flight = metrics::NETWORK_SNAPSHOT_SEND_INFLIGHTS_TOTAL.with_label_values(&label);
    in_flight.inc();
    let began = Instant::now();
    let sent = sending.await;
    in_flight.dec();
    let receiver = &label[0];
    match &sent {
        Ok(Sent { index, bytes }) => {
            let spent = began.elapsed();
            metrics::NETWORK_SNAPSHOT_SEND_SUCCESS
                .with_label_values(&label)
                .inc();
            metrics::NETWORK_SNAPSHOT_SEND_TOTAL_DURATION_SECONDS
                .with_label_values(&label)
                .observe(spent.as_secs_f64());
            tracing::info!(receiver, index, bytes, ?spent, "sent a snapshot");
        }
        Err(error) => {
            metrics::NETWORK_SNAPSHOT_SEND_FAILURES
                .with_label_values(&label)
                .inc();
            tracing::warn!(receiver, %error, "failed to send a snapshot");
        }
    }
    sent.is_ok()
}
