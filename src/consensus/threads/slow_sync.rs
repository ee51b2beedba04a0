//! Names a slow disk in the log and the metrics.
//!
//! In etcd a slow disk also delays applying and heartbeats, and operators watch
//! for those symptoms. Here neither waits for a sync, so the sync is reported.

use std::time::Duration;

use crate::consensus::ConsensusSettings;
use crate::metrics;

/// etcd's threshold for "slow fdatasync" (`warnSyncDuration`).
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// How long a synced write of the log may take before it is reported.
#[derive(Clone, Copy)]
pub(super) struct SyncLimits {
    slow_apply: Duration,
    /// After this long etcd's leader warns of late heartbeats and a slow disk.
    two_heartbeats: Duration,
}

impl SyncLimits {
    pub(super) fn new(settings: &ConsensusSettings) -> SyncLimits {
        SyncLimits {
            slow_apply: settings.slow_apply,
            two_heartbeats: 2 * settings.tick(),
        }
    }

    pub(super) fn report(self, took: Duration) {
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
