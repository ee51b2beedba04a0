//! Opens a member's store and log, and tells which of the two is unusable.
//!
//! The store is first examined read-only. RocksDB would take a store without its manifest for a new
//! one, and delete every file that a shortened manifest does not list.

use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::restoring::{self, RestoredStore};
use crate::archive::kept_log_segments;
use crate::cluster::consensus::{self, ConsensusStartError};
use crate::config::Config;
use crate::formats::wal::{self, Losses, Metadata, Wal, WalError};
use crate::node::repair::records::{self, KnownPeers, Repaired};
use crate::node::{StartError, settings};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::Machine;
use crate::state::machine::members::{FIRST_ENTRY, Identity, Start};
use crate::state::mvcc::{self, Store};
use crate::state::storage::data_dir::{DataDir, Note};
use crate::state::storage::{Engine, IncompleteState, OpenError, Settings, StorageError};

/// A member's open data.
pub(in crate::node) struct Opened {
    pub(in crate::node) data_dir: Arc<DataDir>,
    pub(in crate::node) engine: Arc<Engine>,
    pub(in crate::node) identity: Identity,
    pub(in crate::node) machine: Machine,
    pub(in crate::node) store: Store,
    pub(in crate::node) log: Arc<Wal>,
}

/// How a member without data begins.
pub(in crate::node) struct FirstState {
    pub(in crate::node) start: Start,
    pub(in crate::node) identity: Identity,
    pub(in crate::node) members: Vec<Member>,
    /// The store of a founder that does not begin empty.
    pub(in crate::node) restored: Option<RestoredStore>,
}

pub(in crate::node) enum Unusable {
    /// No member has ever run here.
    Empty,
    /// A peer's state would do in its place.
    Store(StartError),
    /// The member may have forgotten a vote or an entry that it has acknowledged.
    Log(StartError),
    Other(StartError),
}

/// Opens the data. With `first`, the directory must have none.
pub(in crate::node) fn load(
    config: &Config,
    dir: Arc<DataDir>,
    mut first: Option<FirstState>,
) -> Result<Opened, Unusable> {
    if first.is_none() {
        examine(config, &dir)?;
    }
    let restored = first.as_mut().and_then(|first| first.restored.take());
    let installed = restored.map_or(Ok(()), |store| {
        if dir.state_dir().try_exists()? {
            std::fs::remove_dir_all(dir.state_dir())?;
        }
        store.install(&dir)
    });
    let cleaned = installed.and_then(|()| restoring::clean_up(dir.path()));
    cleaned.map_err(|source| OpenError::Io {
        path: dir.path().to_owned(),
        source,
    })?;
    let engine = Arc::new(Engine::open(&dir.state_dir(), &settings::storage(config))?);
    if let Some(first) = first {
        first
            .identity
            .bootstrap(&engine, &first.members, first.start)?;
    }
    let identity = Identity::load(&engine)?.ok_or(Unusable::Empty)?;
    let (machine, store) = Machine::open(engine.clone())?;

    let (raft, notes) = (settings::consensus(config, &dir, identity), dir.notes());
    // A list of one is out of date if the log has added a member since the last flush.
    let is_alone = machine.conf().voters == [identity.member_id]
        && KnownPeers::read(&notes)
            .is_none_or(|known| known.peers.iter().all(|peer| peer.is_learner));
    let losses = Losses::of(notes.is_original() && !raft.is_forced_new, is_alone);
    let kept = config
        .archive
        .as_ref()
        .map_or(0, |_| kept_log_segments(&raft.raft_dir));
    let log = consensus::open_log_checked(&raft, &raft.wal(), &machine, &engine, kept, losses)?;
    notes.remove(Note::Forgot)?;
    let noted = match config.unsafe_no_fsync {
        // After a power loss, such a log is like a copy.
        true => notes.write(Note::Origin, "not synced"),
        false => notes.set_original(),
    };
    if let Err(error) = noted {
        warn!(%error, "cannot write member/snap/origin; the next start may overlook a truncated raft log");
    }
    Ok(Opened {
        data_dir: dir,
        engine,
        identity,
        machine,
        store,
        log,
    })
}

