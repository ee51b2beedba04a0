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

use crate::cluster::consensus::queues::channel::{Receiver, Sender};
use crate::cluster::consensus::queues::inbox::{DriveEvent, Persisted};
use crate::cluster::consensus::replica::LogWrite;
use crate::cluster::consensus::settings::ConsensusSettings;
use crate::cluster::consensus::shared::SharedState;
use crate::formats::wal::Wal;
use crate::metrics;
use crate::state::log_id::LogId;

/// etcd's threshold for "slow fdatasync" (`warnSyncDuration`).
const SLOW_SYNC: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(in crate::cluster::consensus) struct LogWriter {
    pub(in crate::cluster::consensus) log: Arc<Wal>,
    shared: Arc<SharedState>,
    slow_apply: Duration,
    /// Two heartbeat intervals: the delay at which etcd's leader warns of late heartbeats and a
    /// slow disk.
    two_heartbeats: Duration,
}

impl LogWriter {
    pub(super) fn new(
        settings: &ConsensusSettings,
        log: Arc<Wal>,
        shared: Arc<SharedState>,
    ) -> LogWriter {
        LogWriter {
            log,
            shared,
            slow_apply: settings.slow_apply,
            two_heartbeats: 2 * settings.tick(),
        }
    }

    /// Runs until the drive loop ends or a write fails.
    pub(super) fn run(self, queue: &Receiver<LogWrite>, drive: &Sender<DriveEvent>) {
        while let Ok(first) = queue.recv()
            && let Some(persisted) = self.write(queue.try_iter().fold(first, LogWrite::merge))
        {
            // Sending fails only if the drive loop has ended.
            let _ = drive.send(DriveEvent::Persisted(persisted));
        }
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
        let snapshot = snapshot.map(LogId::from);
        let began = Instant::now();
        fail_point!("raft_before_save", |_| std::process::abort());
        if snapshot.is_some() || !entries.is_empty() || hard_state.is_some() {
            if let Err(error) = self.log.persist(snapshot, &entries, hard_state) {
                self.shared.lifecycle.fail(error);
                return None;
            }
            self.report_if_slow(began.elapsed());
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
