//! Converts a member's data directory in place into one on which etcd starts as the same member.
//!
//! ```text
//! stele's log:  ... ─────────────┬──────────────────────────┐
//!                          applied index                   last
//!      in the state, which       │  copied to etcd's log,   │
//!      becomes etcd's database   │  with the term and vote  │
//! ```
//!
//! etcd then finds what it would have after installing a snapshot: a database, a `.snap` file at
//! the same index, and the entries after it. So raft continues as after any restart, and the other
//! members can keep running.
//!
//! The new files are read back and compared before [`Conversion`] replaces stele's files.

mod fitness;

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

use crate::formats::snapshot::{
    self, PeerSnapshot, PeerSnapshotError, SaveError, SnapshotFile, snap_file,
};
use crate::formats::wal::{self, Entry, HardState, Losses, Wal, WalError, WalSettings};
use crate::proto::etcdserverpb::AlarmMember;
use crate::proto::peer::{RaftConfState, RaftSnapshot, RaftSnapshotMetadata};
use crate::state::log_id::LogId;
use crate::state::machine::members::{FIRST_ENTRY, Identity};
use crate::state::machine::version::Version;
use crate::state::machine::{Contents, is_just_installed};
use crate::state::mvcc::{ReadError, Store};
use crate::state::storage::data_dir::{Conversion, DirContent, MarkerFile, parent_of};
use crate::state::storage::{Engine, IncompleteState, OpenError, Settings, StorageError};
use fitness::Unfit;

/// bbolt's pages are written in pieces of this size.
const WRITE_BYTES: usize = 1 << 20;

#[derive(Debug, Error)]
pub(crate) enum ExportError {
    #[error(transparent)]
    Unfit(#[from] Unfit),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    State(#[from] PeerSnapshotError),
    #[error(
        "{0} has no raft log; pass the member's --wal-dir. If the member was restored and has \
         never run, restore the snapshot with etcd's etcdutl instead"
    )]
    NoLog(PathBuf),
    #[error(
        "the raft log and the state disagree about entry {0}, so they do not belong together; \
         remove this member from its cluster and add it again"
    )]
    OtherHistory(u64),
    #[error("cannot write {path}: {problem}; the directory still belongs to stele")]
    Write { path: PathBuf, problem: String },
    #[error("verification of {path} failed: {problem}; the directory still belongs to stele")]
    Check { path: PathBuf, problem: String },
}

/// The result of [`run`].
#[derive(Debug)]
pub(crate) enum Exported {
    Now(ExportSummary),
    /// An interrupted conversion was completed.
    Resumed,
    /// The directory was etcd's already.
    Before,
}

#[derive(Debug)]
pub(crate) struct ExportSummary {
    pub(crate) member_id: u64,
    pub(crate) revision: i64,
    pub(crate) database_bytes: u64,
    /// The cluster version, unless it is undecided.
    pub(crate) version: Option<Version>,
    pub(crate) alarms: Vec<AlarmMember>,
}

/// Converts the data directory `path`. `release` is the etcd that will run on it, as (major,
/// minor). `progress` is called with the written part of the database, from 0 to 1.
pub(crate) fn run(
    path: &Path,
    wal_dir: Option<&Path>,
    release: Option<(u32, u32)>,
    progress: impl FnMut(f64),
) -> Result<Exported, ExportError> {
    if Conversion::resume(path, wal_dir)? {
        return Ok(Exported::Resumed);
    }
    if DirContent::of(path)? == DirContent::Etcd {
        return Ok(Exported::Before);
    }
    let files = Conversion::begin(path, wal_dir)?;
    let summary = build(&files, release, progress)?;
    files.commit()?;
    Ok(Exported::Now(summary))
}

/// Writes and checks etcd's files. stele's files are closed when this returns.
fn build(
    files: &Conversion,
    release: Option<(u32, u32)>,
    progress: impl FnMut(f64),
) -> Result<ExportSummary, ExportError> {
    let dir = files.old_dir();
    if dir.diverged_file().exists() {
        return Err(Unfit::Diverged.into());
    }
    if dir.markers().path(MarkerFile::Forgot).exists() {
        return Err(Unfit::Forgot.into());
    }
    if let Some(state) = IncompleteState::find(&dir.state_dir())? {
        return Err(state.refusal("start the server on it first").into());
    }
    let engine = Arc::new(Engine::open_read_only(
        &dir.state_dir(),
        &Settings::default(),
    )?);
    if engine.wrong_data().is_some() {
        return Err(Unfit::Diverged.into());
    }
    let identity = Identity::load(&engine)?.ok_or(Unfit::Joining)?;
    let is_installed = is_just_installed(&engine)?;
    let store = Store::open_read_only(engine)?;
    let contents = Contents::read(&store.changes()?)?;
    fitness::check_state(identity.member_id, &contents, release)?;
    let applied = contents.applied;
    if applied == FIRST_ENTRY
        && store.revision() > 1
        && !dir.markers().path(MarkerFile::Origin).exists()
    {
        return Err(Unfit::JustRestored.into());
    }
    let losses = Losses::of(dir.markers().is_original());
    let (hard_state, entries) =
        read_log(files.old_wal_dir(), identity, applied, losses, is_installed)?;
    fitness::check_entries(&contents, &entries)?;

    files.prepare()?;
    let state = PeerSnapshot::of(store.changes()?)?;
    let database = files.new_database();
    let database_bytes = write_database(&state, &database, progress)?;
    check_database(&store, &database)?;

    let metadata = snapshot_metadata(&contents);
    let snap = files.new_snap_dir().join(snap_file::name(applied));
    let bytes = snap_file::encode(&RaftSnapshot {
        data: state.v2_store().into(),
        metadata: Some(metadata.clone()),
    });
    let written = create(&snap).and_then(|mut file| file.write_all(&bytes).and(file.sync_all()));
    written.map_err(|error| not_written(&snap, error))?;

    let owner = wal::Metadata {
        member_id: identity.member_id,
        cluster_id: identity.cluster_id,
        is_stele: false,
    };
    let log_dir = files.new_wal_dir();
    wal::create_for_etcd(&log_dir, owner, &metadata, &hard_state, &entries)
        .map_err(|error| not_written(&log_dir, error))?;
    let read = wal::WalReader::open(&log_dir)?.read(metadata.index + 1)?;
    if (read.hard_state, read.entries, read.snapshots)
        != (hard_state, entries, vec![contents.applied])
    {
        return Err(not_equal(&log_dir, "it differs from stele's log"));
    }
    Ok(ExportSummary {
        member_id: identity.member_id,
        revision: store.revision(),
        database_bytes,
        version: contents.version,
        alarms: contents.alarms,
    })
}

