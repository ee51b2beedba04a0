//! The loop that measures the store and the disk, and carries out the decisions of `gauge` and
//! `rules`. Every member runs it, because replication fills a follower even if it has no clients.

use std::fmt::Display;
use std::mem::replace;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::cleanup;
use super::deletions::MAX_ENDED;
use super::disk::{DiskReserve, DiskSpace, Disks};
use super::forecast::Forecast;
use super::gauge::{DiskGauge, DiskLevel, LogAction, Unflushed};
use super::limit::{SpaceOutlook, StoreLimit};
use super::rules::{CompactWhenFull, Fill, Measured, SpaceDecision, decide};
use crate::limits::shared_timer::next_round;
use crate::limits::{LogLimit, tasks};
use crate::metrics;
use crate::state::storage::{DiskUse, RewriteError, SpaceReserve};
use crate::state::watch::Hub;

/// The loop uses the short interval within [`NEAR_BYTES`] of a full disk, or half as near to the limit.
/// Even the fastest clients write only a few tens of MB in one short interval.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const LONG_INTERVAL: Duration = Duration::from_secs(1);
const NEAR_BYTES: u64 = 1 << 30;

pub(crate) struct SpaceKeeper {
    pub(super) limit: Arc<StoreLimit>,
    disks: Disks,
    log_reserve: Option<Arc<SpaceReserve>>,
    /// `None` without a node.
    hub: Option<Arc<Hub>>,
    last: Measured,
    outlook: SpaceOutlook,
    /// The last result of [`Disks::room_bytes`].
    room_bytes: u64,
    has_warned: bool,
    gauge: DiskGauge,
    /// Each flush changes the level of a disk that is about to be short.
    level_log: LogLimit<60>,
    /// The applied index at the last flush that the gauge has asked for.
    flushed_index: u64,
    are_merges_paused: bool,
    forecast: Forecast,
    /// Last logged error; repeats are not logged.
    last_error: String,
    /// At most one of each runs. Each returns the compacted revision that it has dealt with.
    discarding: JoinSet<Option<i64>>,
    rewriting: JoinSet<Option<i64>>,
    discarded_revision: i64,
    /// The compacted revision, the size of the files and the exact size after the last rewrite.
    rewritten: (i64, u64, u64),
}

/// What one round has read from the disks.
struct DiskReadings {
    /// The store's disk comes first.
    disks: Vec<DiskSpace>,
    /// The most that the end of all leases would write.
    expiry_bytes: u64,
    unflushed: Unflushed,
    fitted_merges: Result<(), RewriteError>,
}

impl SpaceKeeper {
    pub(crate) fn new(
        limit: Arc<StoreLimit>,
        disks: Disks,
        log_reserve: Option<Arc<SpaceReserve>>,
        mode: CompactWhenFull,
    ) -> SpaceKeeper {
        let outlook = SpaceOutlook::clone(&limit.outlook.load());
        SpaceKeeper {
            outlook,
            last: Measured {
                mode,
                quota_bytes: limit.quota_bytes.unwrap_or(u64::MAX),
                // The first measurement is no growth.
                exact_bytes: u64::MAX,
                ..Measured::default()
            },
            limit,
            disks,
            log_reserve,
            hub: None,
            room_bytes: 0,
            has_warned: false,
            gauge: DiskGauge::default(),
            level_log: LogLimit::new(),
            flushed_index: 0,
            are_merges_paused: false,
            forecast: Forecast::default(),
            last_error: String::new(),
            discarding: JoinSet::new(),
            rewriting: JoinSet::new(),
            discarded_revision: 0,
            rewritten: (0, 0, 0),
        }
    }

    /// Makes the keeper limit the compacted history that `hub` keeps for its watchers.
    pub(crate) fn limiting(mut self, hub: Arc<Hub>) -> SpaceKeeper {
        self.hub = Some(hub);
        self
    }

    /// Runs until consensus stops.
    pub(crate) async fn run(mut self) {
        let (limit, (ended, deletions)) = (self.limit.clone(), mpsc::channel(MAX_ENDED));
        self.outlook.ended = Some(ended);
        limit.outlook.store(Arc::new(self.outlook.clone()));
        tokio::select! {
            () = self.keep(&limit) => {}
            () = limit.settle_deletions(deletions) => {}
        }
    }

