//! The calls of [`Consensus`] about damaged files and full disks. The node finds and repairs the
//! damage, and the services report it.

use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::oneshot;

use super::Consensus;
use crate::cluster::consensus::error::ProposeError;
use crate::cluster::consensus::queues::inbox::{DriveEvent, offer};
use crate::cluster::consensus::replica::LogLoss;

impl Consensus {
    /// Describes the damage to this member's store or log, if any was found.
    pub(crate) fn damage(&self) -> Option<String> {
        self.inner.shared.damage.finding.lock().clone()
    }

    pub(crate) fn set_damage(&self, finding: Option<String>) {
        *self.inner.shared.damage.finding.lock() = finding;
    }

    /// Whether this member can serve, but clients that know another member should use that.
    pub(crate) fn prefers_others(&self) -> bool {
        self.inner.shared.damage.prefers_others.load(Relaxed)
    }

    pub(crate) fn prefer_others(&self, prefers_others: bool) {
        let damage = &self.inner.shared.damage;
        if damage.prefers_others.swap(prefers_others, Relaxed) != prefers_others {
            damage.preference_changed.notify_waiters();
        }
    }

    /// Resolves when [`Consensus::prefers_others`] differs from `preferred_others`.
    pub(crate) async fn preference_changed(&self, preferred_others: bool) {
        loop {
            let changed = self.inner.shared.damage.preference_changed.notified();
            if self.prefers_others() != preferred_others {
                return;
            }
            changed.await;
        }
    }

    /// Whether this member must answer nothing from its store, because the data is wrong or belongs
    /// to another history than the cluster's.
    pub fn is_quarantined(&self) -> bool {
        self.inner.shared.damage.is_quarantined.load(Relaxed)
    }

    pub fn set_quarantined(&self, is_quarantined: bool) {
        let damage = &self.inner.shared.damage;
        damage.quarantine.send_if_modified(|current| {
            damage.is_quarantined.store(is_quarantined, Relaxed);
            std::mem::replace(current, is_quarantined) != is_quarantined
        });
    }

    /// Resolves when this member [is quarantined](Consensus::is_quarantined).
    pub(crate) async fn quarantined(&self) {
        let mut quarantine = self.inner.shared.damage.quarantine.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = quarantine.wait_for(|is_quarantined| *is_quarantined).await;
    }

    /// Resolves if a peer was refused for its history or its cluster id since this last resolved.
    pub(crate) async fn refused_other_history(&self) {
        let damage = &self.inner.shared.damage;
        damage.refused_other_history.notified().await;
    }

    /// Resolves if a peer with a history id has sent a message while this member had none.
    pub(crate) async fn met_history_id(&self) {
        self.inner.shared.damage.met_history_id.notified().await;
    }

    pub(crate) fn report_wrong_peer(&self) {
        let damage = &self.inner.shared.damage;
        damage.has_found_wrong_peer.store(true, Relaxed);
    }

    /// Whether a wrong peer [was reported](Consensus::report_wrong_peer) since the last call.
    pub(crate) fn take_wrong_peer_report(&self) -> bool {
        let damage = &self.inner.shared.damage;
        damage.has_found_wrong_peer.swap(false, Relaxed)
    }

    /// Describes a peer's proof that this member has lost its log or a part of it. The caller should
    /// persist the proof, because the next peer may not know of the loss.
    ///
    /// Returns `None` for a member that `has_keys` from a restore and has not run yet. Its peer
    /// belongs to the cluster that the restore replaces, which has the same member ids.
    pub(crate) fn proof_of_loss(&self, has_keys: bool) -> Option<String> {
        match self.inner.shared.damage.log_loss.get()? {
            LogLoss::Wiped(_) if has_keys => None,
            LogLoss::Wiped(id) => Some(format!("member {id:x} has already been bootstrapped")),
            shortened @ LogLoss::Shortened { .. } => Some(shortened.to_string()),
        }
    }

    /// Like [`Consensus::flushed`], but keeps no entries in case a peer falls behind later.
    pub(crate) fn trim_for_space(&self, applied: u64) {
        // If the inbox is full, the caller's next round asks again.
        let _ = offer(&self.inner.drive, DriveEvent::TrimForSpace { applied });
    }

    /// Lets the log be trimmed. The store must be durable up to the index `applied`.
    pub(crate) fn flushed(&self, applied: u64) -> Result<(), ProposeError> {
        let (pending, _) = oneshot::channel();
        self.send(DriveEvent::Flushed { applied, pending })
    }
}
