//! Admits writes, and proposes the changes of this member's NOSPACE alarm (MNT-12 to MNT-16).
//! `rules.rs` decides when the alarm is cleared.
//!
//! A member clears only an alarm that it has raised itself. The replicated state does not record
//! who raised an alarm, so the member keeps an empty marker file that survives restarts.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, io};

use arc_swap::ArcSwap;
use tokio::sync::{Mutex, mpsc, watch};
use tracing::{info, warn};

use super::pacing::{PacedWrite, WritePacer};
use super::rules::Fill;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::limits::tasks;
use crate::proto::etcdserverpb::alarm_request::AlarmAction::{self, Activate, Deactivate, Get};
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use crate::state::machine::Published;
use crate::state::machine::command::Origin;
use crate::state::mvcc::Store;
use crate::state::storage::{DiskBudget, DiskReservation, SpaceReserve};

/// For this long after a member has compacted on its own to free space, a client's request to
/// compact an already compacted revision succeeds. Without this, the compaction step of an
/// operator's usual recovery from NOSPACE would fail.
const RECOVERY_TIME: Duration = Duration::from_secs(10 * 60);

/// The alarm for a cluster in which no majority has room. It names no real member, so any member can
/// clear it: the one that has raised it may have stopped.
const DISKS_ALARM: AlarmMember = AlarmMember {
    member_id: 0xd15c,
    alarm: AlarmType::Nospace as i32,
};

/// An error that is only logged.
pub(super) type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A write does not fit into the store.
#[derive(Debug)]
pub struct NoSpace;

/// Enforces the store's size limit. Until a [`SpaceKeeper`](super::SpaceKeeper) has measured the
/// disk, the limit is just the quota.
pub(crate) struct StoreLimit {
    /// `None`: no quota.
    pub quota_bytes: Option<u64>,
    pub(super) store: Store,
    pub(super) consensus: Consensus,
    pub(super) published: Arc<Published>,
    pub(super) outlook: ArcSwap<SpaceOutlook>,
    /// The exact size at its last measurement, minus the bytes that had been written by then. A
    /// batch is larger than the keys and values in it, so this gives a cheap upper bound.
    exact_offset_bytes: AtomicI64,
    /// Whether this member's reserve cannot be refilled, or any member has a NOSPACE alarm.
    pub(super) is_short: watch::Sender<bool>,
    /// Known only while `is_short`.
    pub(super) majority_room: ArcSwap<MajorityRoom>,
    /// Two pacers, so that one client's large values do not delay the others' small ones.
    pub(super) small_puts: Arc<WritePacer>,
    pub(super) large_puts: Arc<WritePacer>,
    alarm: AlarmMember,
    /// This mutex is held during a proposal to raise or clear the alarm.
    claim: Mutex<AlarmClaim>,
}

/// The room on the other voters' disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MajorityRoom {
    /// The most that a deletion may write without stopping a majority.
    pub(crate) deletion_bytes: u64,
    /// What a majority without this member is known to have.
    pub(crate) others_bytes: u64,
}

impl MajorityRoom {
    /// This member's own disk then decides.
    pub(crate) const UNKNOWN: MajorityRoom = MajorityRoom {
        deletion_bytes: u64::MAX,
        others_bytes: 0,
    };
}

/// What the keeper has last found and decided. Nothing else changes it.
#[derive(Clone, Default)]
pub(super) struct SpaceOutlook {
    pub(super) fill: Fill,
    /// The size of the files at which the disk or its reserve refuses writes.
    pub(super) file_ceiling_bytes: u64,
    /// The disk's free space after the pending writes.
    pub(super) free_bytes: u64,
    pub(super) deletion_room_bytes: u64,
    pub(super) is_disk_full: bool,
    pub(super) paces_puts: bool,
    /// When we last saw a sign that this member or a peer might compact history to free space.
    pub(super) compacting_at: Option<Instant>,
    /// Takes the room of deletions whose calls have ended.
    pub(super) ended: Option<mpsc::Sender<DiskReservation>>,
}