    async fn keep(&mut self, limit: &StoreLimit) {
        loop {
            let compacted_revision = limit.store.compacted_revision();
            let (disk, log_action) = self.read_disks().await;
            let measured = self.measure(&disk).await;
            let decision = decide(&measured);
            if let Some(hub) = &self.hub {
                hub.limit_compacted_history(decision.watcher_bytes, compacted_revision);
            }
            self.act(&measured, decision).await;
            self.free_log(log_action).await;
            self.last = measured;

            let (left_bytes, free_bytes) = (decision.fill.left_bytes(), measured.free_bytes);
            self.forecast.record(left_bytes, free_bytes, Instant::now());
            metrics::STELE_SPACE_USED_BYTES.set(decision.fill.used_bytes as f64);
            metrics::STELE_SPACE_LIMIT_BYTES.set(decision.fill.limit_bytes as f64);
            metrics::STELE_SPACE_DISK_FREE_BYTES.set(free_bytes as f64);
            let is_near =
                left_bytes < NEAR_BYTES / 2 || free_bytes < NEAR_BYTES || self.outlook.paces_puts;
            let pause = if is_near {
                tokio::time::sleep(SHORT_INTERVAL)
            } else {
                next_round(LONG_INTERVAL)
            };
            tokio::select! {
                () = pause => {}
                Some(ended) = self.discarding.join_next() => {
                    let revision = ended.expect("a compaction does not panic");
                    self.discarded_revision = revision.unwrap_or(self.discarded_revision);
                }
                Some(ended) = self.rewriting.join_next() => {
                    if let Some(revision) = ended.expect("a rewrite does not panic") {
                        self.rewritten = (revision, limit.file_bytes(), measured.exact_bytes);
                    }
                }
                () = limit.consensus.stopped() => return,
            }
        }
    }

    /// Refills the reserves, and asks the gauge. Returns the store's disk.
    async fn read_disks(&mut self) -> (DiskSpace, LogAction) {
        let disks = self.disks.clone();
        let limit = self.limit.clone();
        let log_reserve = self.log_reserve.clone();
        let read = move || {
            let engine = limit.store.engine();
            let expiry_bytes = limit
                .store
                .deletion_bytes_of_any(limit.published.leased_keys());
            DiskReadings {
                disks: disks.refill(engine, log_reserve, expiry_bytes),
                expiry_bytes,
                unflushed: Unflushed {
                    bytes: engine.unflushed_bytes(),
                    fits: engine.has_room_to_flush(),
                },
                fitted_merges: engine.fit_merges(),
            }
        };
        let mut read = tasks::spawn_blocking(read)
            .await
            .expect("measuring does not panic");
        let failed_refill = read.disks.iter_mut().find_map(|disk| disk.error.take());
        self.logged(failed_refill.map_or(read.fitted_merges, |error| Err(error.into())));

        let earlier_level = self.gauge.level();
        let readings: Vec<_> = read.disks.iter().map(|disk| disk.reading).collect();
        let log_action = self.gauge.decide(&readings, read.unflushed);
        self.report(&read.disks, earlier_level, read.expiry_bytes);
        self.pace_puts(&read.disks);
        (read.disks.swap_remove(0), log_action)
    }

    fn report(&self, disks: &[DiskSpace], earlier_level: DiskLevel, expiry_bytes: u64) {
        let level = self.gauge.level();
        let ballast_bytes: u64 = disks.iter().map(|disk| disk.ballast_bytes).sum();
        metrics::STELE_SPACE_RESERVE_BYTES.set(ballast_bytes as i64);
        metrics::STELE_SPACE_DISK_FULL.set((level != DiskLevel::Roomy).into());

        let text = match level {
            DiskLevel::Roomy => "the disk has room again",
            DiskLevel::Short => "the disk is nearly full",
            DiskLevel::Full => "the disk is nearly full, and half of the reserve is spent",
        };
        if level == earlier_level || !self.level_log.is_due_for(text) {
            return;
        }
        match disks
            .iter()
            .find(|disk| disk.reading.level() != DiskLevel::Roomy)
        {
            Some(disk) => warn!(
                dir = %disk.dir.display(),
                free_bytes = disk.free_bytes.saturating_sub(disk.ballast_bytes),
                reserve_bytes = disk.ballast_bytes,
                needed_for_leases_bytes = expiry_bytes,
                advice = "make room, and check the inodes and any quota; this member stops if it uses up its reserve",
                "{text}"
            ),
            None => info!("{text}"),
        }
    }

    /// With the option, the operator has chosen another margin. During an alarm, puts take no space.
    fn pace_puts(&mut self, disks: &[DiskSpace]) {
        let mut free_bytes = u64::MAX;
        if self.disks.reserve == DiskReserve::Automatic && !self.limit.is_nospace() {
            let own_bytes = disks.iter().map(|disk| disk.budget.lasting_bytes());
            // Pacing does not save a member whose peers take puts without it.
            free_bytes = own_bytes
                .fold(free_bytes, u64::min)
                .max(self.limit.others_room_bytes());
        }
        self.outlook.paces_puts = free_bytes < NEAR_BYTES;
        self.limit.small_puts.renew(free_bytes);
        self.limit.large_puts.renew(free_bytes);
    }

    async fn free_log(&mut self, action: LogAction) {
        if action == LogAction::FlushAndTrim {
            let applied = self.limit.consensus.status().applied_index;
            let store = self.limit.store.clone();
            let flushed = tasks::spawn_blocking(move || store.engine().flush()).await;
            if self
                .logged(flushed.expect("a flush does not panic"))
                .is_some()
            {
                self.flushed_index = applied;
            }
        }
        if action != LogAction::Keep {
            self.limit.consensus.trim_for_space(self.flushed_index);
        }
    }

