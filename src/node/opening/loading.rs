//! Opens a member's store and log, and tells which of the two is unusable.
//!
//! The store is first examined read-only. RocksDB would take a store without its manifest for a new
//! one, and delete every file that a shortened manifest does not list.

use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::decision::FaultKind;
use super::restoring;
use crate::archive::kept_log_segments;
use crate::cluster::consensus::{self, ConsensusStartError};
use crate::config::Config;
use crate::formats::wal::{self, Losses, Metadata, Wal, WalError};
use crate::node::repair::records::{self, KnownPeers, Repaired};
use crate::node::{StartError, settings};
use crate::state::machine::Machine;
use crate::state::machine::members::{FIRST_ENTRY, Identity};
use crate::state::mvcc::{self, Store};
use crate::state::storage::data_dir::{DataDir, MarkerFile};
use crate::state::storage::{
    DiskFailure, Engine, FailureKind, IncompleteState, OpenError, Settings, StorageError,
};

/// A member's open data.
pub(in crate::node) struct Opened {
    pub(in crate::node) data_dir: Arc<DataDir>,
    pub(in crate::node) engine: Arc<Engine>,
    pub(in crate::node) identity: Identity,
    pub(in crate::node) machine: Machine,
    pub(in crate::node) store: Store,
    pub(in crate::node) log: Arc<Wal>,
}

pub(super) enum Unusable {
    /// No member has ever run here.
    Empty,
    /// The store is unusable, and a peer's store can replace it.
    Store(FaultKind, StartError),
    /// The member may have forgotten a vote or an entry that it has acknowledged.
    Log(FaultKind, StartError),
    /// The log belongs to an id that this member has replaced.
    FormerLog(StartError),
    Other(StartError),
}

impl Unusable {
    /// # Panics
    /// For [`Unusable::Empty`], which is no error.
    pub(super) fn into_error(self) -> StartError {
        match self {
            Unusable::Empty => unreachable!("the store has an identity"),
            Unusable::Store(_, error)
            | Unusable::Log(_, error)
            | Unusable::FormerLog(error)
            | Unusable::Other(error) => error,
        }
    }
}

/// Examines and opens the data. After a `read_error`, it verifies the whole store first.
pub(super) fn load(
    config: &Config,
    dir: Arc<DataDir>,
    read_error: Option<&DiskFailure>,
) -> Result<Opened, Unusable> {
    examine(config, &dir, read_error)?;
    let engine = open_engine(config, &dir)?;
    open(config, dir, engine)
}

pub(super) fn open_engine(config: &Config, dir: &DataDir) -> Result<Engine, OpenError> {
    /// RocksDB writes a new manifest, with a few hundred bytes for each file, and its options.
    const START_BYTES: u64 = 2 << 20;
    /// Another program may take that space first, so each attempt can cost as much ballast.
    const MAX_ATTEMPTS: u32 = 4;
    let reserve = &dir.reserves().store;
    let settings = settings::storage(config);
    let mut attempts = 0;
    loop {
        attempts += 1;
        let _reservation = reserve.claim(START_BYTES);
        match Engine::open_with_reserve(&dir.state_dir(), &settings, reserve.clone()) {
            Err(error) if error.lacks_space() && attempts < MAX_ATTEMPTS => {}
            opened => return opened,
        }
    }
}

pub(super) fn is_empty(config: &Config, dir: &Arc<DataDir>) -> bool {
    matches!(load(config, dir.clone(), None), Err(Unusable::Empty))
}

