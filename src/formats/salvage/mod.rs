//! Makes a snapshot file of all that is sound in a data directory, and lists what is lost.
//!
//! ```text
//! store ── sound rows ──> copy ──> file ──> whole store ──> snapshot file
//! log ──── entries up to the first gap ─────────┘
//! ```
//!
//! The way through the first file builds the derived rows and checks the history, as any restore
//! does. If something is lost, a second attempt starts from a flush before the damaged files were
//! written. The directory is only read. Everything that may differ from the member's last state is
//! in the list of losses.

mod doubts;
mod losses;

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use thiserror::Error;

use crate::formats::entries::EntryDecoder;
use crate::formats::snapshot::{
    self, ClusterRows, FileError, RestoreError, SaveError, SnapshotFile,
};
use crate::formats::wal::{LogRemains, WalError};
use crate::proto::etcdserverpb::AlarmType;
use crate::state::auth::table::AuthTable;
use crate::state::machine::members::Identity;
use crate::state::machine::reply::Audience;
use crate::state::machine::{ApplyFault, Machine};
use crate::state::mvcc::{self, ReadError, Store, StoreLosses, applied_in};
use crate::state::storage::data_dir::{DamagedDir, parent_of};
use crate::state::storage::{DamagedStore, Engine, NewDataDir, OpenError, Settings, StorageError};
use losses::LossReport;

/// Staged changes are written to the store when they reach this size.
const MAX_STAGED_BYTES: usize = 1 << 20;

#[derive(Debug, Error)]
pub(crate) enum SalvageError {
    #[error(
        "nothing can be saved: the store is unusable ({0}), and the raft log lacks the first entry; \
         restore a snapshot or the directory of another member"
    )]
    Nothing(String),
    #[error("cannot apply entry {0} of the raft log: {1}; use the release of stele that wrote it")]
    Entry(u64, String),
    #[error("cannot write temporary files in the new data directory: {0}")]
    Scratch(#[from] io::Error),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Save(#[from] SaveError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Load(#[from] RestoreError),
}

pub(crate) struct Salvaged {
    /// It has no name, and disappears when it is dropped.
    pub(crate) file: SnapshotFile,
    /// One line for each loss.
    pub(crate) losses: Vec<String>,
}