    async fn measure(&mut self, disk: &DiskSpace) -> Measured {
        let is_disk_full = self.gauge.level() == DiskLevel::Full;
        self.warn_of_small_disk(disk);
        self.log_paused_merges(disk.free_bytes);
        self.outlook.free_bytes = disk.budget.lasting_bytes();
        self.outlook.deletion_room_bytes = disk.budget.room_for(DiskUse::Deletion);
        self.outlook.is_disk_full = is_disk_full;

        let limit = self.limit.clone();
        let (store, alarm) = (&limit.store, limit.own_alarm().await);
        let exact = limit.measure_exactly().await;
        let (exact_bytes, history_bytes) = self.logged(exact).unwrap_or((u64::MAX, 0));
        let file_bytes = limit.file_bytes();
        let compacted = store.compacted_revision();
        let (reclaimed, files_then, exact_then) = self.rewritten;
        let is_removed = store.compaction_finished_revision() >= compacted;
        let change = file_bytes.abs_diff(files_then);
        let change = change.max(exact_bytes.abs_diff(exact_then));
        Measured {
            file_bytes,
            exact_bytes,
            history_bytes,
            has_grown: exact_bytes > self.last.exact_bytes,
            reserve: self.measure_reserve(compacted).await,
            free_bytes: disk.free_bytes,
            spare_bytes: disk
                .reading
                .left_bytes
                .saturating_sub(disk.reading.whole_bytes),
            is_disk_full,
            is_sole_voter: limit.is_sole_voter(),
            alarm,
            unreclaimed_bytes: (reclaimed < compacted && is_removed).then_some(change),
            has_discarded: reclaimed < self.discarded_revision,
            ..self.last
        }
    }

    fn log_paused_merges(&mut self, free_bytes: u64) {
        let columns = self.limit.store.engine().generation().paused_columns();
        let are_paused = !columns.is_empty();
        match (replace(&mut self.are_merges_paused, are_paused), are_paused) {
            (false, true) => info!(
                ?columns,
                free_bytes,
                advice = "reads may be slower; make room on the disk, or delete keys and compact",
                "paused RocksDB's compactions, because they could fill the disk"
            ),
            (true, false) => info!(free_bytes, "resumed RocksDB's compactions"),
            _ => {}
        }
    }

    fn warn_of_small_disk(&mut self, disk: &DiskSpace) {
        let room_bytes = disk.free_bytes.saturating_add(self.limit.file_bytes());
        let is_small = |quota_bytes| room_bytes / 2 < quota_bytes;
        if self.limit.quota_bytes.is_some_and(is_small) && !replace(&mut self.has_warned, true) {
            let advice = "enlarge the disk, or lower --quota-backend-bytes";
            warn!(room_bytes, advice, "the disk cannot hold twice the quota");
        }
    }

    async fn measure_reserve(&mut self, compacted_revision: i64) -> Option<Fill> {
        let DiskReserve::Bytes(reserve_bytes) = self.disks.reserve else {
            return None;
        };
        let disks = self.disks.clone();
        let store = self.limit.store.clone();
        let measure = move || {
            // The events of the compacted revision must not count. Only a later revision frees
            // them, and the alarm would prevent that revision.
            let used_bytes = store.engine().live_bytes(compacted_revision + 1);
            disks.room_bytes().map(|room| (used_bytes, room))
        };
        let measured = tasks::spawn_blocking(measure).await;
        let (used_bytes, room_bytes) = self.logged(measured.expect("measuring does not panic"))?;

        // Just after a file is deleted, its bytes may count neither as a file nor as free space.
        let room_bytes = replace(&mut self.room_bytes, room_bytes).max(room_bytes);
        Some(Fill {
            used_bytes,
            limit_bytes: room_bytes.saturating_sub(reserve_bytes),
        })
    }

    async fn act(&mut self, measured: &Measured, decision: SpaceDecision) {
        let limit = self.limit.clone();
        self.outlook.fill = decision.fill;
        self.outlook.file_ceiling_bytes = decision.file_ceiling_bytes;
        // The peers probably have the same option as this member.
        let may_peer_discard = measured.mode == CompactWhenFull::Always && limit.has_peer_alarm();
        if decision.discards || may_peer_discard {
            self.outlook.compacting_at = Some(Instant::now());
        }
        limit.outlook.store(Arc::new(self.outlook.clone()));
        if decision.discards && self.discarding.is_empty() {
            self.discarding.spawn(cleanup::discard(limit.clone()));
        }
        if decision.rewrites && self.rewriting.is_empty() {
            self.rewriting.spawn(cleanup::rewrite(limit.clone()));
        }
        limit
            .is_short
            .send_replace(self.gauge.level() != DiskLevel::Roomy || limit.is_nospace());
        match (decision.has_alarm, measured.alarm) {
            (true, None) => limit.raise(0).await,
            (false, Some(_)) => limit.clear().await,
            _ => {}
        }
        limit.clear_alarms_of_removed().await;
    }

    fn logged<T>(&mut self, measured: Result<T, impl Display>) -> Option<T> {
        let Err(error) = &measured else {
            return measured.ok();
        };
        let error = error.to_string();
        if error != self.last_error {
            warn!(
                error,
                "failed to measure the store's disk usage, or to adapt the store to the free space"
            );
            self.last_error = error;
        }
        None
    }
}