/// The hard state and the entries after `applied`, as a restart of stele would find them.
fn read_log(
    dir: &Path,
    identity: Identity,
    applied: LogId,
    losses: Losses,
    is_installed: bool,
) -> Result<(HardState, Vec<Entry>), ExportError> {
    let index = applied.index;
    let log = Wal::open(
        &WalSettings::on_disk(dir),
        identity.member_id,
        index,
        0,
        losses,
    )?;
    let log = log.ok_or_else(|| ExportError::NoLog(dir.to_owned()))?;
    let hard_state = log.hard_state_after(applied);
    let hard_state = hard_state.ok_or(ExportError::OtherHistory(index))?;
    let entries = match log.contains(applied) {
        true => log.read(index + 1, log.last_index() + 1, u64::MAX)?,
        false if losses == Losses::Refused && !is_installed => {
            return Err(log.behind_the_store().into());
        }
        false => Vec::new(),
    };
    Ok((hard_state, entries))
}

fn snapshot_metadata(contents: &Contents) -> RaftSnapshotMetadata {
    let LogId { index, term } = contents.applied;
    RaftSnapshotMetadata {
        index,
        term,
        conf_state: Some(RaftConfState {
            voters: contents.conf.voters.clone(),
            learners: contents.conf.learners.clone(),
            ..RaftConfState::default()
        }),
    }
}

/// Writes and syncs the database. Returns its size.
fn write_database(
    state: &PeerSnapshot,
    path: &Path,
    progress: impl FnMut(f64),
) -> Result<u64, ExportError> {
    let file = create(path).map_err(|error| not_written(path, error))?;
    let room = RefCell::new(Ok(()));
    let open = |total_bytes| {
        *room.borrow_mut() = snapshot::check_room(parent_of(path), total_bytes);
        let file = ReportingFile {
            file: &file,
            written_bytes: 0,
            total_bytes,
            progress,
        };
        BufWriter::with_capacity(WRITE_BYTES, file)
    };
    let saved = state.save(open, || room.borrow().is_ok());
    room.into_inner()
        .map_err(|error| not_written(path, error))?;
    let mut written = saved.map_err(|error| match error {
        SaveError::Write(error) => not_written(path, error),
        other => not_written(path, other),
    })?;
    let synced = written.flush().and_then(|()| file.sync_all());
    synced.map_err(|error| not_written(path, error))?;
    Ok(written.get_ref().total_bytes)
}

/// Reads the whole file, and compares its keys and their history with the store's.
fn check_database(store: &Store, path: &Path) -> Result<(), ExportError> {
    let file = SnapshotFile::open(path, false).map_err(|error| not_equal(path, error))?;
    snapshot::check(&file).map_err(|error| not_equal(path, error))?;
    let found = snapshot::hash_kv(&file, 0).map_err(|error| not_equal(path, error))?;
    let expected = store.hash_kv(0)?;
    if found != expected {
        let problem = format!("it has {found:?}, but the state has {expected:?}");
        return Err(not_equal(path, problem));
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn not_written(path: &Path, problem: impl ToString) -> ExportError {
    let (path, problem) = (path.to_owned(), problem.to_string());
    ExportError::Write { path, problem }
}

fn not_equal(path: &Path, problem: impl ToString) -> ExportError {
    let (path, problem) = (path.to_owned(), problem.to_string());
    ExportError::Check { path, problem }
}

/// A file that reports which part of it has been written.
struct ReportingFile<'f, P> {
    file: &'f File,
    written_bytes: u64,
    total_bytes: u64,
    progress: P,
}

impl<P: FnMut(f64)> io::Write for ReportingFile<'_, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.file.write(bytes)?;
        self.written_bytes += len as u64;
        (self.progress)(self.written_bytes as f64 / self.total_bytes as f64);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
