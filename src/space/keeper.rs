//! The loop that measures the store and the disk, sets the store's size limit, starts cleanups, and
//! raises and clears the NOSPACE alarm. A *cleanup* compacts history and rewrites the store's
//! files. Every member runs the loop, because replication fills a follower's disk even if no client
//! talks to that follower.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, spawn_blocking};
use tracing::{info, warn};

use super::cleanup::{Cleanup, CleanupError, Discard};
use super::disk::{DiskReserve, DiskSpace, Disks};
use super::forecast::Forecast;
use super::history::{CompactWhenFull, Fill, HistoryPolicy};
use super::limit::StoreLimit;
use super::{CLEANUP_PERCENT, CLEAR_PERCENT, WORTHWHILE_PERCENT, percent};
use crate::metrics;
use crate::storage::Engine;

/// The loop uses the short interval when the store is within [`NEAR_BYTES`] of its limit. Even the
/// fastest clients write only a few tens of MB in one short interval.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
const LONG_INTERVAL: Duration = Duration::from_secs(1);
const NEAR_BYTES: u64 = 1 << 30;

/// Just after a file is deleted, its bytes may count neither as the member's files nor as free
/// space, so the computed disk limit briefly drops. To hide such drops, we use the highest disk
/// limit among this many recent measurements.
const DISK_SAMPLES: usize = 5;

/// The pause after a failed cleanup.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

pub struct SpaceKeeper {
    limit: Arc<StoreLimit>,
    engine: Arc<Engine>,
    disks: Disks,
    mode: CompactWhenFull,
    policy: HistoryPolicy,
    forecast: Forecast,
    disk_samples: VecDeque<DiskSpace>,
    /// Last logged measurement error; repeats are not logged.
    last_error: String,
    /// At most one cleanup runs at a time.
    cleanups: JoinSet<Result<i64, CleanupError>>,
    last_cleanup: LastCleanup,
    /// True if the store was too large for the automatic reserve at startup, as can happen after an
    /// upgrade. Until the store shrinks, it may also use the space that is normally reserved for a
    /// second copy of the store.
    is_oversized: bool,
    /// How far the store may exceed its limit while a cleanup makes room.
    overdraft_bytes: u64,
}

struct LastCleanup {
    failed_at: Option<Instant>,
    /// The compacted revision as of the last successful cleanup.
    revision: i64,
    /// The store's smallest size since the last successful cleanup.
    used_bytes: u64,
    /// The size of the events at the compacted revision itself, or 0 if they are small. They can be
    /// large, because a deletion's events contain the deleted values (except values that are stored
    /// separately). These bytes do not count as used, because they cannot be freed during an alarm.
    /// Only a compaction to a later revision frees them, and the alarm blocks the writes that would
    /// create a later revision.
    event_bytes: u64,
}

impl SpaceKeeper {
    pub fn new(
        limit: Arc<StoreLimit>,
        engine: Arc<Engine>,
        disks: Disks,
        mode: CompactWhenFull,
    ) -> SpaceKeeper {
        SpaceKeeper {
            limit,
            engine,
            disks,
            mode,
            policy: HistoryPolicy::new(mode, Instant::now()),
            forecast: Forecast::default(),
            disk_samples: VecDeque::new(),
            last_error: String::new(),
            cleanups: JoinSet::new(),
            last_cleanup: LastCleanup {
                failed_at: None,
                revision: 0,
                used_bytes: 0,
                event_bytes: 0,
            },
            is_oversized: false,
            overdraft_bytes: 0,
        }
    }

