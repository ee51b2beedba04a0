//! The known damage to this member's store and log, shared between threads.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::cluster::consensus::replica::LogLoss;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedDamage {
    /// Describes the damage, if any was found.
    pub(in crate::cluster::consensus) finding: Mutex<Option<String>>,
    /// Whether this member is damaged, and an undamaged one can serve its clients.
    pub(in crate::cluster::consensus) prefers_others: AtomicBool,
    pub(in crate::cluster::consensus) preference_changed: Notify,
    /// Whether this member must answer nothing from its store.
    pub(in crate::cluster::consensus) quarantine: watch::Sender<bool>,
    /// A copy of `quarantine` that is cheap enough to read on every request.
    pub(in crate::cluster::consensus) is_quarantined: AtomicBool,
    /// Notified when a message is dropped because its sender has another history, and when a peer
    /// has another cluster id.
    pub(in crate::cluster::consensus) refused_other_history: Notify,
    /// Notified when a message has a history id, and this member has none.
    pub(in crate::cluster::consensus) met_history_id: Notify,
    /// Whether a comparison has named a member, and the archive has not reacted yet.
    pub(in crate::cluster::consensus) has_found_wrong_peer: AtomicBool,
    /// Set once a peer's message shows that this member's log was wiped or truncated.
    pub(in crate::cluster::consensus) log_loss: OnceLock<LogLoss>,
}
