//! What is known to be wrong with this member's files.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::cluster::consensus::replica::LogLoss;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedDamage {
    pub(in crate::cluster::consensus) finding: Mutex<Option<String>>,
    /// Whether this member is damaged, and a sound one can serve its clients.
    pub(in crate::cluster::consensus) prefers_others: AtomicBool,
    pub(in crate::cluster::consensus) log_loss: OnceLock<LogLoss>,
}
