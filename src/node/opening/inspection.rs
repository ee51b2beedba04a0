//! The first step of a pass: reads the locked directory, and proves that it is writable.

use std::sync::Arc;

use super::decision::{DiskState, FaultKind};
use super::directory;
use super::loading::{self, Opened, Unusable};
use crate::cluster::consensus::ConsensusStartError;
use crate::config::Config;
use crate::formats::wal;
use crate::node::repair::records::{self, KnownPeers};
use crate::node::{StartError, StartMode};
use crate::state::machine::HistoryId;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{DataDir, DirContent, DirLocation, LockedDir};

pub(super) struct Inspection {
    pub(super) location: DirLocation,
    pub(super) files: MemberFiles,
}

/// The content of a data directory. Each variant holds the directory's lock.
pub(super) enum MemberFiles {
    Sound(Opened),
    /// Nothing was created, so etcd can still use the directory if the peers refuse this member.
    Untouched(LockedDir),
    /// Only the folders exist.
    Empty(Arc<DataDir>),
    Unusable(UnusableData),
}

pub(super) struct UnusableData {
    pub(super) dir: Arc<DataDir>,
    pub(super) state: DiskState,
    pub(super) problem: String,
    pub(super) identity: Option<Identity>,
    pub(super) history_id: HistoryId,
    /// The URLs of each peer that may help, if the member has recorded its peers.
    pub(super) peers: Option<Vec<Vec<String>>>,
    /// Why this member may not repair itself.
    pub(super) repair_refusal: Option<String>,
}

impl MemberFiles {
    pub(super) fn state(&self) -> DiskState {
        match self {
            MemberFiles::Sound(_) => DiskState::Sound,
            MemberFiles::Untouched(_) | MemberFiles::Empty(_) => DiskState::Empty,
            MemberFiles::Unusable(data) => data.state,
        }
    }
}

/// Finds out what the directory contains, and opens the data if it is sound.
///
/// # Errors
/// Fails if the directory is not writable, or has a problem that no peer can solve.
pub(super) fn inspect(
    config: &Config,
    mode: &StartMode,
    dir: LockedDir,
) -> Result<Inspection, StartError> {
    let wal_dir = config.wal_dir.as_deref();
    let has_separate_log = match wal_dir {
        Some(wal_dir) => wal::first_index(wal_dir)
            .map_err(ConsensusStartError::from)?
            .is_some(),
        None => false,
    };
    let inspection = if dir.content() == DirContent::Empty && !has_separate_log {
        Inspection {
            location: dir.location(wal_dir)?,
            files: MemberFiles::Untouched(dir),
        }
    } else {
        let dir = Arc::new(directory::open(config, dir, mode.owns_process())?);
        Inspection {
            location: dir.location(wal_dir)?,
            files: read(config, mode, dir)?,
        }
    };
    // Opening sound data has written to it.
    if inspection.files.state() != DiskState::Sound {
        inspection.location.check_writable()?;
    }
    Ok(inspection)
}

fn read(config: &Config, mode: &StartMode, dir: Arc<DataDir>) -> Result<MemberFiles, StartError> {
    let read_error = match mode {
        StartMode::AfterFailedRead(error) => Some(error),
        _ => None,
    };
    let (state, problem) = match loading::load(config, dir.clone(), read_error) {
        Ok(opened) if *mode == StartMode::AfterRemoval(opened.identity.member_id) => {
            let problem = format!("member {:x} was removed", opened.identity.member_id);
            (DiskState::Removed, problem)
        }
        Ok(opened) => return Ok(MemberFiles::Sound(opened)),
        Err(Unusable::Empty) => return Ok(MemberFiles::Empty(dir)),
        Err(Unusable::Store(fault, error)) if mode.owns_process() => {
            (DiskState::BadStore(fault), loading::without_advice(&error))
        }
        Err(Unusable::Log(fault, error)) if mode.owns_process() => {
            (DiskState::BadLog(fault), loading::without_advice(&error))
        }
        Err(Unusable::FormerLog(error)) if mode.owns_process() && config.initial.is_auto => {
            (DiskState::Removed, error.to_string())
        }
        Err(unusable) => return Err(unusable.into_error()),
    };

    Ok(MemberFiles::Unusable(describe_unusable(
        config, dir, state, problem,
    )))
}

/// Collects what a repair needs from the marker files and the log, without using the store.
fn describe_unusable(
    config: &Config,
    dir: Arc<DataDir>,
    state: DiskState,
    problem: String,
) -> UnusableData {
    let known = KnownPeers::read(&dir.markers());
    let log_owner = owner_of_log(config, &dir);
    let recorded = known.as_ref().map(KnownPeers::identity);
    let history_id = known.as_ref().map(|it| it.history_id).unwrap_or_default();
    let identity = match state {
        // A fetched store must fit the log.
        DiskState::BadStore(_) => log_owner,
        // The store and the log have different ids, so neither id is usable. No member has id 0.
        DiskState::Removed if log_owner != recorded => log_owner.map(|log_owner| Identity {
            member_id: 0,
            ..log_owner
        }),
        _ => recorded.or(log_owner),
    };
    let mut peers = known.map(|known| known.peers);
    // Learners cannot elect a leader, so they can never replace the sole voter.
    if state == DiskState::BadLog(FaultKind::Corrupt)
        && let Some(peers) = &mut peers
        && peers.iter().all(|peer| peer.is_learner)
    {
        peers.clear();
    }
    let limit = records::check_limit(&dir.markers(), config.max_repairs);
    UnusableData {
        dir,
        state,
        problem,
        identity,
        history_id,
        peers: peers.map(|peers| peers.into_iter().map(|peer| peer.urls).collect()),
        // Replacing a removed id does not count as a repair, so the limit does not apply.
        repair_refusal: limit.err().filter(|_| state != DiskState::Removed),
    }
}

/// Returns the ids in the raft log's metadata, or `None` if there is no readable log.
fn owner_of_log(config: &Config, dir: &DataDir) -> Option<Identity> {
    let log_owner = wal::metadata(&dir.wal_dir(config.wal_dir.as_deref())).ok()??;
    Some(Identity {
        cluster_id: log_owner.cluster_id,
        member_id: log_owner.member_id,
    })
}
