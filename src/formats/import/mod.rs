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
//! The import does not modify etcd's files. It has three steps, so that the caller can check the
//! peers in between: [`Import::begin`], [`Import::convert`] and [`Import::commit`]. Only the last
//! one swaps in stele's files ([`Replacement`]).

mod snap_files;
mod source;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;
use tracing::{info, warn};

use crate::formats::entries::{EntryDecoder, EntryError};
use crate::formats::snapshot::{self, FileError, RestoreError};
use crate::formats::wal::{self, Entry, EntryType, WalError};
use crate::proto::etcdserverpb::Member;
use crate::state::log_id::LogId;
use crate::state::machine::members::Identity;
use crate::state::machine::reply::Audience;
use crate::state::machine::{ApplyFault, Body, Command, Machine};
use crate::state::storage::data_dir::{LockedDir, Replacement};
use crate::state::storage::{self, Engine, OpenError, StorageError};
use source::{EtcdData, Tail};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The options of the member that matter for an import.
#[derive(Debug, Clone)]
pub(crate) struct ImportSettings {
    pub wal_dir: Option<PathBuf>,
    pub keeps_etcd_files: bool,
    pub storage: storage::Settings,
    pub decoder: EntryDecoder,
}

#[derive(Debug, Error)]
pub(crate) enum ImportError {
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
        "member {0:x} is not in its own member list; if `etcdctl backup` has made this directory, \
         start with --force-new-cluster; otherwise the member has not finished joining its \
         cluster, so let etcd catch up first"
    )]
    Joining(u64),
    #[error(
        "member {0:x} has been removed from its cluster; move its data away, add it with \
         `etcdctl member add`, and start it with --initial-cluster-state=existing"
    )]
    Removed(u64),
}

fn unfit(path: &Path, problem: impl ToString) -> ImportError {
    ImportError::Unfit {
        path: path.to_path_buf(),
        problem: problem.to_string(),
    }
}

/// An import under way. If it is dropped, etcd can still use the directory.
pub(crate) struct Import<'d> {
    /// `None` if there is nothing to import.
    source: Option<EtcdData>,
    /// Every member that etcd's files mention. Some may have left the cluster.
    members: Vec<Member>,
    is_forced_new: bool,
    files: Replacement<'d>,
    settings: &'d ImportSettings,
}

