//! Creates a data directory from a snapshot file.
//!
//! The file's changes (puts and deletions) are read in revision order and written to the store's
//! log column. Each row there also contains the key's previous change. [`LastChanges`] finds that
//! change, using about 30 bytes of memory per key.
//!
//! A restored member starts as if it had applied the first entry of a new cluster. Its raft log
//! begins after that entry, so members that join later receive a snapshot.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use super::cluster::cluster_version;
use super::file::{FileError, SnapshotFile, is_bump_row, row_error, visit_rows};
use super::index::{LastChanges, sort_by_user_key};
use super::schema::{self, Lease};
use crate::proto::etcdserverpb::{AlarmMember, Member};
use crate::proto::space::Quota;
use crate::state::auth::table::Accounts;
use crate::state::lease::table::{Checkpoint, LeaseTable};
use crate::state::machine::members::{Identity, Start};
use crate::state::machine::version::Version;
use crate::state::machine::{HistoryId, ImportedCluster, forget_cluster, put_alarm};
use crate::state::mvcc::{Earlier, FoundChange, Loader, Store, bump_revision, put_quota};
use crate::state::storage::{Batch, Engine, NewDataDir, OpenError, Settings, StorageError};

/// Why a restore failed.
#[derive(Debug, Error)]
pub enum RestoreError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot finish the data directory: {0}")]
    Finish(#[source] io::Error),
}

/// The new cluster that a restore creates.
#[derive(Debug, Clone)]
pub(crate) struct Founding {
    pub identity: Identity,
    /// All members of the new cluster.
    pub members: Vec<Member>,
    /// The amount to add to the store's revision. If it is not 0, all history is also compacted,
    /// which makes clients reload any data that they cached after the snapshot was taken. The store
    /// gets the same revision and HashKV as one that etcdutl restores.
    pub raise_revision_by: i64,
}

/// The revision and the number of live keys of a restored store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    pub revision: i64,
    pub keys: usize,
}

/// The fraction of the progress bar for loading the history. Loading the live keys takes the rest.
const HISTORY_PART: f64 = 0.8;

/// The number of changes between two progress reports.
const CHANGES_PER_REPORT: u64 = 10_000;

/// Creates a data directory in `dir`, which must be missing, empty, or left by an interrupted
/// restore. `report` receives the progress, from 0 to 1. After an error the new files are removed.
pub(crate) fn restore(
    file: &SnapshotFile,
    dir: &Path,
    founding: &Founding,
    report: impl FnMut(f64),
) -> Result<Restored, RestoreError> {
    let new = NewDataDir::begin(dir)?;
    let engine = Arc::new(Engine::open(&new.state_dir(), &Settings::default())?);
    let restored = load(file, &engine, dir, founding.raise_revision_by, report)?;
    // Quotas are restored here and not in `load`, because an import also calls `load`. During an
    // import, a quota could reject replayed writes that etcd has already accepted.
    engine.write(quota_rows(file)?)?;
    let store = Store::open_read_only(engine)?;
    bootstrap(&store, cluster_version(file)?, founding)?;
    drop(store);
    new.finish().map_err(RestoreError::Finish)?;
    Ok(restored)
}

/// Gives a store the state that saving it and a [`restore`] with a bump would give, without the two
/// copies. Nothing else may use the engine. After an error, the store must be discarded.
pub(crate) fn restore_in_place(
    engine: &Arc<Engine>,
    founding: &Founding,
) -> Result<Restored, StorageError> {
    let version = forget_cluster(engine)?;
    let store = bump_revision(engine, founding.raise_revision_by)?;
    bootstrap(&store, version, founding)?;
    Ok(Restored {
        revision: store.revision(),
        keys: store.keys_total() as usize,
    })
}

/// Writes the new cluster, and makes the store durable. `version` is the old cluster's.
fn bootstrap(
    store: &Store,
    version: Option<Version>,
    founding: &Founding,
) -> Result<(), StorageError> {
    let engine = store.engine();
    let history_id = HistoryId::of_restored(&store.changes()?)?;

    // As in a converted cluster, the etcd that the data came from can still take it back.
    if let Some(version) = version.filter(Version::is_of_older_etcd) {
        let cluster = ImportedCluster {
            version: Some(version),
            ..ImportedCluster::default()
        };
        cluster.write(engine, None)?;
    }
    founding
        .identity
        .bootstrap(engine, &founding.members, Start::Restored(history_id))
}