    /// Runs until consensus stops.
    pub async fn run(mut self) {
        loop {
            let disk = self.measure_disk().await;
            let fill = self.measure_store(&disk).await;
            self.make_room(&fill);
            self.enforce(&fill, &disk).await;

            let room_bytes = fill.limit_bytes.saturating_sub(fill.used_bytes);
            self.forecast
                .record(room_bytes, disk.free_bytes, Instant::now());
            let interval = match room_bytes {
                ..NEAR_BYTES => SHORT_INTERVAL,
                _ => LONG_INTERVAL,
            };
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                Some(ended) = self.cleanups.join_next() => {
                    self.record_cleanup(ended.expect("a cleanup does not panic"), &fill);
                }
                () = self.limit.consensus.stopped() => return,
            }
        }
    }

    /// If the disk cannot be measured, it is treated as unlimited.
    async fn measure_disk(&mut self) -> DiskSpace {
        let disks = self.disks.clone();
        let measured = self.measure(move || disks.measure()).await;
        let mut disk = measured.unwrap_or(DiskSpace::UNLIMITED);
        if self.disk_samples.is_empty() && disk.limit_bytes < self.quota_bytes() {
            let (limit_bytes, free_bytes) = (disk.limit_bytes, disk.free_bytes);
            info!(
                limit_bytes,
                free_bytes, "the disk limits the store to less than its quota"
            );
            self.is_oversized = self.disks.reserve == DiskReserve::Automatic
                && self.engine.total_bytes() > limit_bytes
                && !self.limit.has_raised().await;
            if self.is_oversized {
                warn!("the disk has no room for a second copy of the store; enlarge it");
            }
        }
        self.is_oversized &=
            self.engine.total_bytes() >= percent(disk.limit_bytes, CLEANUP_PERCENT);
        if self.is_oversized {
            disk.limit_bytes = disk.limit_bytes.saturating_mul(2);
        }
        self.disk_samples.push_front(disk);
        self.disk_samples.truncate(DISK_SAMPLES);
        for earlier in &self.disk_samples {
            disk.limit_bytes = disk.limit_bytes.max(earlier.limit_bytes);
            disk.is_low |= earlier.is_low;
        }
        metrics::STELE_SPACE_DISK_FREE_BYTES.set(disk.free_bytes as f64);
        disk
    }

    async fn measure_store(&mut self, disk: &DiskSpace) -> Fill {
        let has_own_alarm = self.limit.has_own_alarm().await;
        let store = self.limit.store.clone();
        let (quota_bytes, limit_bytes) = (
            self.limit.quota_bytes,
            self.quota_bytes().min(disk.limit_bytes),
        );
        let used_bytes = store
            .total_bytes()
            .saturating_sub(self.last_cleanup.event_bytes);
        let (mut live_bytes, mut history_bytes) = (store.key_value_bytes(), 0);
        // Measuring the history requires reads, so skip it while the store is far from its limit.
        if (has_own_alarm || used_bytes > limit_bytes / 4)
            && let Some(usage) = self.measure(move || store.usage(b"")).await
        {
            (live_bytes, history_bytes) = (usage.bytes as u64, usage.history_bytes as u64);
        }
        Fill {
            limit_bytes,
            used_bytes,
            live_bytes,
            live_bytes_at_alarm: self.limit.live_bytes_at_alarm.swap(0, Relaxed),
            history_bytes,
            has_own_alarm,
            has_prefix_quotas: !self.limit.store.quotas().is_empty(),
            is_quota_above_disk: quota_bytes.is_some_and(|quota| quota > disk.size_bytes),
        }
    }

    fn make_room(&mut self, fill: &Fill) {
        let permission = self.policy.permission(fill, Instant::now());
        let permission = permission.filter(|_| fill.would_compaction_help());
        if fill.is_nearly_full() && (permission.is_some() || self.limit.has_peer_alarm()) {
            *self.limit.compacting_at.lock() = Some(Instant::now());
        }
        if !self.cleanups.is_empty() {
            return;
        }
        self.last_cleanup.used_bytes = self.last_cleanup.used_bytes.min(fill.used_bytes);
        // Let the store exceed its limit by half of the space that would be free if the store had
        // no history. The store and its rewritten copy then still fit into twice the limit.
        self.overdraft_bytes = match permission {
            Some(_) if !self.is_oversized => fill.room_without_history() / 2,
            _ => 0,
        };
        if let Some(discard) = self.next_cleanup(fill, permission) {
            let cleanup = Cleanup {
                limit: self.limit.clone(),
                engine: self.engine.clone(),
                disks: self.disks.clone(),
            };
            self.cleanups.spawn(cleanup.run(discard));
        }
    }

    fn next_cleanup(&self, fill: &Fill, permission: Option<&'static str>) -> Option<Discard> {
        let (store, last) = (&self.limit.store, &self.last_cleanup);
        let compacted = store.compacted_revision();
        let is_paused = last.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        if store.compaction_finished_revision() < compacted || is_paused {
            return None;
        }
        let has_garbage = compacted > last.revision;
        if last.event_bytes > 0 && store.revision() > last.revision {
            return Some(if has_garbage {
                Discard::Nothing
            } else {
                Discard::UpTo(compacted + 1)
            });
        }
        if !fill.is_nearly_full() {
            return None;
        }
        match permission {
            // First free the space of rows that are already compacted. During an alarm, skip this
            // step and discard more history at once.
            Some(_) if has_garbage && !fill.has_own_alarm => Some(Discard::Nothing),
            Some(reason)
                if compacted < store.revision() && !self.has_room(fill, CLEANUP_PERCENT) =>
            {
                Some(Discard::OlderHalf { reason })
            }
            _ if fill.has_own_alarm || !self.has_room(fill, CLEAR_PERCENT) => {
                has_garbage.then_some(Discard::Nothing)
            }
            // Rewrite the files only if the store has grown since the last cleanup. Otherwise a
            // client that compacts often would cause a rewrite each time.
            _ => {
                let growth_bytes = fill.used_bytes - last.used_bytes;
                let has_grown = growth_bytes > percent(fill.limit_bytes, WORTHWHILE_PERCENT);
                (has_garbage && has_grown).then_some(Discard::Nothing)
            }
        }
    }

    fn record_cleanup(&mut self, outcome: Result<i64, CleanupError>, fill: &Fill) {
        let last = &mut self.last_cleanup;
        last.failed_at = outcome.is_err().then(Instant::now);
        let revision = match outcome {
            Ok(revision) => revision,
            Err(error) => return warn!(%error, "failed to make room in the store, will retry"),
        };
        last.revision = revision;
        last.used_bytes = self.engine.total_bytes();

        let [with_events, without] =
            [revision, revision + 1].map(|from| self.engine.live_bytes(from));
        let event_bytes = with_events.saturating_sub(without);
        let is_exempt = self.mode != CompactWhenFull::Never
            && event_bytes > percent(fill.limit_bytes, WORTHWHILE_PERCENT)
            && (fill.has_own_alarm || self.limit.has_peer_alarm());
        last.event_bytes = if is_exempt { event_bytes } else { 0 };
    }

    async fn enforce(&self, fill: &Fill, disk: &DiskSpace) {
        let extra_bytes = self
            .overdraft_bytes
            .saturating_add(self.last_cleanup.event_bytes);
        let ceiling_bytes = match disk.is_low {
            true => 0,
            false => fill.limit_bytes.saturating_add(extra_bytes),
        };
        self.limit.ceiling_bytes.store(ceiling_bytes, Relaxed);
        metrics::STELE_SPACE_LIMIT_BYTES.set(fill.limit_bytes as f64);

        // This loop raises the alarm when the disk is full, but not when the quota is exceeded. As
        // in etcd, an exceeded quota causes the alarm only when a client tries to write (MNT-13).
        if disk.is_low || (fill.used_bytes >= disk.limit_bytes && !self.limit.fits(0)) {
            self.limit.raise(0).await;
        } else if fill.has_own_alarm && self.has_room(fill, CLEAR_PERCENT) {
            self.limit.clear().await;
        }
    }

    /// Whether usage is below the given percentage of the limit. If a write has raised the alarm,
    /// there must also be room for that write.
    fn has_room(&self, fill: &Fill, below_percent: u64) -> bool {
        fill.used_bytes < percent(fill.limit_bytes, below_percent)
            && fill.used_bytes + self.limit.refused_bytes.load(Relaxed) < fill.limit_bytes
    }

    fn quota_bytes(&self) -> u64 {
        self.limit.quota_bytes.unwrap_or(u64::MAX)
    }

    /// Runs a measurement on the blocking pool, and logs its failure.
    async fn measure<T: Send + 'static, E: ToString>(
        &mut self,
        measure: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Option<T> {
        let measuring = spawn_blocking(|| measure().map_err(|error| error.to_string()));
        let error = match measuring.await {
            Ok(Ok(measured)) => return Some(measured),
            Ok(Err(error)) => error,
            Err(error) => error.to_string(),
        };
        if error != self.last_error {
            warn!(error, "cannot measure the store or its disk");
            self.last_error = error;
        }
        None
    }
}