fn examine(config: &Config, dir: &DataDir) -> Result<(), Unusable> {
    let (notes, wal_dir) = (dir.notes(), dir.wal_dir(config.wal_dir.as_deref()));
    let forgot = notes.path(Note::Forgot);
    if forgot.exists() && !config.cluster.is_forced_new {
        let proof = notes.read(Note::Forgot).unwrap_or_default();
        let problem = format!("the raft log has lost writes ({proof})");
        return Err(Unusable::Log(refused(&forgot, problem).into()));
    }
    let owner = wal::metadata(&wal_dir)?;
    if owner.is_some() {
        // The log of a running member must not make this one fetch a store under its id.
        wal::WalReader::open(&wal_dir)?;
    }
    match owner {
        None if notes.path(Note::Origin).exists() => Err(WalError::NoLog(wal_dir).into()),
        None if !dir.has_tables()? => Ok(()),
        Some(owner) if !owner.is_stele => Err(WalError::WrittenByEtcd(wal_dir).into()),
        _ => {
            if dir.take_repaired()? {
                records::count(&notes, Repaired::Store);
            }
            examine_store(config, dir, owner)
        }
    }
}

/// `owner` is the member that the log names, if there is a log.
fn examine_store(config: &Config, dir: &DataDir, owner: Option<Metadata>) -> Result<(), Unusable> {
    let wal_dir = &dir.wal_dir(config.wal_dir.as_deref());
    let (path, first) = (dir.state_dir(), wal::first_index(wal_dir)?);
    if let Some(state) = IncompleteState::find(&path)? {
        state.roll_back(|earlier| {
            let applied = mvcc::applied_in(earlier)?.index;
            let is_in_log = first.is_some_and(|first| first <= applied);
            Ok(is_in_log && Identity::load(earlier)?.is_some())
        })?;
    }
    let state = Engine::open_read_only(&path, &Settings::default())?;
    let Some((owner, first)) = owner.map(|owner| owner.member_id).zip(first) else {
        return Ok(());
    };
    // A shortened manifest can bring back the id of the peer that has sent the state.
    let is_own_log = || KnownPeers::read(&dir.notes()).is_some_and(|it| it.member_id == owner);
    let applied = mvcc::applied_in(&state)?.index;
    let member_id = Identity::load(&state)?.map(|identity| identity.member_id);
    let has_never_run = applied == FIRST_ENTRY.index && !dir.notes().path(Note::Origin).exists();
    if has_never_run
        && config.wal_dir.is_some()
        && Store::open_read_only(Arc::new(state))?.revision() > 1
    {
        let problem = format!(
            "it was restored, but {} has the raft log from before; empty --wal-dir",
            wal_dir.display()
        );
        return Err(Unusable::Other(refused(dir.path(), problem).into()));
    }
    let problem = match member_id {
        Some(id) if id == owner && first <= applied => return Ok(()),
        Some(id) if id == owner => format!(
            "the store ends at entry {applied}, but the raft log in {} begins at {first}, so a \
             segment is missing or the MANIFEST is truncated",
            wal_dir.display()
        ),
        Some(member_id) if !is_own_log() => {
            return Err(WalError::OtherMember { owner, member_id }.into());
        }
        _ => "the store has lost its data, or the end of its MANIFEST".to_owned(),
    };
    Err(refused(&path, problem).into())
}

pub(in crate::node) fn refused(path: &Path, problem: String) -> OpenError {
    OpenError::Refused {
        path: path.to_owned(),
        problem,
    }
}

impl From<StorageError> for Unusable {
    fn from(error: StorageError) -> Unusable {
        match shows_damage(&error) {
            true => Unusable::Store(error.into()),
            false => Unusable::Other(error.into()),
        }
    }
}

impl From<OpenError> for Unusable {
    fn from(error: OpenError) -> Unusable {
        match &error {
            OpenError::Refused { .. } => Unusable::Store(error.into()),
            OpenError::Storage(cause) if shows_damage(cause) => Unusable::Store(error.into()),
            _ => Unusable::Other(error.into()),
        }
    }
}

impl From<WalError> for Unusable {
    fn from(error: WalError) -> Unusable {
        let kind = match &error {
            // A newer state does not need the log's beginning.
            WalError::MissingSegment(_) | WalError::MissingEntry { .. } => Unusable::Store,
            _ if error.is_damage() => Unusable::Log,
            _ => Unusable::Other,
        };
        kind(ConsensusStartError::Log(error).into())
    }
}

impl From<ConsensusStartError> for Unusable {
    fn from(error: ConsensusStartError) -> Unusable {
        match error {
            ConsensusStartError::Log(error) => error.into(),
            ConsensusStartError::Storage(error) => error.into(),
            _ => Unusable::Other(error.into()),
        }
    }
}

/// A manifest that was cut near its beginning lacks whole columns.
fn shows_damage(error: &StorageError) -> bool {
    error.is_damage() || error.to_string().contains("Column family not found")
}