/// Records whether this member's NOSPACE alarm was raised by the member itself, not by a client.
struct AlarmClaim {
    is_own: bool,
    file: PathBuf,
    reserve: Arc<SpaceReserve>,
    /// The cost of the write that raised the alarm. The alarm stays until that write would fit.
    refused_bytes: u64,
}

impl StoreLimit {
    pub(crate) fn new(
        quota_bytes: Option<u64>,
        member_id: u64,
        alarm_file: PathBuf,
        store: Store,
        consensus: Consensus,
        published: Arc<Published>,
    ) -> Arc<StoreLimit> {
        // The first measurement, for `file_bytes`. The keeper makes the later ones.
        store.total_bytes();
        let reserve = store.engine().reserve().clone();
        Arc::new(StoreLimit {
            quota_bytes,
            store,
            consensus,
            published,
            outlook: ArcSwap::from_pointee(SpaceOutlook {
                file_ceiling_bytes: u64::MAX,
                free_bytes: u64::MAX,
                deletion_room_bytes: u64::MAX,
                ..SpaceOutlook::default()
            }),
            exact_offset_bytes: (i64::MAX / 2).into(),
            is_short: watch::Sender::default(),
            majority_room: ArcSwap::from_pointee(MajorityRoom::UNKNOWN),
            small_puts: Arc::default(),
            large_puts: Arc::default(),
            alarm: AlarmMember {
                member_id,
                alarm: AlarmType::Nospace.into(),
            },
            claim: Mutex::new(AlarmClaim {
                is_own: alarm_file.exists(),
                file: alarm_file,
                reserve,
                refused_bytes: 0,
            }),
        })
    }

    /// Admits a write if the store has room for `cost_bytes`. Otherwise raises the alarm and waits
    /// until it is applied, so that the refused client can already see the alarm.
    pub(crate) async fn admit(self: &Arc<Self>, cost_bytes: u64) -> Result<(), NoSpace> {
        if self.has_room(cost_bytes).await {
            return Ok(());
        }
        if !self.has_alarm() {
            let limit = self.clone();
            // Spawn a task, so that the alarm is raised even if the client disconnects. Awaiting
            // the task can fail only at shutdown.
            let _ = tasks::spawn(async move { limit.raise(cost_bytes).await }).await;
        }
        Err(NoSpace)
    }

    /// Whether the store has room for `cost_bytes`. Raises no alarm.
    pub(crate) async fn has_room(&self, cost_bytes: u64) -> bool {
        let quota_bytes = self.quota_bytes.unwrap_or(u64::MAX);
        let file_bytes = self.file_bytes().saturating_add(cost_bytes);
        let is_exactly_below = || {
            let written_bytes = self.store.engine().written_bytes();
            let bound = written_bytes.saturating_add_signed(self.exact_offset_bytes.load(Relaxed));
            bound.saturating_add(cost_bytes) < quota_bytes
        };
        // The keeper logs a failure to measure. Meanwhile the files count.
        let measure = async || self.measure_exactly().await.is_ok() && is_exactly_below();
        let ceiling_bytes = self.outlook.load().file_ceiling_bytes;
        cost_bytes == 0
            || file_bytes < ceiling_bytes
                && (file_bytes < quota_bytes || is_exactly_below() || Box::pin(measure()).await)
    }

    /// The size of the store at its last measurement, plus the writes since then.
    pub(super) fn file_bytes(&self) -> u64 {
        self.store.engine().last_total_bytes()
    }

    /// How full the store was at the last measurement, which is at most a second old.
    pub(crate) fn fill(&self) -> Fill {
        self.outlook.load().fill
    }

    /// The disk's free space after the pending writes. Above `i64::MAX` if it is unknown.
    pub(crate) fn disk_free_bytes(&self) -> u64 {
        self.outlook.load().free_bytes
    }

    /// Whether any member may have recently compacted on its own to free space.
    pub(crate) fn may_have_compacted(&self) -> bool {
        let seen_at = self.outlook.load().compacting_at;
        seen_at.is_some_and(|seen_at| seen_at.elapsed() < RECOVERY_TIME)
    }