/// Loads everything except the members into an empty engine. `dir` must be on the engine's disk.
pub fn load(
    file: &SnapshotFile,
    engine: &Engine,
    dir: &Path,
    raise_revision_by: i64,
    mut report: impl FnMut(f64),
) -> Result<Restored, RestoreError> {
    let raised = (raise_revision_by != 0).then(|| file.revision_bumped_by(raise_revision_by));
    let revision = raised.unwrap_or(file.revision());
    let compacted_revision = raised.unwrap_or(file.compacted_revision());
    let sorts_in_memory = is_short_of_room(file.reader.byte_size(), dir);
    let mut loader = match sorts_in_memory {
        true => Loader::for_sorted_keys(engine, compacted_revision),
        false => Loader::new(engine, compacted_revision),
    };
    if let Some(bumped) = raised.or(file.bumped_revision()) {
        loader.bump_row(bumped);
    }
    let mut done = 0;
    let index = read_history(file, |found, earlier| {
        done += 1;
        if done % CHANGES_PER_REPORT == 0 {
            report(HISTORY_PART * done as f64 / file.changes() as f64);
        }
        loader.log(found, earlier)
    })?;
    report(HISTORY_PART);

    let (mut keys, mut attached) = (0, Vec::new());
    let mut ahead = file.reader.read_ahead();
    let mut locations = index.into_locations();
    if sorts_in_memory {
        locations = sort_by_user_key(locations, &mut ahead)?;
    }
    for location in locations {
        let found = location.find(&mut ahead)?;
        loader.last(&found)?;
        keys += usize::from(!found.change.is_tombstone);
        if found.lease != 0 {
            let key = Bytes::copy_from_slice(found.user_key);
            attached.push((found.lease, key));
        }
    }
    loader.finish(revision)?;

    load_leases(file, engine, attached)?;
    engine.write(alarms_and_accounts(file)?)?;
    Ok(Restored { revision, keys })
}

/// Whether the disk lacks the space for an on-disk sort of the keys. Sorting on disk saves memory,
/// but its temporary files can be as large as the snapshot. In addition, the new state can be twice
/// as large as the snapshot.
pub(crate) fn is_short_of_room(snapshot_bytes: u64, dir: &Path) -> bool {
    fail::fail_point!("restore_short_of_room", |_| true);
    crate::state::storage::free_bytes(dir) / 4 < snapshot_bytes
}

/// Visits each change with its predecessor. Returns a map from each key to its last change.
fn read_history<'f>(
    file: &'f SnapshotFile,
    mut visit: impl FnMut(&FoundChange<'_>, Option<Earlier<'_>>) -> Result<(), StorageError>,
) -> Result<LastChanges<'f>, RestoreError> {
    let mut index = LastChanges::new(&file.reader, file.keys_estimate());
    let mut cursor = file.reader.bucket(schema::KEY);
    let compacted = file.compacted_revision().max(1);
    let mut last = (compacted, 0);
    while let Some(entry) = cursor.next_entry().map_err(FileError::from)? {
        if is_bump_row(entry.value) {
            continue;
        }
        let damaged = |problem| row_error(schema::KEY, entry.key, problem);
        let found = FoundChange::parse(entry.key, entry.value).map_err(damaged)?;
        let at = (found.change.main, found.change.sub);
        if at.0 > compacted {
            if !is_next(last, at) {
                return Err(damaged("changes before it are missing").into());
            }
            last = at;
        }
        let earlier = index.add(&found, &entry)?;
        if earlier.is_some_and(|earlier| !found.can_follow(&earlier.change)) {
            return Err(damaged("the key is created a second time").into());
        }
        visit(&found, earlier)?;
    }
    Ok(index)
}

/// Whether the second change directly follows the first. Watchers need a history without gaps.
fn is_next((main, sub): (i64, u32), next: (i64, u32)) -> bool {
    match next.1 {
        0 => next.0 - 1 == main,
        next_sub => next.0 == main && next_sub - 1 == sub,
    }
}

