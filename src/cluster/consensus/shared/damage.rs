//! The known damage to this member's store and log, shared between threads.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::consensus::replica::LogLoss;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedDamage {
    /// Describes the damage, if any was found.
    pub(in crate::cluster::consensus) finding: Mutex<Option<String>>,
    /// Whether this member is damaged, and an undamaged one can serve its clients.
    pub(in crate::cluster::consensus) prefers_others: AtomicBool,
    pub(in crate::cluster::consensus) preference_changed: Notify,
    /// Set once a peer's message shows that this member's log was wiped or truncated.
    pub(in crate::cluster::consensus) log_loss: OnceLock<LogLoss>,
}
