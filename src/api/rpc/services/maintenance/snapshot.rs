//! `Maintenance.Snapshot`: streams the store in etcd's database format (MNT-24).
//!
//! A few snapshots run at a time, and further callers wait. Each captures one revision while writes
//! continue. A snapshot is aborted if the client leaves or is too slow (see [`next_timeout`]), or
//! if the server stops.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Result, Status};
use tracing::{info, warn};

use crate::api::rpc::responses::{Waiters, spawn_thread};
use crate::api::rpc::status;
use crate::formats::snapshot::{self, Piece, SaveError};
use crate::metrics;
use crate::proto::etcdserverpb::SnapshotResponse;
use crate::state::mvcc::Store;

/// How many 32 KiB pieces may be queued for the client, so that producing and sending overlap.
const PIECES_AHEAD: usize = 16;

/// How long a client may go without reading. Meanwhile the store cannot remove old data.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// Each 32 KiB piece that is sent adds this much to the client's remaining time. A client that
/// reads less than 1 MiB/s therefore runs out of time (see [`next_timeout`]).
const TIME_PER_PIECE: Duration = Duration::from_millis(31);

/// The number of concurrent snapshots. Each takes a thread and tens of megabytes.
const MAX_SNAPSHOTS: usize = 3;

#[derive(Clone)]
pub(crate) struct Snapshots {
    store: Store,
    permits: Arc<Semaphore>,
    waiters: Waiters,
    shutdown: CancellationToken,
}

impl Snapshots {
    pub(crate) fn new(store: Store, shutdown: CancellationToken) -> Snapshots {
        Snapshots {
            store,
            permits: Arc::new(Semaphore::new(MAX_SNAPSHOTS)),
            waiters: Waiters::default(),
            shutdown,
        }
    }

    /// Waits until fewer than `MAX_SNAPSHOTS` snapshots run, then starts a snapshot of the current
    /// revision.
    pub(crate) async fn begin(&self) -> Result<mpsc::Receiver<Result<SnapshotResponse>>> {
        let waiting = Arc::clone(&self.permits).acquire_owned();
        let waiter = self.waiters.join();
        let permit = self.shutdown.run_until_cancelled(waiting).await;
        drop(waiter);
        let permit = permit.and_then(Result::ok).ok_or(status::STOPPED)?;
        let (responses, stream) = mpsc::channel(PIECES_AHEAD + 1);
        // Reserve a queue slot for an error. Otherwise a failed stream could end with OK.
        let failure = responses.clone().try_reserve_owned();
        let failure = failure.expect("the queue is empty");
        let (snapshots, runtime) = (self.clone(), Handle::current());
        let work = move || {
            let _permit = permit;
            if let Err(status) = snapshots.send(&responses, &runtime) {
                failure.send(Err(status));
            }
        };
        spawn_thread("stele-snapshot", work)?;
        Ok(stream)
    }

    /// Sends the snapshot's pieces to `queue`. Blocks while the queue is full.
    fn send(&self, queue: &mpsc::Sender<Result<SnapshotResponse>>, runtime: &Handle) -> Result<()> {
        let timer = metrics::DISK_BACKEND_SNAPSHOT_DURATION_SECONDS.start_timer();
        let (mut throttle, mut timeout) = (CpuThrottle::new(), STALL_LIMIT);
        let is_cancelled = || queue.is_closed() || self.shutdown.is_cancelled();
        let go_on = || {
            throttle.rest(&self.store);
            !is_cancelled()
        };
        let send_piece = |piece: Piece| {
            let response = SnapshotResponse {
                header: None,
                remaining_bytes: piece.remaining_bytes,
                blob: piece.bytes,
                version: piece.version,
            };
            let (began, sending) = (Instant::now(), queue.send_timeout(Ok(response), timeout));
            let sent = runtime.block_on(self.shutdown.run_until_cancelled(sending));
            timeout = next_timeout(timeout, began.elapsed(), self.waiters.has_any());
            matches!(sent, Some(Ok(())))
        };
        let changes = self.store.changes().map_err(SaveError::from);
        let sent = changes.and_then(|changes| {
            info!(
                revision = changes.revision(),
                "sending a snapshot to a client"
            );
            snapshot::stream(&changes, go_on, send_piece)
        });
        let seconds = timer.stop_and_record();
        match sent {
            Ok(()) => {
                info!(seconds, "sent a snapshot to a client");
                Ok(())
            }
            Err(SaveError::GivenUp) => {
                info!(seconds, "cancelled a snapshot for a client");
                Err(match is_cancelled() {
                    true => status::STOPPED.into(),
                    false => status::SNAPSHOT_TOO_SLOW.into(),
                })
            }
            Err(error) => {
                warn!(%error, "failed to send a snapshot to a client");
                Err(Status::internal(error.to_string()))
            }
        }
    }
}

/// How long the client may take to read the next piece. This is [`STALL_LIMIT`], unless another
/// caller waits for a permit. Then the time shrinks if the client reads too slowly.
fn next_timeout(left: Duration, waited: Duration, has_waiters: bool) -> Duration {
    match has_waiters {
        false => STALL_LIMIT,
        true => (left.saturating_sub(waited) + TIME_PER_PIECE).min(STALL_LIMIT),
    }
}

/// Pauses the snapshot regularly to leave CPU time for clients. Pauses are based on the wall-clock
/// time spent working, so they get longer on a busy machine.
struct CpuThrottle {
    working_since: Instant,
    /// The total number of the store's reads and writes so far, and the time at which that total
    /// last changed.
    activity: (u64, Instant),
}

impl CpuThrottle {
    /// How long the snapshot works between pauses. This is too short for clients to notice.
    const WORK: Duration = Duration::from_millis(2);

    /// If the store has had no read or write for this long, the snapshot runs at full speed.
    const IDLE: Duration = Duration::from_millis(100);

    fn new() -> CpuThrottle {
        CpuThrottle {
            working_since: Instant::now(),
            activity: (0, Instant::now()),
        }
    }

    fn rest(&mut self, store: &Store) {
        let worked = self.working_since.elapsed();
        if worked >= CpuThrottle::WORK {
            let calls = store.revision() as u64 + metrics::MVCC_RANGE_TOTAL.get();
            if calls != self.activity.0 {
                self.activity = (calls, Instant::now());
            }
            if self.activity.1.elapsed() < CpuThrottle::IDLE {
                thread::sleep(worked / 2);
            }
            self.working_since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::api::rpc::tests::filled_store;

    #[test]
    fn a_slow_client_runs_out_of_time_only_while_another_caller_waits() {
        let lasts = |waited: Duration, has_waiters| {
            let mut left = STALL_LIMIT;
            (0..10_000).all(|_| {
                left = next_timeout(left, waited, has_waiters);
                left >= waited
            })
        };
        assert!(lasts(STALL_LIMIT / 2, false));
        assert!(lasts(TIME_PER_PIECE, true));
        assert!(!lasts(2 * TIME_PER_PIECE, true));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_snapshot_that_is_cut_short_with_a_full_queue_ends_with_an_error() {
        let (_dir, store) = filled_store(10, 100_000);
        let shutdown = CancellationToken::new();
        let snapshots = Snapshots::new(store, shutdown.clone());
        let responses = snapshots.begin().await.unwrap();
        while !responses.is_closed() {
            if responses.capacity() == 0 {
                shutdown.cancel();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut responses: Vec<_> = ReceiverStream::new(responses).collect().await;
        let failure = responses.pop().unwrap().unwrap_err();
        assert_eq!(failure.message(), status::STOPPED.text);
    }
}