/// Validates the file as a restore would, but writes nothing.
pub(crate) fn check(file: &SnapshotFile) -> Result<(), RestoreError> {
    read_history(file, |_, _| Ok(()))?;
    all_of::<Lease>(file, schema::LEASE)?;
    alarms_and_accounts(file)?;
    quotas(file)?;
    cluster_version(file)?;
    Ok(())
}

/// The rows of the file's quotas, which [`load`] leaves out.
pub(crate) fn quota_rows(file: &SnapshotFile) -> Result<Batch, FileError> {
    let mut rows = Batch::new();
    for quota in quotas(file)? {
        put_quota(&mut rows, &quota);
    }
    Ok(rows)
}

/// Reads the prefix quotas from the file.
pub fn quotas(file: &SnapshotFile) -> Result<Vec<Quota>, FileError> {
    all_of(file, schema::QUOTAS)
}

fn load_leases(
    file: &SnapshotFile,
    engine: &Engine,
    attached: Vec<(i64, Bytes)>,
) -> Result<(), RestoreError> {
    let mut table = LeaseTable::default();
    let mut rows = Batch::new();
    let mut cursor = file.reader.bucket(schema::LEASE);
    while let Some(entry) = cursor.next_entry().map_err(FileError::from)? {
        let damaged = |problem: String| row_error(schema::LEASE, entry.key, problem);
        let lease = Lease::decode(entry.value).map_err(|error| damaged(error.to_string()))?;
        let granted = table.grant(&mut rows, lease.id, lease.ttl_seconds);
        granted.map_err(|error| damaged(error.to_string()))?;
        if lease.remaining_seconds > 0 {
            // Term 0 lets any later checkpoint replace this one.
            let last = Checkpoint {
                remaining_seconds: lease.remaining_seconds,
                term: 0,
                sequence: 0,
            };
            table.checkpoint(&mut rows, lease.id, last);
        }
        write_if_large(engine, &mut rows)?;
    }
    for (lease, key) in attached {
        // As in etcd, a key whose lease does not exist is kept.
        if table.contains(lease) {
            table.attach(&mut rows, key, lease, 0);
            write_if_large(engine, &mut rows)?;
        }
    }
    Ok(engine.write(rows)?)
}

/// Converts the alarms, users and roles. As with etcdutl, alarms stay active after a restore.
fn alarms_and_accounts(file: &SnapshotFile) -> Result<Batch, FileError> {
    let mut rows = Batch::new();
    for alarm in alarms(file)? {
        put_alarm(&mut rows, &alarm);
    }
    accounts(file)?.put(&mut rows);
    Ok(rows)
}

pub(super) fn alarms(file: &SnapshotFile) -> Result<Vec<AlarmMember>, FileError> {
    let mut alarms = Vec::new();
    visit_rows(&file.reader, schema::ALARM, |key, _| {
        alarms.push(AlarmMember::decode(key)?);
        Ok(())
    })?;
    Ok(alarms)
}

pub(super) fn accounts(file: &SnapshotFile) -> Result<Accounts, FileError> {
    let mut accounts = Accounts {
        is_enabled: false,
        // As in etcd, the auth revision is at least 1.
        revision: 1,
        users: all_of(file, schema::AUTH_USERS)?,
        roles: all_of(file, schema::AUTH_ROLES)?,
    };
    visit_rows(&file.reader, schema::AUTH, |key, value| {
        if key == schema::AUTH_ENABLED {
            accounts.is_enabled = value == [1];
        } else if key == schema::AUTH_REVISION {
            let revision = value.try_into().map_err(|_| "invalid revision")?;
            accounts.revision = u64::from_be_bytes(revision).max(1);
        }
        Ok(())
    })?;
    Ok(accounts)
}

/// Decodes all values of a bucket.
pub(super) fn all_of<M: Message + Default>(
    file: &SnapshotFile,
    bucket: &[u8],
) -> Result<Vec<M>, FileError> {
    let mut messages = Vec::new();
    visit_rows(&file.reader, bucket, |_, value| {
        messages.push(M::decode(value)?);
        Ok(())
    })?;
    Ok(messages)
}

fn write_if_large(engine: &Engine, rows: &mut Batch) -> Result<(), StorageError> {
    if !rows.is_full() {
        return Ok(());
    }
    engine.write(std::mem::take(rows))
}
