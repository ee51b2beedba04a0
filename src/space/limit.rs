//! Admits writes, and proposes the changes of this member's NOSPACE alarm (MNT-12 to MNT-16).
//! `keeper.rs` decides when the alarm is cleared.
//!
//! A member clears only an alarm that it has raised itself. The replicated state does not record
//! who raised an alarm, so the member keeps an empty marker file that survives restarts.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::Mutex;
use tracing::{info, warn};

use crate::consensus::{Consensus, ProposeError};
use crate::machine::Published;
use crate::machine::command::Origin;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};

/// For this long after a member has compacted on its own to free space, a client's request to
/// compact an already compacted revision succeeds. Without this, the compaction step of an
/// operator's usual recovery from NOSPACE would fail.
const RECOVERY_TIME: Duration = Duration::from_secs(10 * 60);

/// A write does not fit into the store.
#[derive(Debug)]
pub struct NoSpace;

/// Enforces the store's size limit. Until a [`SpaceKeeper`](super::SpaceKeeper) has measured the
/// disk, the limit is just the quota.
pub struct StoreLimit {
    /// `None`: no quota.
    pub quota_bytes: Option<u64>,
    pub(super) store: Store,
    pub(super) consensus: Consensus,
    pub(super) published: Arc<Published>,
    /// The store's size at which writes are refused.
    pub(super) ceiling_bytes: AtomicU64,
    /// The cost of the write that raised the alarm. The alarm stays until that write would fit.
    pub(super) refused_bytes: AtomicU64,
    /// The live bytes when the alarm was raised. They are recorded here because a client may delete
    /// keys before the `SpaceKeeper`'s next measurement.
    pub(super) live_bytes_at_alarm: AtomicU64,
    /// When we last saw a sign that this member or a peer might compact history to free space.
    pub(super) compacting_at: Mutex<Option<Instant>>,
    alarm: AlarmMember,
    /// This mutex is held during a proposal to raise or clear the alarm.
    claim: tokio::sync::Mutex<AlarmClaim>,
}

/// Records whether this member's NOSPACE alarm was raised by the member itself, not by a client.
struct AlarmClaim {
    is_own: bool,
    file: PathBuf,
}

impl StoreLimit {
    pub fn new(
        quota_bytes: Option<u64>,
        member_id: u64,
        alarm_file: PathBuf,
        store: Store,
        consensus: Consensus,
        published: Arc<Published>,
    ) -> Arc<StoreLimit> {
        Arc::new(StoreLimit {
            quota_bytes,
            store,
            consensus,
            published,
            ceiling_bytes: quota_bytes.unwrap_or(u64::MAX).into(),
            refused_bytes: AtomicU64::new(0),
            live_bytes_at_alarm: AtomicU64::new(0),
            compacting_at: Mutex::default(),
            alarm: AlarmMember {
                member_id,
                alarm: AlarmType::Nospace.into(),
            },
            claim: tokio::sync::Mutex::new(AlarmClaim {
                is_own: alarm_file.exists(),
                file: alarm_file,
            }),
        })
    }

    /// Admits a write if the store has room for `cost_bytes`. Otherwise raises the alarm and waits
    /// until it is applied, so that the refused client can already see the alarm.
    pub async fn admit(self: &Arc<Self>, cost_bytes: u64) -> Result<(), NoSpace> {
        if cost_bytes == 0 || self.fits(cost_bytes) {
            return Ok(());
        }
        if !self.has_alarm() {
            let limit = self.clone();
            // Spawn a task, so that the alarm is raised even if the client disconnects. Awaiting
            // the task can fail only at shutdown.
            let _ = tokio::spawn(async move { limit.raise(cost_bytes).await }).await;
        }
        Err(NoSpace)
    }

    /// Whether any member may have recently compacted on its own to free space.
    pub fn may_have_compacted(&self) -> bool {
        let seen_at = *self.compacting_at.lock();
        seen_at.is_some_and(|seen_at| seen_at.elapsed() < RECOVERY_TIME)
    }

    /// Records that a client has activated `alarms`, so that they are never cleared automatically.
    pub async fn leave_to_operator(&self, alarms: &[AlarmMember]) {
        if alarms.contains(&self.alarm) {
            self.claim.lock().await.set(false);
        }
    }

    pub(super) fn fits(&self, cost_bytes: u64) -> bool {
        self.store.total_bytes().saturating_add(cost_bytes) < self.ceiling_bytes.load(Relaxed)
    }

    pub(super) fn has_peer_alarm(&self) -> bool {
        let is_peers = |each: &AlarmMember| each.alarm == self.alarm.alarm && *each != self.alarm;
        self.published.alarms().iter().any(is_peers)
    }

    /// Whether this member has raised its alarm, even if the proposal is not applied yet.
    pub(super) async fn has_raised(&self) -> bool {
        self.claim.lock().await.is_own
    }

    fn has_alarm(&self) -> bool {
        self.published.alarms().contains(&self.alarm)
    }

    /// Whether the alarm is active and this member has raised it. If a client has disarmed the
    /// alarm, this call also resets the `AlarmClaim`.
    pub(super) async fn has_own_alarm(&self) -> bool {
        let mut claim = self.claim.lock().await;
        // If this member has restarted or its proposal has timed out, the alarm may be in the raft
        // log but not applied yet. Proposing `Get` waits until all earlier entries have been
        // applied.
        if claim.is_own && !self.has_alarm() && self.propose(AlarmAction::Get).await.is_ok() {
            claim.set(self.has_alarm());
        }
        claim.is_own && self.has_alarm()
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
        self.refused_bytes.store(refused_bytes, Relaxed);
        self.live_bytes_at_alarm
            .store(self.store.key_value_bytes(), Relaxed);
        let store_bytes = self.store.total_bytes();
        let cause = match self.quota_bytes {
            Some(quota) if store_bytes + refused_bytes >= quota => "has reached its quota",
            _ => "has no more room on its disk",
        };
        match self.propose(AlarmAction::Activate).await {
            Ok(()) => warn!(
                store_bytes,
                advice = "delete keys, compact history or add space, and the alarm clears \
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
        match self.propose(AlarmAction::Deactivate).await {
            Ok(()) => {
                claim.set(false);
                let store_bytes = self.store.total_bytes();
                info!(
                    store_bytes,
                    "the store has room again: alarm NOSPACE cleared"
                );
            }
            Err(error) => warn!(%error, "failed to clear the alarm NOSPACE, will retry"),
        }
    }

    async fn propose(&self, action: AlarmAction) -> Result<(), ProposeError> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: self.alarm.member_id,
            alarm: self.alarm.alarm,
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
            true => fs::write(&self.file, []),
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
