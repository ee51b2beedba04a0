//! What the project's own tests need beyond the public API. Nothing here is promised.
//!
//! The module exists only with the feature `internals`. It has functions that forward to
//! `pub(crate)` items, and re-exports of `pub` items from private modules.

use std::sync::Arc;
use std::time::Instant;

use crate::cluster::consensus::{
    self, Consensus, ConsensusSettings, ConsensusStartError, ProposalBatch,
};
use crate::formats::wal::{Losses, Wal, WalError, WalSettings};
use crate::state::machine::members::Identity;
use crate::state::machine::{self, Machine};
use crate::state::storage::{Engine, StorageError};
use crate::state::watch::StreamHandle;

/// Runs a round of eager progress, as a stream's task does.
pub fn send_new_progress(stream: &StreamHandle) {
    stream.send_new_progress();
}

/// Reports that a peer's port refuses connections, as the transport does.
pub fn peer_gone(inbox: &consensus::PeerInbox, id: u64) {
    inbox.gone(id);
}

/// Polls a call, and withdraws its command if raft does not have it, as a detour does.
pub fn redirect(consensus: &Consensus, now: Instant, poll: impl FnOnce()) {
    let mut batch = ProposalBatch::new(consensus.clone());
    // The caller has its own timeout.
    let _timeout = batch.redirect(now.into(), poll);
    batch.flush();
}

/// Like [`Wal::open`], but refuses a log with any sign of lost writes.
pub fn open_wal_strictly(
    settings: &WalSettings,
    member_id: u64,
    applied: u64,
    history_entries: u64,
) -> Result<Option<Wal>, WalError> {
    Wal::open_checked(
        settings,
        member_id,
        applied,
        history_entries,
        Losses::Refused,
    )
}

/// Opens the log as a member with other voters does.
pub fn open_log_strictly(
    settings: &ConsensusSettings,
    wal: &WalSettings,
    machine: &Machine,
    engine: &Engine,
) -> Result<Arc<Wal>, ConsensusStartError> {
    consensus::open_log_checked(settings, wal, machine, engine, 0, Losses::Refused)
}

/// Makes a peer's checkpoint the store of the member `identity`, as a repair does.
pub fn adopt(copy: &Engine, identity: Identity) -> Result<(), StorageError> {
    machine::adopt(copy, identity).map(drop)
}
