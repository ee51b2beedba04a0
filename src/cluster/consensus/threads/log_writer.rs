//! The thread that writes the raft log.
//!
//! It merges everything queued into one write with one sync (group commit), and tells the drive
//! loop, which runs raft, when that write is durable. Writes that arrive meanwhile form the next
//! group. In a one-member cluster, the drive loop calls [`LogWriter::write`] itself.
//!
//! Failpoints: `raft_before_save`, `raft_after_save` (see [`super`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use fail::fail_point;
use flume::{Receiver, Sender};
use parking_lot::Mutex;

use crate::cluster::consensus::queues::inbox::{DriveEvent, Persisted};
use crate::cluster::consensus::replica::LogWrite;
use crate::cluster::consensus::settings::ConsensusSettings;
use crate::cluster::consensus::shared::SharedState;
use crate::formats::wal::Wal;
use crate::metrics;
use crate::state::storage::FlushGate;

/// etcd's threshold for "slow fdatasync" (`warnSyncDuration`).
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// After this long without a sync, the earlier ones say nothing about the disk.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(in crate::cluster::consensus) struct LogWriter {
    pub(in crate::cluster::consensus) log: Arc<Wal>,
    /// The store's gate. If entries are not applied early, no flush waits at it.
    pub(super) flush_gate: Arc<FlushGate>,
    shared: Arc<SharedState>,
    sync_times: Arc<Mutex<SyncTimes>>,
    slow_apply: Duration,
    /// Two heartbeat intervals: the delay at which etcd's leader warns of late heartbeats and a
    /// slow disk.
    two_heartbeats: Duration,
}

#[derive(Default)]
struct SyncTimes {
    running_since: Option<Instant>,
    ended_at: Option<Instant>,
    recent: [Duration; 3],
}

impl SyncTimes {
    fn finish(&mut self, took: Duration) {
        self.running_since = None;
        self.ended_at = Some(Instant::now());
        self.recent.rotate_right(1);
        self.recent[0] = took;
    }
}

/// Fails the flushes that still wait for the log when its thread ends, even by a panic.
struct EndOfLog<'a>(&'a FlushGate);

impl Drop for EndOfLog<'_> {
    fn drop(&mut self) {
        self.0.end_log();
    }
}

impl LogWriter {
    pub(super) fn new(
        settings: &ConsensusSettings,
        log: Arc<Wal>,
        flush_gate: Arc<FlushGate>,
        shared: Arc<SharedState>,
    ) -> LogWriter {
        LogWriter {
            log,
            flush_gate,
            shared,
            sync_times: Arc::default(),
            slow_apply: settings.slow_apply,
            two_heartbeats: 2 * settings.tick(),
        }
    }

    /// Runs until the drive loop ends or a write fails.
    pub(super) fn run(self, queue: &Receiver<LogWrite>, drive: &Sender<DriveEvent>) {
        let _end = EndOfLog(&self.flush_gate);
        while let Ok(first) = queue.recv()
            && let Some(persisted) = self.write(queue.try_iter().fold(first, LogWrite::merge))
        {
            self.release_flushes();
            // Sending fails only if the drive loop has ended.
            let _ = drive.send(DriveEvent::Persisted(persisted));
        }
    }

    /// Call this when a queued write has become durable.
    pub(in crate::cluster::consensus) fn release_flushes(&self) {
        self.flush_gate.set_durable(self.log.last_index());
    }

    /// Shows a slow disk, which clients may not notice. A histogram would miss a sync that never
    /// ends. One slow sync that has ended does not count.
    pub(super) fn publish_metrics(&self) {
        let times = self.sync_times.lock();
        let running = times.running_since.map(|began| began.elapsed());
        let is_fresh = times
            .ended_at
            .is_some_and(|at| at.elapsed() < MAX_SAMPLE_AGE);
        let usual = times.recent.into_iter().min().filter(|_| is_fresh);
        let shown = running.max(usual).unwrap_or_default();
        metrics::STELE_DISK_SYNC_SECONDS.set(shown.as_secs_f64());
        metrics::STELE_APPLIED_UNSYNCED_ENTRIES.set(self.flush_gate.missing_entries() as i64);
    }

    /// Makes a write durable. After a failure it stops the member and returns `None`.
    pub(in crate::cluster::consensus) fn write(&self, write: LogWrite) -> Option<Persisted> {
        let LogWrite {
            number,
            snapshot,
            entries,
            hard_state,
            messages,
        } = write;
        let began = Instant::now();
        fail_point!("raft_before_save", |_| std::process::abort());
        if snapshot.is_some() || !entries.is_empty() || hard_state.is_some() {
            self.sync_times.lock().running_since = Some(began);
            if let Err(error) = self.log.persist(snapshot, &entries, hard_state) {
                self.shared.lifecycle.fail(error);
                return None;
            }
            let took = began.elapsed();
            self.sync_times.lock().finish(took);
            self.report_if_slow(took);
        }
        fail_point!("raft_after_save", |_| std::process::abort());
        Some(Persisted {
            number,
            took: began.elapsed(),
            messages,
        })
    }

    /// Reports a slow sync. In etcd, operators notice a slow disk through slow applies and late
    /// heartbeats. In stele neither applies nor heartbeats wait for a sync, so the sync itself must
    /// raise the warning.
    fn report_if_slow(&self, took: Duration) {
        if took > self.slow_apply {
            metrics::SERVER_SLOW_APPLY_TOTAL.inc();
        }
        let expected = self.two_heartbeats.max(self.slow_apply);
        if took > SLOW_SYNC {
            tracing::warn!(?took, "expected-duration" = ?SLOW_SYNC, "slow fdatasync");
        } else if took > expected {
            tracing::warn!(?took, "expected-duration" = ?expected, "slow disk: writes wait for the raft log");
        }
    }
}
