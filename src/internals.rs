//! What the project's own tests need beyond the public API. Nothing here is promised.
//!
//! The module exists only with the feature `internals`. It has functions that forward to
//! `pub(crate)` items, and re-exports of `pub` items from private modules.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use tower::BoxError;

use crate::api::web::gateway::{json, writer};
use crate::cluster::consensus::stepped::{MemberParts, Stepped};
use crate::cluster::consensus::{
    self, Consensus, ConsensusSettings, ConsensusStartError, ProposalBatch,
};
use crate::formats::wal::{Entry, LogRemains, Losses, Wal, WalError, WalSettings};
use crate::state::log_id::LogId;
use crate::state::machine::members::Identity;
use crate::state::machine::{self, Machine};
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, StorageError};
use crate::state::watch::{Hub, HubSettings, StreamHandle};

/// The server's hub without its thread. The caller runs [`Hub::catch_up`] instead.
pub fn hub_without_thread(store: Store) -> Hub {
    Hub::without_thread(Arc::new(store), HubSettings::default())
}

/// Runs a round of eager progress, as a stream's task does.
pub fn send_new_progress(stream: &StreamHandle) {
    stream.send_new_progress();
}

/// Starts a member that applies entries before its own sync, as the server does.
pub fn start_applying_early(
    settings: &ConsensusSettings,
    parts: MemberParts,
    engine: &Engine,
    configure: impl FnOnce(&mut raft::Config),
) -> Result<(Consensus, Stepped), ConsensusStartError> {
    Stepped::start_with(
        settings,
        parts,
        Some(engine.flush_gate().clone()),
        configure,
    )
}

/// Whether a flush would wait for the raft log.
pub fn is_ahead_of_log(engine: &Engine) -> bool {
    engine.flush_gate().missing_entries() > 0
}

/// Plants a fault: until the log's next sync, flushes do not wait for it.
pub fn open_flush_gate(engine: &Engine) {
    engine.flush_gate().set_durable(u64::MAX);
}

/// Whether the apply queue has a snapshot. Installing it flushes the new store.
pub fn is_installing(member: &Stepped) -> bool {
    member.is_installing()
}

/// Reports that a peer's port refuses connections, as the transport does.
pub fn peer_gone(inbox: &consensus::PeerInbox, id: u64) {
    inbox.gone(id);
}

/// Polls a call, and withdraws its command if raft does not have it, as a detour does.
pub fn send_away(consensus: &Consensus, now: Instant, poll: impl FnOnce()) {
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

/// Reads the entries that are left of a damaged log, as a salvage does.
pub fn salvage_entries(dir: &Path) -> Result<Vec<Entry>, WalError> {
    Ok(LogRemains::read(dir, None, LogId::default())?.entries)
}

/// Converts the first JSON value in `text` to protobuf, as the gateway does.
pub fn read_json(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, BoxError> {
    let mut encoded = Vec::new();
    json::read(descriptor, text, &mut encoded)?;
    Ok(encoded)
}

/// Converts protobuf to JSON, as the gateway does.
pub fn write_json(descriptor: &MessageDescriptor, message: &[u8]) -> Result<Vec<u8>, BoxError> {
    let mut text = Vec::new();
    writer::write(descriptor, message, &mut text)?;
    Ok(text)
}

/// Returns the complete JSON values of a body that arrives in chunks, as the gateway finds them.
pub fn split_json(body: &[u8], chunk_bytes: usize) -> Vec<Bytes> {
    let mut splitter = json::ValueSplitter::default();
    let mut values = Vec::new();
    for chunk in body.chunks(chunk_bytes) {
        splitter.push(chunk);
        values.extend(std::iter::from_fn(|| splitter.next()));
    }
    values
}