impl<'d> Import<'d> {
    /// Locks and reads etcd's files. With `--force-new-cluster`, `forced_urls` has this member's
    /// peer URLs.
    ///
    /// Beside an empty `--wal-dir`, it also accepts the log of a restore, if that has the ids that
    /// `founding` returns.
    pub(crate) fn begin(
        dir: &'d mut LockedDir,
        settings: &'d ImportSettings,
        forced_urls: Option<Vec<String>>,
        founding: &dyn Fn() -> Option<Identity>,
    ) -> Result<Import<'d>, ImportError> {
        info!(data_dir = %dir.path().display(), "importing etcd's data directory");
        let files = Replacement::begin(dir, settings.wal_dir.as_deref())?;
        let is_forced_new = forced_urls.is_some();
        let mut source = EtcdData::read(&files, is_forced_new, founding)?;
        let mut members = Vec::new();
        if let Some(source) = &mut source {
            members = mentioned_members(source, &settings.decoder)?;
            check_membership(source, &members, forced_urls)?;
        }
        Ok(Import {
            source,
            members,
            is_forced_new,
            files,
            settings,
        })
    }

    /// `None` if there is nothing to import.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.source.as_ref().map(|source| source.identity)
    }

    /// Every member that etcd's files mention, including this one. Some may have left the cluster.
    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    /// The revision and the compacted revision of etcd's database, if there is one.
    pub(crate) fn revisions(&self) -> Option<(i64, i64)> {
        let database = self.source.as_ref()?.database.as_ref()?;
        Some((database.revision(), database.compacted_revision()))
    }

    /// Writes stele's files beside etcd's. Returns the new state, unless there is nothing to
    /// import.
    pub(crate) fn convert(&self) -> Result<Option<Arc<Engine>>, ImportError> {
        let (files, settings) = (&self.files, self.settings);
        let Some(source) = &self.source else {
            info!("etcd never completed its first start, so there is nothing to import");
            files.prepare()?;
            return Ok(None);
        };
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
        let report = |part: f64| {
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                info!(percent = (part * 100.0) as u64, "importing etcd's database");
            }
        };
        let load = |database| snapshot::load(database, &engine, &state_dir, 0, report);
        let loaded = source.database.as_ref().map(load).transpose()?;
        if loaded.is_none() {
            warn!("etcd's database is missing or empty, so its whole log is applied again");
        }
        let base = self.write_cluster(source, applied, &engine)?;
        engine.flush()?;

        let metadata = wal::Metadata {
            member_id: source.identity.member_id,
            cluster_id: source.identity.cluster_id,
            is_stele: true,
        };
        wal::create(files.new_wal_dir(), metadata, base, &tail.hard_state, rest)?;
        info!(
            keys = loaded.map(|loaded| loaded.keys),
            revision = loaded.map(|loaded| loaded.revision),
            entries_after_database = tail.entries.len(),
            took = ?begun.elapsed(),
            "imported etcd's data"
        );
        Ok(Some(engine))
    }

    /// Puts stele's files in place of etcd's. The state that [`Import::convert`] returned must have
    /// been dropped. The caller must then call [`LockedDir::open`].
    pub(crate) fn commit(self) -> Result<(), ImportError> {
        let keeps_files = self.settings.keeps_etcd_files;
        Ok(self.files.commit(keeps_files, self.source)?)
    }

    /// Adds the members to the state and applies `entries`. Returns the last applied entry.
    fn write_cluster(
        &self,
        source: &EtcdData,
        entries: &[Entry],
        engine: &Arc<Engine>,
    ) -> Result<LogId, ImportError> {
        let mut cluster = source.cluster.clone();
        let id = source.identity.member_id;
        let mut is_removed = cluster.removed.contains(&id);
        let mut is_listed = cluster.members.iter().any(|each| each.id == id);
        if source.member_changes.is_empty() {
            cluster.applied = source.tail.base;
        }
        cluster.write(engine, Some(source.identity))?;
        // Open the machine only if there are entries to apply, because opening it counts all keys.
        if !source.member_changes.is_empty() || !entries.is_empty() {
            let (mut machine, _) = Machine::open(engine.clone())?;
            for entry in source.member_changes.iter().chain(entries) {
                match command_of(entry, &self.settings.decoder)? {
                    // Ignore a rejection: etcd rejects the same commands, and no client is waiting.
                    Some(command) => {
                        _ = machine.apply_for(
                            Audience::Nobody,
                            entry.index,
                            entry.term,
                            &command,
                        )?;
                    }
                    None => machine.skip(entry.index, entry.term),
                }
            }
            let LogId { index, term } = source.tail.base;
            if machine.last_applied().index < index {
                machine.skip(index, term);
            }
            machine.commit()?;
            let published = machine.published();
            is_removed = published.is_removed(id);
            is_listed = published.members().iter().any(|each| each.id == id);
            cluster.applied = machine.last_applied();
        }
        match (is_removed, is_listed) {
            (true, _) if !self.is_forced_new => Err(ImportError::Removed(id)),
            (false, false) => Err(ImportError::Joining(id)),
            _ => Ok(cluster.applied),
        }
    }
}

/// The members of etcd's list, and those in the membership changes of its log.
fn mentioned_members(
    source: &EtcdData,
    decoder: &EntryDecoder,
) -> Result<Vec<Member>, ImportError> {
    let mut members = source.cluster.members.clone();
    let entries = source.member_changes.iter().chain(&source.tail.entries);
    for entry in entries.filter(|entry| entry.entry_type != EntryType::EntryNormal) {
        let body = command_of(entry, decoder)?.and_then(|command| command.body);
        if let Some(Body::MemberChange(change)) = body {
            members.extend(change.member);
        }
    }
    Ok(members)
}

/// Refuses a member that is certainly not in its cluster, before the long conversion.
///
/// `etcdctl backup` removes the member from the files on purpose. With `--force-new-cluster` such a
/// member becomes the only one, as in etcd.
fn check_membership(
    source: &mut EtcdData,
    mentioned: &[Member],
    forced_urls: Option<Vec<String>>,
) -> Result<(), ImportError> {
    let id = source.identity.member_id;
    let is_removed = source.cluster.removed.contains(&id);
    let has_data = source.tail.base.index > 0 || !source.tail.entries.is_empty();
    match forced_urls {
        None if is_removed => Err(ImportError::Removed(id)),
        _ if is_removed || mentioned.iter().any(|each| each.id == id) => Ok(()),
        Some(peer_ur_ls) if has_data => {
            source.cluster.members = vec![Member {
                id,
                peer_ur_ls,
                ..Member::default()
            }];
            source.member_changes.clear();
            Ok(())
        }
        _ => Err(ImportError::Joining(id)),
    }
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