    /// Records that a client has activated `alarms`, so that they are never cleared automatically.
    pub(crate) async fn leave_to_operator(&self, alarms: &[AlarmMember]) {
        if alarms.contains(&self.alarm) {
            self.claim.lock().await.set(false);
        }
    }

    /// Returns the exact size of all versions, and the part of it that is history.
    pub(super) async fn measure_exactly(&self) -> Result<(u64, u64), AnyError> {
        let (store, written_bytes) = (self.store.clone(), self.store.engine().written_bytes());
        let usage = tasks::spawn_blocking(move || store.usage(b"")).await??;
        let bytes = usage.bytes + usage.history_bytes;
        let offset_bytes = bytes - written_bytes as i64;
        self.exact_offset_bytes.store(offset_bytes, Relaxed);
        Ok((bytes as u64, usage.history_bytes as u64))
    }

    pub(super) async fn disk_budget(&self) -> DiskBudget {
        let store = self.store.clone();
        let measured = tasks::spawn_blocking(move || store.engine().disk_budget()).await;
        // The task fails only at shutdown.
        measured.unwrap_or_else(|_| self.store.engine().disk_budget())
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.outlook.load().is_disk_full
    }

    pub(crate) fn deletion_room_bytes(&self) -> u64 {
        self.outlook.load().deletion_room_bytes
    }

    pub(crate) fn is_short_of_space(&self) -> bool {
        *self.is_short.borrow()
    }

    pub(crate) async fn until_short_of_space(&self) {
        let mut is_short = self.is_short.subscribe();
        is_short
            .wait_for(|is_short| *is_short)
            .await
            .expect("`self` has the sender");
    }

    pub(crate) fn set_majority_room(&self, room: MajorityRoom) {
        self.majority_room.store(Arc::new(room));
    }

    pub(super) fn others_room_bytes(&self) -> u64 {
        self.majority_room.load().others_bytes
    }

    /// Raises or clears the cluster's alarm, unless it is in that state already.
    pub(crate) async fn set_disks_alarm(&self, is_active: bool) {
        if self.published.alarms().contains(&DISKS_ALARM) == is_active {
            return;
        }
        let action = if is_active { Activate } else { Deactivate };
        match self.propose(action, DISKS_ALARM).await {
            Ok(()) if is_active => warn!(
                advice = "start the missing members, add space, or delete keys and compact; the alarm clears itself",
                "no majority has room on its disks: alarm NOSPACE raised"
            ),
            Ok(()) => info!("a majority has room again: alarm NOSPACE cleared"),
            Err(error) => warn!(%error, "failed to change the alarm NOSPACE, will retry"),
        }
    }

    /// Whether a put must wait for [`StoreLimit::pace`].
    pub(crate) fn paces_puts(&self) -> bool {
        self.outlook.load().paces_puts
    }

    /// `None` if the put has waited for too long.
    pub(crate) async fn pace(&self, cost_bytes: u64) -> Option<PacedWrite> {
        /// Like the timeout of a request.
        const MAX_WAIT: Duration = Duration::from_secs(7);
        const SMALL_PUT_BYTES: u64 = 4 << 10;
        let pacer = if cost_bytes <= SMALL_PUT_BYTES {
            &self.small_puts
        } else {
            &self.large_puts
        };
        tokio::time::timeout(MAX_WAIT, pacer.admit(cost_bytes))
            .await
            .ok()
    }

    /// Whether the state machine would refuse a put with NOSPACE. CORRUPT takes precedence.
    pub(crate) fn refuses_puts(&self) -> bool {
        self.is_nospace() && !self.published.is_corrupt()
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let members = self.published.members();
        let voters = members.iter().filter(|member| !member.is_learner);
        voters.map(|voter| voter.id).eq([self.alarm.member_id])
    }

    pub(super) fn is_nospace(&self) -> bool {
        self.published.has_alarm(AlarmType::Nospace)
    }

