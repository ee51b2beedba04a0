//! Converts the data directory of etcd 3.4 to 3.7 in place.
//!
//! ```text
//! etcd's log:  ... ──────────────┬────────────────┬──────────────┐
//!                        consistent index       commit          last
//!              in the database   │  committed     │  undecided   │
//!              becomes the state │  become the new raft log      │
//! ```
//!
//! An entry after the recorded commit index may have been acknowledged, or may exist only on this
//! member. The import lets raft decide whether such an entry is committed. The import keeps the
//! vote, and every entry with its index and term, so that raft continues as it would after a
//! restart of etcd.
//!
//! The entries are copied unchanged, because the other members may still run etcd and may later
//! receive them from this member.
//!
//! The import does not modify etcd's files. At the end, [`Replacement`] swaps in stele's files.

mod snap_files;
mod source;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;
use tracing::info;

use crate::entries::{EntryDecoder, EntryError};
use crate::machine::{ApplyFault, Command, Machine};
use crate::snapshot::{self, FileError, RestoreError};
use crate::storage::data_dir::{LockedDir, Replacement};
use crate::storage::{self, Engine, OpenError, StorageError};
use crate::wal::{self, Entry, EntryType, WalError};
use source::{EtcdData, Tail};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The options of the member that matter for an import.
#[derive(Debug, Clone)]
pub struct ImportSettings {
    pub wal_dir: Option<PathBuf>,
    pub keeps_etcd_files: bool,
    pub storage: storage::Settings,
    pub decoder: EntryDecoder,
}

#[derive(Debug, Error)]
pub enum ImportError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Load(#[from] RestoreError),
    #[error(transparent)]
    Apply(#[from] ApplyFault),
    #[error("{path}: {source}")]
    Database { path: PathBuf, source: FileError },
    #[error("{path}: {problem}")]
    Unfit { path: PathBuf, problem: String },
    #[error(
        "entry {index} of the log cannot be converted: {problem}; \
         start etcd once more, write a key, and stop it cleanly"
    )]
    Entry { index: u64, problem: EntryError },
    #[error(
        "member {0:x} has not finished joining its cluster; let etcd catch up first, or \
         delete its data and start it with --initial-cluster-state=existing"
    )]
    Joining(u64),
}

fn unfit(path: &Path, problem: impl ToString) -> ImportError {
    ImportError::Unfit {
        path: path.to_path_buf(),
        problem: problem.to_string(),
    }
}

/// Imports the etcd member in `dir`. The caller must then call [`LockedDir::open`].
pub fn run(dir: &mut LockedDir, settings: &ImportSettings) -> Result<(), ImportError> {
    info!(data_dir = %dir.path().display(), "importing etcd's data directory");
    let files = Replacement::begin(dir, settings.wal_dir.as_deref())?;
    let source = EtcdData::read(&files)?;
    match &source {
        Some(source) => convert(source, &files, settings)?,
        None => {
            info!("etcd never completed its first start, so there is nothing to import");
            files.prepare()?;
        }
    }
    Ok(files.commit(settings.keeps_etcd_files)?)
}

fn convert(
    source: &EtcdData,
    files: &Replacement<'_>,
    settings: &ImportSettings,
) -> Result<(), ImportError> {
    let begun = Instant::now();
    let tail = &source.tail;
    let (applied, rest) = tail.entries.split_at(applied_in_import(tail));
    // Refuse an unreadable entry now, while etcd can still use the directory.
    for entry in rest {
        command_of(entry, &settings.decoder)?;
    }
    files.prepare()?;
    let state_dir = files.new_state_dir();
    let engine = Arc::new(Engine::open(&state_dir, &settings.storage)?);
    let mut reported = begun;
    let loaded = snapshot::load(&source.database, &engine, &state_dir, 0, |part| {
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            info!(percent = (part * 100.0) as u64, "importing etcd's database");
        }
    })?;
    let base = write_cluster(source, applied, &engine, &settings.decoder)?;
    engine.flush()?;

    let metadata = wal::Metadata {
        member_id: source.identity.member_id,
        cluster_id: source.identity.cluster_id,
        is_stele: true,
    };
    wal::create(files.new_wal_dir(), metadata, base, &tail.hard_state, rest)?;
    info!(
        keys = loaded.keys,
        revision = loaded.revision,
        entries_after_database = tail.entries.len(),
        took = ?begun.elapsed(),
        "imported etcd's data"
    );
    Ok(())
}

fn command_of(entry: &Entry, decoder: &EntryDecoder) -> Result<Option<Command>, ImportError> {
    let index = entry.index;
    decoder
        .command(entry)
        .map_err(|problem| ImportError::Entry { index, problem })
}

/// How many entries the import applies itself: those up to the last committed membership change.
/// Consensus can start only if the state lists this member, but etcd may not have applied the entry
/// that adds this member yet. This can affect any member, because etcd adds even the initial
/// members through log entries.
fn applied_in_import(tail: &Tail) -> usize {
    let last_change = tail.entries.iter().rposition(|entry| {
        entry.entry_type != EntryType::EntryNormal && entry.index <= tail.hard_state.commit
    });
    last_change.map_or(0, |last| last + 1)
}

/// Adds the members to the state and applies `entries`. Returns the state's index and term.
fn write_cluster(
    source: &EtcdData,
    entries: &[Entry],
    engine: &Arc<Engine>,
    decoder: &EntryDecoder,
) -> Result<(u64, u64), ImportError> {
    let mut cluster = source.cluster.clone();
    let id = source.identity.member_id;
    let mut is_known =
        cluster.removed.contains(&id) || cluster.members.iter().any(|each| each.id == id);
    if source.member_changes.is_empty() {
        cluster.applied = source.tail.base;
    }
    cluster.write(engine, Some(source.identity))?;
    // Open the machine only if there are entries to apply, because opening it counts all keys.
    if !source.member_changes.is_empty() || !entries.is_empty() {
        let (mut machine, _) = Machine::open(engine.clone())?;
        for entry in source.member_changes.iter().chain(entries) {
            match command_of(entry, decoder)? {
                // Ignore a rejection: etcd rejects the same commands, and no client is waiting.
                Some(command) => _ = machine.apply(entry.index, entry.term, &command)?,
                None => machine.skip(entry.index, entry.term),
            }
        }
        let (index, term) = source.tail.base;
        if machine.applied().0 < index {
            machine.skip(index, term);
        }
        machine.commit()?;
        let published = machine.published();
        is_known = published.is_removed(id) || published.members().iter().any(|each| each.id == id);
        cluster.applied = machine.applied();
    }
    is_known
        .then_some(cluster.applied)
        .ok_or(ImportError::Joining(id))
}