/// Reads the data directory `source`. Temporary files go to `target`, which must be free for a
/// restore, and is free again afterwards. The thread needs
/// [`ENTRY_STACK_BYTES`](crate::formats::entries::ENTRY_STACK_BYTES).
pub(crate) fn run(
    source: &Path,
    wal_dir: Option<&Path>,
    target: &Path,
    warn: impl FnOnce(&str),
) -> Result<Salvaged, SalvageError> {
    let mut source = DamagedDir::open(source)?;
    source.wal = wal_dir.map_or(source.wal, Path::to_owned);
    // How much of the store is garbage shows only in the copy, so this is no reason to refuse.
    if let Err(error) = snapshot::check_room(target, file_bytes(&source.store)) {
        warn(&format!("the restore will probably fail: {error}"));
    }

    // After a crash, the next restore removes what is in this folder.
    let target = NewDataDir::begin(target)?;
    let scratch = target.state_dir();
    std::fs::create_dir_all(&scratch)?;

    let store = DamagedStore::open(&source.store, &scratch);
    let salvaged = attempt(&source, store.as_ref(), &scratch)?;
    if !salvaged.losses.is_empty()
        && let Ok(store) = store
        && let Some(earlier) = store.before_damage()?
    {
        match attempt(&source, Ok(&earlier), &scratch) {
            Ok(whole) if whole.losses.is_empty() => return Ok(whole),
            Ok(_) | Err(SalvageError::Nothing(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(salvaged)
}

/// The size of the files in `dir`. A damaged directory may have some that cannot be measured.
fn file_bytes(dir: &Path) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| Some(entry.metadata().ok()?.len()));
    sizes.sum()
}

fn attempt(
    source: &DamagedDir,
    store: Result<&DamagedStore, &StorageError>,
    scratch: &Path,
) -> Result<Salvaged, SalvageError> {
    let (copy_dir, copy) = empty_engine(scratch)?;
    let lost = store.map_or_else(|_| Ok(StoreLosses::default()), |it| mvcc::rescue(it, &copy))?;
    let applied = applied_in(&*copy)?;
    let member_id = Identity::load(&copy)?.map(|identity| identity.member_id);
    let log = LogRemains::read(&source.wal, member_id, applied)?;
    let mut losses = LossReport::new(lost, source.mark.as_deref());
    if applied.index == 0 && !losses.store.is_applied_unknown {
        let reason = store.map_or_else(ToString::to_string, |_| "it is empty".to_owned());
        if log.entries.first().is_none_or(|first| first.index != 1) {
            return Err(SalvageError::Nothing(reason));
        }
        losses.add_whole_store(&reason);
    }
    let base = save(&Store::open(copy)?.0, scratch)?;
    if applied.index == 1 && base.revision() > 1 && !source.has_run && !log.entries.is_empty() {
        losses.add_doubt("the store was restored, and the raft log may be from before that");
    }
    copy_dir.close()?;

    let (dir, engine) = empty_engine(scratch)?;
    snapshot::check_room_to_load(scratch, &base)?;
    snapshot::load(&base, &engine, dir.path(), 0, |_| {})?;
    engine.write(snapshot::quota_rows(&base)?)?;
    ClusterRows::read(&base)?.cluster.write(&engine, None)?;
    drop(base);
    replay(engine.clone(), &log, &mut losses)?;
    let store = settle(engine, &mut losses)?;
    Ok(Salvaged {
        file: save(&store, scratch)?,
        losses: losses.lines(),
    })
}

/// Applies the entries up to the first gap. That includes those beyond the log's commit index,
/// which lags behind the acknowledged writes.
fn replay(
    engine: Arc<Engine>,
    log: &LogRemains,
    losses: &mut LossReport,
) -> Result<(), SalvageError> {
    let (mut machine, store) = Machine::open(engine)?;
    let mut is_stopped = losses.store.is_applied_unknown;
    for entry in &log.entries {
        let (index, term, last) = (entry.index, entry.term, machine.last_applied());
        if index == last.index {
            is_stopped |= term != last.term;
            continue;
        }
        is_stopped |= index != last.index + 1 || term < last.term;
        let command = EntryDecoder::default().command(entry);
        match command.map_err(|error| SalvageError::Entry(index, error.to_string()))? {
            None if is_stopped => {}
            None => machine.skip(index, term),
            Some(command) if is_stopped => losses.doubts.skipped(&command),
            Some(command) => {
                let reply = machine
                    .apply_for(Audience::Nobody, index, term, &command)
                    .map_err(|fault| match fault {
                        ApplyFault::Storage(error) => error.into(),
                        ApplyFault::Unknown(error) => SalvageError::Entry(index, error.to_string()),
                    })?;
                losses.doubts.applied(
                    index,
                    &command,
                    reply.is_ok(),
                    store.has_quotas(),
                    &mut losses.store,
                );
            }
        }
        if machine.staged_bytes() >= MAX_STAGED_BYTES {
            machine.commit()?;
        }
    }
    machine.commit()?;
    if machine
        .published()
        .alarms()
        .iter()
        .any(|it| it.alarm() == AlarmType::Corrupt)
    {
        losses.add_doubt("the cluster has a CORRUPT alarm, so any key may be wrong; the result refuses writes until `etcdctl alarm disarm`");
    }
    losses.add_entries(machine.last_applied().index, log);
    Ok(())
}

/// Deletes the keys whose values are still lost, and decides whether auth is on.
fn settle(engine: Arc<Engine>, losses: &mut LossReport) -> Result<Store, SalvageError> {
    let mut auth = AuthTable::open(&*engine)?;
    let (store, mut writer) = Store::open(engine)?;
    let (applied, lost) = (writer.last_applied(), &mut losses.store);
    if !lost.valueless.is_empty() {
        let mut staged = writer.begin();
        for key in std::mem::take(&mut lost.valueless) {
            if staged.get(&key)?.is_some_and(|pair| pair.value.is_empty()) {
                lost.outdated.remove(&key);
                lost.valueless.insert(key);
            }
        }
        staged.delete_keys(lost.valueless.clone())?;
        staged.finish();
        writer.commit(applied.index, applied.term)?;
        // No read of an old revision may see the empty values.
        lost.history.end = writer.revision();
        if writer.compacted_revision() < lost.history.end {
            writer.compact(lost.history.end)?;
        }
    }
    losses.is_auth_on = auth.permissions().is_enabled();
    if losses.has_lost_accounts() {
        // It may have been on. But without root, nobody could repair the accounts.
        auth.disable(&mut writer);
        losses.is_auth_on = auth.enable(&mut writer).is_ok();
    }
    writer.commit(applied.index, applied.term)?;
    Ok(store)
}

fn empty_engine(scratch: &Path) -> Result<(tempfile::TempDir, Arc<Engine>), SalvageError> {
    let dir = tempfile::tempdir_in(scratch)?;
    let engine = Engine::open(&dir.path().join("state"), &Settings::default())?;
    Ok((dir, Arc::new(engine)))
}

fn save(store: &Store, scratch: &Path) -> Result<SnapshotFile, SalvageError> {
    // On NFS, an open file in `scratch` would prevent its removal.
    let (mut file, mut written) = (tempfile::tempfile_in(parent_of(scratch))?, Ok(()));
    let mut is_first = true;
    let write = |piece: snapshot::Piece| {
        if std::mem::take(&mut is_first) {
            written = snapshot::check_room_for_stream(scratch, &piece);
        }
        if written.is_ok() {
            written = file.write_all(&piece.bytes);
        }
        written.is_ok()
    };
    let streamed = snapshot::stream(&store.changes()?, || true, write);
    written?;
    streamed?;
    Ok(SnapshotFile::of_locked(&file)?)
}