    /// A client can raise an alarm for any id, but only a member compacts by itself.
    pub(super) fn has_peer_alarm(&self) -> bool {
        let is_member = |id| self.published.members().iter().any(|it| it.id == id);
        let is_peers = |each: &AlarmMember| {
            each.alarm == self.alarm.alarm && *each != self.alarm && is_member(each.member_id)
        };
        let alarms = self.published.alarms();
        alarms.contains(&DISKS_ALARM) || alarms.iter().any(is_peers)
    }

    fn has_alarm(&self) -> bool {
        self.published.alarms().contains(&self.alarm)
    }

    /// If this member has raised its alarm and the alarm is active, returns the cost of the refused
    /// write. If a client has disarmed the alarm, this call also resets the `AlarmClaim`.
    pub(super) async fn own_alarm(&self) -> Option<u64> {
        let mut claim = self.claim.lock().await;
        // If this member has restarted or its proposal has timed out, the alarm may be in the raft
        // log but not applied yet.
        if claim.is_own && !self.has_alarm() && self.catch_up().await.is_ok() {
            claim.set(self.has_alarm());
        }
        (claim.is_own && self.has_alarm()).then_some(claim.refused_bytes)
    }

    pub(super) async fn raise(&self, refused_bytes: u64) {
        // Limit the wait for the lock. Without a leader, each holder keeps it until its proposal
        // times out, and callers would pile up.
        let locking = tokio::time::timeout(Duration::from_secs(5), self.claim.lock());
        let Ok(mut claim) = locking.await else { return };
        if self.has_alarm() {
            return;
        }
        claim.set(true);
        claim.refused_bytes = refused_bytes;
        let store_bytes = self.file_bytes();
        let cause = match store_bytes + refused_bytes < self.outlook.load().file_ceiling_bytes {
            true => "has reached its quota",
            false => "has no more room on its disk",
        };
        match self.propose(Activate, self.alarm).await {
            Ok(()) => warn!(
                store_bytes,
                advice = "delete keys and compact the history, or add space; the alarm clears \
                          itself; `stele top` shows the largest prefixes",
                "the store {cause}: alarm NOSPACE raised"
            ),
            Err(error) => warn!(%error, "failed to raise the alarm NOSPACE"),
        }
    }

    pub(super) async fn clear(&self) {
        let mut claim = self.claim.lock().await;
        if !claim.is_own {
            return;
        }
        if let Err(error) = self.propose(Deactivate, self.alarm).await {
            return warn!(%error, "failed to clear the alarm NOSPACE, will retry");
        }
        claim.set(false);
        info!("the store has room again: alarm NOSPACE cleared");
    }

    /// This takes a command of its own, because etcd keeps the alarm when it applies a removal.
    pub(super) async fn clear_alarms_of_removed(&self) {
        let mut alarms = self.published.alarms().to_vec();
        alarms.retain(|it| it.alarm == self.alarm.alarm && self.published.is_removed(it.member_id));
        for alarm in alarms {
            if let Err(error) = self.propose(Deactivate, alarm).await {
                warn!(%error, "failed to clear the alarm of a removed member, will retry");
            }
        }
    }

    /// Waits until this member has applied all earlier entries.
    pub(super) async fn catch_up(&self) -> Result<(), ProposeError> {
        self.propose(Get, self.alarm).await
    }

    async fn propose(&self, action: AlarmAction, alarm: AlarmMember) -> Result<(), ProposeError> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.consensus.propose(Origin::Member, request).await?;
        Ok(())
    }
}

impl AlarmClaim {
    /// Creates or removes the marker file, without syncing. If a power failure loses the file, an
    /// operator must disarm the alarm.
    fn set(&mut self, is_own: bool) {
        self.is_own = is_own;
        let recorded = match is_own {
            true => self.reserve.with_room(|| fs::write(&self.file, [])),
            false => fs::remove_file(&self.file),
        };
        if let Err(error) = recorded
            && error.kind() != io::ErrorKind::NotFound
        {
            let file = self.file.display();
            warn!(%file, %error, "cannot record the alarm; check `etcdctl alarm list` after a restart");
        }
    }
}