/// Opens the rest of the data, and creates the log of a new member.
pub(super) fn open(config: &Config, dir: Arc<DataDir>, engine: Engine) -> Result<Opened, Unusable> {
    let engine = Arc::new(engine);
    let identity = Identity::load(&engine)?.ok_or(Unusable::Empty)?;
    let (machine, store) = Machine::open(engine.clone())?;

    // A cancelled restore may still be writing there.
    if let Err(error) = restoring::clean_up(dir.path()) {
        warn!(%error, "cannot remove the files of an unused restore; the next start tries again");
    }

    let raft = settings::consensus(config, &dir, identity);
    let markers = dir.markers();
    let losses = Losses::of(markers.is_original() && !raft.is_forced_new);
    let kept_segments = config
        .archive
        .as_ref()
        .map_or(0, |_| kept_log_segments(&raft.raft_dir));
    let wal = raft.wal().with_reserve(dir.reserves().log());
    let log = consensus::open_log(&raft, &wal, &machine, &engine, kept_segments, losses)?;

    // `examine` accepts this marker only with `--force-new-cluster`, which makes the log valid again.
    markers.remove(MarkerFile::Forgot)?;
    let recorded = if config.unsafe_no_fsync {
        // After a power loss, such a log is like a copy.
        markers.write(MarkerFile::Origin, "not synced")
    } else {
        markers.set_original()
    };
    if let Err(error) = recorded {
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

/// Checks that the log and the store exist and belong together, before they are opened for writing.
/// Also installs a store that was fetched from a peer.
fn examine(
    config: &Config,
    dir: &DataDir,
    mut read_error: Option<&DiskFailure>,
) -> Result<(), Unusable> {
    let markers = dir.markers();
    if markers.exists(MarkerFile::Forgot)? && !config.cluster.is_forced_new {
        let proof = markers.read(MarkerFile::Forgot).unwrap_or_default();
        let problem = format!("the raft log has lost writes ({proof})");
        // The real log may be on a volume that is not mounted.
        let error = refused(&markers.path(MarkerFile::Forgot), problem);
        return Err(Unusable::Log(FaultKind::Unreadable, error.into()));
    }

    let wal_dir = dir.wal_dir(config.wal_dir.as_deref());
    let owner = wal::metadata(&wal_dir)?;
    if owner.is_some() {
        // This only tests the log's lock. If a running member holds it, this one must fail, and not
        // fetch a store under that member's id.
        wal::WalReader::open(&wal_dir)?;
    }

    let has_run = markers.exists(MarkerFile::Origin)?;
    match owner {
        None if has_run => return Err(WalError::NoLog(wal_dir).into()),
        None if !dir.has_store()? => return Err(Unusable::Empty),
        None if !dir.has_tables()? => return examine_unused_store(dir),
        Some(owner) if !owner.is_stele => return Err(WalError::WrittenByEtcd(wal_dir).into()),
        _ => {}
    }

    if dir.take_repaired()? {
        records::record_repair(&markers, Repaired::Store);
        // The new store was verified when it arrived.
        read_error = None;
    }
    if !has_run && !dir.has_store()? {
        let problem = format!("it has no store, but {} has a raft log", wal_dir.display());
        return Err(Unusable::Store(
            FaultKind::Unreadable,
            refused(dir.path(), problem).into(),
        ));
    }
    examine_store(config, dir, owner, read_error)
}

/// A store without tables, as after an interrupted first start, loses nothing with a torn write.
fn examine_unused_store(dir: &DataDir) -> Result<(), Unusable> {
    match IncompleteState::find(&dir.state_dir())? {
        None => Ok(()),
        Some(state) if state.is_torn() => Ok(state.cut_manifest()?),
        Some(state) => Err(state.refusal(IncompleteState::WAY_OUT).into()),
    }
}

/// Checks that the store is readable, has the id of the log, and leaves no gap before the log.
/// `owner` is the member that the log names, if there is a log.
fn examine_store(
    config: &Config,
    dir: &DataDir,
    owner: Option<Metadata>,
    read_error: Option<&DiskFailure>,
) -> Result<(), Unusable> {
    let wal_dir = &dir.wal_dir(config.wal_dir.as_deref());
    let path = dir.state_dir();
    let first = wal::first_index(wal_dir)?;
    if let Some(state) = IncompleteState::find(&path)? {
        state.roll_back(|earlier| {
            let applied = mvcc::applied_in(earlier)?.index;
            let loses_nothing = match first {
                Some(first) => first <= applied,
                // The store is restored and has never run, or its log has an earlier format.
                None => state.is_torn(),
            };
            Ok(loses_nothing && Identity::load(earlier)?.is_some())
        })?;
    }

    let state = Engine::open_read_only(&path, &Settings::default())?;
    if read_error.is_some() {
        state.verify_unchanging_after(read_error)?;
    }
    let member_id = Identity::load(&state)?.map(|identity| identity.member_id);
    let Some((owner, first)) = owner.zip(first) else {
        // A restore writes the identity last. Without it, the rest would pass for an empty store.
        if member_id.is_none() && !state.has_whole_manifest()? {
            let way_out = IncompleteState::WAY_OUT;
            let problem = format!("the store has lost the end of its MANIFEST; {way_out}");
            return Err(refused(&path, problem).into());
        }
        return Ok(());
    };

    // A shortened manifest can bring back the id of the peer that has sent the state.
    let known = KnownPeers::read(&dir.markers());
    let is_own_log = known
        .as_ref()
        .is_some_and(|known| known.member_id == owner.member_id);
    let applied = mvcc::applied_in(&state)?.index;

    // A store that has never run, but already has revisions, comes from a restore.
    let has_never_run =
        applied == FIRST_ENTRY.index && !dir.markers().exists(MarkerFile::Origin)?;
    if has_never_run
        && config.wal_dir.is_some()
        && Store::open_read_only(Arc::new(state))?.revision() > 1
        && !(member_id == Some(owner.member_id) && first <= applied && is_new_log(wal_dir))
    {
        let problem = format!(
            "it was restored, but {} has the raft log from before; empty --wal-dir",
            wal_dir.display()
        );
        return Err(Unusable::Other(refused(dir.path(), problem).into()));
    }

    let problem = match member_id {
        Some(id) if id == owner.member_id && first <= applied => return Ok(()),
        Some(id) if id == owner.member_id => format!(
            "the store ends at entry {applied}, but the raft log in {} begins at {first}, so a \
             segment is missing or the MANIFEST is truncated",
            wal_dir.display()
        ),
        Some(member_id) if !is_own_log => return Err(foreign_log(owner, member_id, known)),
        _ => "the store has lost its data, or the end of its MANIFEST".to_owned(),
    };
    // This converts to `Unusable::Store`, so a peer's store can repair it.
    Err(refused(&path, problem).into())
}

/// A restore or an import leaves a log that ends with the first entry. An unreadable log counts as old,
/// because its repair could replace the restored store.
fn is_new_log(wal_dir: &Path) -> bool {
    let reader = wal::WalReader::open(wal_dir);
    let later = reader.and_then(|reader| reader.read_with(FIRST_ENTRY.index + 1, |_| false));
    later
        .is_ok_and(|later| later.entries.is_empty() && later.hard_state.commit <= FIRST_ENTRY.index)
}

/// A member that has replaced itself while --wal-dir was not mounted finds the log of its former id
/// there. Any other foreign log is a mistake in the options.
fn foreign_log(owner: Metadata, member_id: u64, known: Option<KnownPeers>) -> Unusable {
    let error = ConsensusStartError::Log(WalError::OtherMember {
        owner: owner.member_id,
        member_id,
    });
    let is_former_member = known.is_some_and(|known| {
        known.cluster_id == owner.cluster_id
            && known.peers.iter().all(|peer| peer.id != owner.member_id)
    });
    if is_former_member {
        Unusable::FormerLog(error.into())
    } else {
        Unusable::Other(error.into())
    }
}

/// The text of an error, without the advice for a caller that cannot repair.
pub(super) fn without_advice(error: &StartError) -> String {
    match error {
        StartError::Consensus(ConsensusStartError::Log(error)) => error.finding(),
        StartError::Open(OpenError::Refused { path, problem }) => {
            let finding = problem.trim_end_matches(IncompleteState::WAY_OUT);
            format!("{}: {}", path.display(), finding.trim_end_matches("; "))
        }
        _ => error.to_string(),
    }
}

pub(super) fn refused(path: &Path, problem: String) -> OpenError {
    OpenError::Refused {
        path: path.to_owned(),
        problem,
    }
}

impl From<StorageError> for Unusable {
    fn from(error: StorageError) -> Unusable {
        match fault_of(error.failure().kind) {
            Some(fault) => Unusable::Store(fault, error.into()),
            None => Unusable::Other(error.into()),
        }
    }
}

impl From<OpenError> for Unusable {
    fn from(error: OpenError) -> Unusable {
        let fault = match &error {
            OpenError::Refused { .. } => Some(FaultKind::Corrupt),
            OpenError::Storage(cause) => fault_of(cause.failure().kind),
            OpenError::Io { .. } => None,
        };
        match fault {
            Some(fault) => Unusable::Store(fault, error.into()),
            None => Unusable::Other(error.into()),
        }
    }
}

impl From<WalError> for Unusable {
    fn from(error: WalError) -> Unusable {
        let fault = fault_of(error.kind());
        let has_gap = matches!(
            error,
            WalError::MissingSegment(_) | WalError::MissingEntry { .. }
        );

        let error = ConsensusStartError::Log(error).into();
        match fault {
            // A peer's newer store does not need the log's beginning.
            _ if has_gap => Unusable::Store(FaultKind::Corrupt, error),
            Some(fault) => Unusable::Log(fault, error),
            None => Unusable::Other(error),
        }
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

fn fault_of(kind: FailureKind) -> Option<FaultKind> {
    match kind {
        FailureKind::Corrupt => Some(FaultKind::Corrupt),
        FailureKind::Unreadable => Some(FaultKind::Unreadable),
        FailureKind::Full | FailureKind::Other => None,
    }
}
