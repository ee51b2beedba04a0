//! The loop that measures the store and the disk, and carries out the decision of `rules`. Every
//! member runs it, because replication fills a follower even if no client talks to that follower.

use std::fmt::Display;
use std::mem::replace;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::{info, warn};

use super::cleanup;
use super::deletions::MAX_ENDED;
use super::disk::{DiskReserve, DiskSpace, Disks};
use super::forecast::Forecast;
use super::limit::{AnyError, SpaceOutlook, StoreLimit};
use super::rules::{
    CompactWhenFull, Fill, Measured, SpaceDecision, WORTHWHILE_PERCENT, decide, percent,
};
use crate::metrics;
use crate::state::storage::{DiskUse, SpaceReserve};
use crate::state::watch::Hub;

/// The loop uses the short interval within [`NEAR_BYTES`] of the limit or of a full disk. Even the
/// fastest clients write only a few tens of MB in one short interval.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const LONG_INTERVAL: Duration = Duration::from_secs(1);
const NEAR_BYTES: u64 = 1 << 30;

/// Each trim needs a flush, which makes new files.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);

pub struct SpaceKeeper {
    limit: Arc<StoreLimit>,
    disks: Disks,
    log_reserve: Option<Arc<SpaceReserve>>,
    /// `None` without a node.
    hub: Option<Arc<Hub>>,
    last: Measured,
    outlook: SpaceOutlook,
    /// The room of the store's disk at the last measurement.
    room_bytes: u64,
    has_warned: bool,
    /// `None` inside a node, which hands over to a voter with room instead.
    has_stepped_aside: Option<bool>,
    trimmed_at: Instant,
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

impl SpaceKeeper {
    pub(crate) fn of(
        limit: Arc<StoreLimit>,
        disks: Disks,
        log_reserve: Option<Arc<SpaceReserve>>,
        mode: CompactWhenFull,
    ) -> SpaceKeeper {
        let mut outlook = SpaceOutlook::clone(&limit.outlook.load());
        let quota_bytes = limit.quota_bytes.filter(|_| mode != CompactWhenFull::Never);
        outlook.costly_bytes = quota_bytes.map(|bytes| percent(bytes, WORTHWHILE_PERCENT));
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
            has_stepped_aside: None,
            trimmed_at: Instant::now(),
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

    /// For a keeper that runs without a node: it hands over the leadership of a full member itself.
    pub(crate) fn stepping_aside(mut self) -> SpaceKeeper {
        self.has_stepped_aside = Some(false);
        self
    }

    /// Runs until consensus stops.
    pub async fn run(mut self) {
        let (limit, (ended, deletions)) = (self.limit.clone(), mpsc::channel(MAX_ENDED));
        self.outlook.ended = Some(ended);
        limit.outlook.store(Arc::new(self.outlook.clone()));
        tokio::select! {
            () = self.keep(&limit) => {}
            () = limit.settle_deletions(deletions) => {}
        }
    }

    async fn keep(&mut self, limit: &StoreLimit) {
        let mut given_up = limit.given_up.subscribe();
        loop {
            let compacted_revision = limit.store.compacted_revision();
            let measured = self.measure().await;
            let decision = decide(&measured);
            if let Some(hub) = &self.hub {
                hub.limit_compacted_history(decision.watcher_bytes, compacted_revision);
            }
            self.act(&measured, decision).await;
            self.last = measured;

            let (left_bytes, free_bytes) = (decision.fill.left_bytes(), measured.free_bytes);
            self.forecast.record(left_bytes, free_bytes, Instant::now());
            metrics::STELE_SPACE_USED_BYTES.set(decision.fill.used_bytes as f64);
            metrics::STELE_SPACE_LIMIT_BYTES.set(decision.fill.limit_bytes as f64);
            metrics::STELE_SPACE_DISK_FREE_BYTES.set(free_bytes as f64);
            let is_near = left_bytes.min(free_bytes) < NEAR_BYTES || self.outlook.paces_puts;
            tokio::select! {
                () = tokio::time::sleep(if is_near { SHORT_INTERVAL } else { LONG_INTERVAL }) => {}
                _ = given_up.changed() => {}
                Some(ended) = self.discarding.join_next() => {
                    let revision = ended.expect("a compaction does not panic");
                    self.discarded_revision = revision.unwrap_or(self.discarded_revision);
                }
                Some(ended) = self.rewriting.join_next() => {
                    if let Some(revision) = ended.expect("a rewrite does not panic") {
                        self.rewritten = (revision, limit.store.total_bytes(), measured.exact_bytes);
                    }
                }
                () = limit.consensus.stopped() => return,
            }
        }
    }

    /// A disk that cannot be measured is treated as unlimited.
    ///
    /// Returns the store's disk, its [`Measured::spare_bytes`], and whether any disk is full.
    async fn refill(&mut self) -> (DiskSpace, u64, bool) {
        let disks = self.disks.clone();
        let store = self.limit.store.clone();
        let log_reserve = self.log_reserve.clone();
        let leased_keys = self.limit.published.leased_keys();
        let refill = move || {
            let refilled = disks.refill(store.engine(), log_reserve);
            let fitted = store.engine().fit_merges();
            (refilled, fitted, store.deletion_bytes_of_any(leased_keys))
        };
        let (refilled, fitted, expiry_bytes) = spawn_blocking(refill)
            .await
            .expect("measuring does not panic");
        self.logged(fitted);
        let disks = self
            .logged(refilled)
            .unwrap_or_else(|| vec![DiskSpace::unlimited()]);

        // A disk that was full needs more room, so that the answer does not flap. A rewrite may
        // borrow half of the reserve.
        let was_full = self.last.is_disk_full || self.limit.is_nospace();
        let percent = match (was_full, self.rewriting.is_empty()) {
            (true, _) => 125,
            (false, true) => 100,
            (false, false) => 50,
        };
        let is_checked = self.disks.reserve != DiskReserve::Off;
        // The end of a lease cannot be refused, so its deletions count as pending writes.
        let full_store = disks
            .first()
            .filter(|disk| is_checked && disk.is_full(percent, expiry_bytes));
        let full_log = disks
            .get(1)
            .filter(|disk| is_checked && disk.is_full(percent, 0));
        if full_log.is_some() {
            self.trim_log().await;
        }
        let full = full_store.or(full_log);
        self.report(&disks, full, expiry_bytes);
        self.pace_puts(&disks);
        let spare_bytes = disks[0].spare_bytes(percent.max(100), expiry_bytes);
        (disks[0].clone(), spare_bytes.unwrap_or(0), full.is_some())
    }

    fn report(&self, disks: &[DiskSpace], full: Option<&DiskSpace>, expiry_bytes: u64) {
        let ballast_bytes: u64 = disks.iter().map(|disk| disk.ballast_bytes).sum();
        metrics::STELE_SPACE_RESERVE_BYTES.set(ballast_bytes as i64);
        metrics::STELE_SPACE_DISK_FULL.set(full.is_some().into());
        match (self.last.is_disk_full, full) {
            (false, Some(disk)) => warn!(
                dir = %disk.dir.display(),
                free_bytes = disk.free_bytes.saturating_sub(disk.ballast_bytes),
                reserve_bytes = disk.ballast_bytes,
                needed_for_leases_bytes = expiry_bytes,
                advice = "make room, and check the inodes and any quota; this member stops if it uses up its reserve",
                "the disk is nearly full"
            ),
            (true, None) => info!("the disk has room again"),
            _ => {}
        }
    }

    /// With the option, the operator has chosen another margin. During an alarm, puts take no space.
    fn pace_puts(&mut self, disks: &[DiskSpace]) {
        let mut free_bytes = u64::MAX;
        if self.disks.reserve == DiskReserve::Automatic && !self.limit.is_nospace() {
            free_bytes = disks
                .iter()
                .map(|disk| disk.budget.lasting_bytes())
                .fold(free_bytes, u64::min);
        }
        self.outlook.paces_puts = free_bytes < NEAR_BYTES;
        self.limit.small_puts.renew(free_bytes);
        self.limit.large_puts.renew(free_bytes);
    }

    /// Frees the log's own disk. The next regular trim needs writes, which an alarm may refuse.
    async fn trim_log(&mut self) {
        if self.trimmed_at.elapsed() < TRIM_INTERVAL {
            return;
        }
        self.trimmed_at = Instant::now();
        let limit = self.limit.clone();
        let trim = move || -> Result<(), AnyError> {
            let applied = limit.consensus.status().applied_index;
            if limit.store.engine().has_spare_room_to_flush() {
                limit.store.engine().flush()?;
                limit.consensus.flushed(applied)?;
            }
            Ok(())
        };
        let trimmed = spawn_blocking(trim).await.expect("a flush does not panic");
        self.logged(trimmed);
    }

    async fn measure(&mut self) -> Measured {
        let (disk, spare_bytes, is_disk_full) = self.refill().await;
        self.log_paused_merges(disk.free_bytes);
        self.outlook.free_bytes = disk.budget.lasting_bytes();
        self.outlook.deletion_room_bytes = disk.budget.room_for(DiskUse::Deletion);
        self.outlook.is_disk_full = is_disk_full;

        let limit = self.limit.clone();
        let (store, alarm) = (&limit.store, limit.own_alarm().await);
        let exact = limit.measure_exactly().await;
        let (exact_bytes, history_bytes) = self.logged(exact).unwrap_or((u64::MAX, 0));
        let (file_bytes, compacted) = (store.total_bytes(), store.compacted_revision());
        let given_up = store.revision().min(*limit.given_up.borrow());
        let (reclaimed, files_then, exact_then) = self.rewritten;
        let is_removed = store.compaction_finished_revision() >= compacted;
        let change = file_bytes.abs_diff(files_then);
        let change = change.max(exact_bytes.abs_diff(exact_then));
        Measured {
            file_bytes,
            exact_bytes,
            history_bytes,
            has_grown: exact_bytes > self.last.exact_bytes,
            reserve: self.measure_reserve(&disk, compacted),
            free_bytes: disk.free_bytes,
            spare_bytes,
            is_disk_full,
            is_sole_voter: limit.is_sole_voter(),
            alarm,
            given_up_revision: Some(given_up).filter(|revision| *revision > compacted.max(0)),
            unreclaimed_bytes: (reclaimed < compacted && is_removed).then_some(change),
            has_discarded: reclaimed < self.discarded_revision.max(given_up.min(compacted)),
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

    fn measure_reserve(&mut self, disk: &DiskSpace, compacted_revision: i64) -> Option<Fill> {
        // Just after a file is deleted, its bytes may count neither as a file nor as free space.
        let room_bytes = replace(&mut self.room_bytes, disk.room_bytes).max(disk.room_bytes);
        let is_small = |quota_bytes| room_bytes / 2 < quota_bytes;
        if self.limit.quota_bytes.is_some_and(is_small) && !replace(&mut self.has_warned, true) {
            let advice = "enlarge the disk, or lower --quota-backend-bytes";
            warn!(room_bytes, advice, "the disk cannot hold twice the quota");
        }
        let DiskReserve::Bytes(reserve_bytes) = self.disks.reserve else {
            return None;
        };
        Some(Fill {
            // The events of the compacted revision must not count. Only a later revision frees
            // them, and the alarm would prevent that revision.
            used_bytes: self.limit.store.engine().live_bytes(compacted_revision + 1),
            limit_bytes: room_bytes.saturating_sub(reserve_bytes),
        })
    }

    async fn act(&mut self, measured: &Measured, decision: SpaceDecision) {
        let limit = self.limit.clone();
        self.outlook.fill = decision.fill;
        self.outlook.file_ceiling_bytes = decision.file_ceiling_bytes;
        self.outlook.alarm_number += u64::from(!limit.is_nospace());
        if decision.discard.is_some() || limit.has_peer_alarm() {
            self.outlook.compacting_at = Some(Instant::now());
        }
        limit.outlook.store(Arc::new(self.outlook.clone()));
        if let Some(discard) = decision.discard.filter(|_| self.discarding.is_empty()) {
            let discarding = cleanup::discard(limit.clone(), discard);
            self.discarding.spawn(discarding);
        }
        if decision.rewrites && self.rewriting.is_empty() {
            self.rewriting.spawn(cleanup::rewrite(limit.clone()));
        }
        limit
            .is_short
            .send_replace(measured.is_disk_full || limit.is_nospace());
        if let Some(has_stepped_aside) = &mut self.has_stepped_aside {
            // Only once, or members with equal disks would pass the leadership around forever.
            let is_due = measured.is_disk_full && !measured.is_sole_voter;
            *has_stepped_aside &= is_due;
            if is_due && !*has_stepped_aside && limit.consensus.status().is_leader {
                *has_stepped_aside = true;
                limit.consensus.step_aside();
            }
        }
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
