//! From the file to a data directory.
//!
//! The changes are read in the order of their revisions. To be logged, each needs
//! the one before it of the same key; so there is an [`Index`] over all keys, some
//! 30 bytes for each, whatever the size of keys and values.
//!
//! A restored member has applied the first entry of a new cluster. Its raft log begins
//! after the state, so members that join later receive the state.

use super::file::{FileError, SnapshotFile, is_raised_revision, row_error};
use super::index::{Index, sort_by_user_key};
use super::schema::{self, Lease};
use crate::auth::table::Accounts;
use crate::lease::table::{Checkpoint, LeaseTable};
use crate::machine::members::{Identity, Start};
use crate::machine::{put_alarm, put_quota};
use crate::mvcc::{Earlier, FoundChange, Loader};
use crate::proto::etcdserverpb::{AlarmMember, Member};
use crate::proto::space::Quota;
use crate::storage::{Batch, Engine, NewDataDir, OpenError, Settings, StorageError};
use bytes::Bytes;
use prost::Message;
use std::io;
use std::path::Path;
use thiserror::Error;

/// Why there is no data directory.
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

impl From<crate::bolt::Error> for RestoreError {
    fn from(error: crate::bolt::Error) -> RestoreError {
        FileError::from(error).into()
    }
}

/// The cluster that a restore founds.
#[derive(Debug, Clone)]
pub struct Founding {
    pub identity: Identity,
    /// All members of the new cluster.
    pub members: Vec<Member>,
    /// By how much the revision is raised. If it is, all history up to there is
    /// compacted, so that clients which saw later revisions start over.
    pub raise_revision_by: i64,
}

/// The revision and the number of live keys of a restored store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    pub revision: i64,
    pub keys: usize,
}

/// Rows of leases and alarms in one write.
const ROWS_PER_BATCH: usize = 10_000;

/// The history's part of the work; the rest are the keys as they are now.
const HISTORY_PART: f64 = 0.8;

/// Changes that are read between two reports of how far the work is.
const CHANGES_PER_REPORT: u64 = 10_000;

/// Makes a data directory in `dir`, which must be missing or empty, or hold what an
/// interrupted restore has left. `report` is told now and then which part of the work is
/// done, from 0 to 1.
///
/// # Errors
/// After a failure the new files are removed.
pub fn restore(
    file: &SnapshotFile,
    dir: &Path,
    founding: &Founding,
    report: impl FnMut(f64),
) -> Result<Restored, RestoreError> {
    let new = NewDataDir::begin(dir)?;
    let engine = Engine::open(&new.state_dir(), &Settings::default())?;
    let restored = load(file, &engine, dir, founding.raise_revision_by, report)?;
    // Not in `load`: an import replays writes that etcd has accepted regardless of quotas.
    let mut rows = Batch::new();
    for quota in quotas(file)? {
        put_quota(&mut rows, &quota);
    }
    engine.write(rows)?;
    founding
        .identity
        .bootstrap(&engine, &founding.members, Start::NewCluster)?;
    drop(engine);
    new.finish().map_err(RestoreError::Finish)?;
    Ok(restored)
}

/// Fills an empty engine on the disk of `dir` with everything but the members.
pub fn load(
    file: &SnapshotFile,
    engine: &Engine,
    dir: &Path,
    raise_revision_by: i64,
    report: impl FnMut(f64),
) -> Result<Restored, RestoreError> {
    let revision = file.revision() + raise_revision_by;
    let compacted_revision = match raise_revision_by {
        0 => file.compacted_revision,
        _ => revision,
    };
    let sorts_in_memory = is_short_of_room(file, dir);
    let loader = match sorts_in_memory {
        true => Loader::for_sorted_keys(engine, compacted_revision),
        false => Loader::new(engine, compacted_revision),
    };
    let (keys, attached) = load_keys(file, loader, revision, sorts_in_memory, report)?;
    load_leases(file, engine, attached)?;
    load_alarms(file, engine)?;
    load_accounts(file, engine)?;
    Ok(Restored { revision, keys })
}

/// Sorting on disk reads the file sequentially and needs little memory. But it needs up
/// to the file's size beside the state, which can take twice that size.
fn is_short_of_room(file: &SnapshotFile, dir: &Path) -> bool {
    fail::fail_point!("restore_short_of_room", |_| true);
    rustix::fs::statvfs(dir)
        .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) / 4 < file.reader.byte_size())
}

/// Loads the key space. Returns the number of keys, and the keys with a lease.
fn load_keys(
    file: &SnapshotFile,
    mut loader: Loader<'_>,
    revision: i64,
    sorts_in_memory: bool,
    mut report: impl FnMut(f64),
) -> Result<(usize, Vec<(i64, Bytes)>), RestoreError> {
    let mut done = 0;
    let index = read_history(file, |found, earlier| {
        done += 1;
        if done % CHANGES_PER_REPORT == 0 {
            report(HISTORY_PART * done as f64 / file.changes as f64);
        }
        loader.log(found, earlier)
    })?;
    report(HISTORY_PART);
    let (mut keys, mut attached) = (0, Vec::new());
    let mut ahead = file.reader.read_ahead();
    let mut places = index.into_places();
    if sorts_in_memory {
        places = sort_by_user_key(places, &mut ahead)?;
    }
    for place in places {
        let found = place.find(&mut ahead)?;
        loader.last(&found)?;
        keys += usize::from(!found.change.is_tombstone);
        if found.lease != 0 {
            let key = Bytes::copy_from_slice(found.user_key);
            attached.push((found.lease, key));
        }
    }
    loader.finish(revision)?;
    Ok((keys, attached))
}

/// Visits each change with its predecessor. Returns the index of the last changes.
fn read_history<'f>(
    file: &'f SnapshotFile,
    mut visit: impl FnMut(&FoundChange<'_>, Option<Earlier<'_>>) -> Result<(), StorageError>,
) -> Result<Index<'f>, RestoreError> {
    let mut index = Index::new(&file.reader, file.keys_estimate);
    let mut cursor = file.reader.bucket(schema::KEY);
    let compacted = file.compacted_revision.max(1);
    let mut last = (compacted, 0);
    while let Some(entry) = cursor.next_entry()? {
        if is_raised_revision(entry.value) {
            continue;
        }
        let found = FoundChange::parse(entry.key, entry.value)
            .map_err(|problem| row_error(schema::KEY, entry.key, problem))?;
        let at = (found.change.main, found.change.sub);
        if at.0 > compacted {
            if !is_next(last, at) {
                let problem = "changes before it are missing";
                return Err(row_error(schema::KEY, entry.key, problem).into());
            }
            last = at;
        }
        let earlier = index.add(&found, &entry)?;
        if earlier.is_some_and(|earlier| !found.can_follow(&earlier.change)) {
            let problem = "the key is created a second time";
            return Err(row_error(schema::KEY, entry.key, problem).into());
        }
        visit(&found, earlier)?;
    }
    Ok(index)
}

/// Whether two changes are adjacent. Watches from the past rely on a history without gaps.
fn is_next((main, sub): (i64, u32), next: (i64, u32)) -> bool {
    match next.1 {
        0 => next.0 - 1 == main,
        next_sub => next.0 == main && next_sub - 1 == sub,
    }
}

/// Reads all that a restore would read, and refuses what it would refuse.
pub fn check(file: &SnapshotFile) -> Result<(), RestoreError> {
    read_history(file, |_, _| Ok(()))?;
    all_of::<Lease>(file, schema::LEASE)?;
    alarms(file)?;
    accounts(file)?;
    quotas(file)?;
    Ok(())
}

/// The quotas of prefixes in the file.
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
    while let Some(entry) = cursor.next_entry()? {
        let damaged = |problem: String| row_error(schema::LEASE, entry.key, problem);
        let lease = Lease::decode(entry.value).map_err(|error| damaged(error.to_string()))?;
        let granted = table.grant(&mut rows, lease.id, lease.ttl_seconds);
        granted.map_err(|error| damaged(error.to_string()))?;
        if lease.remaining_seconds > 0 {
            // Older than every checkpoint that follows.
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
        // As etcd: a key whose lease is gone stays.
        if table.contains(lease) {
            table.attach(&mut rows, key, lease, 0);
            write_if_large(engine, &mut rows)?;
        }
    }
    Ok(engine.write(rows)?)
}

/// They stay up until they are disarmed, as after a restore by etcdutl.
fn load_alarms(file: &SnapshotFile, engine: &Engine) -> Result<(), RestoreError> {
    let mut rows = Batch::new();
    for alarm in alarms(file)? {
        put_alarm(&mut rows, &alarm);
    }
    Ok(engine.write(rows)?)
}

fn alarms(file: &SnapshotFile) -> Result<Vec<AlarmMember>, FileError> {
    let mut alarms = Vec::new();
    let mut cursor = file.reader.bucket(schema::ALARM);
    while let Some(entry) = cursor.next_entry()? {
        let alarm = AlarmMember::decode(entry.key)
            .map_err(|error| row_error(schema::ALARM, entry.key, error.to_string()))?;
        alarms.push(alarm);
    }
    Ok(alarms)
}

fn load_accounts(file: &SnapshotFile, engine: &Engine) -> Result<(), RestoreError> {
    let mut rows = Batch::new();
    accounts(file)?.put(&mut rows);
    Ok(engine.write(rows)?)
}

fn accounts(file: &SnapshotFile) -> Result<Accounts, FileError> {
    let mut accounts = Accounts {
        is_enabled: false,
        revision: 0,
        users: all_of(file, schema::AUTH_USERS)?,
        roles: all_of(file, schema::AUTH_ROLES)?,
    };
    let mut cursor = file.reader.bucket(schema::AUTH);
    while let Some(entry) = cursor.next_entry()? {
        match entry.key {
            schema::AUTH_ENABLED => accounts.is_enabled = entry.value == [1],
            schema::AUTH_REVISION => {
                let revision = entry.value.try_into().map_err(|_| {
                    let problem = "not a revision";
                    row_error(schema::AUTH, entry.key, problem)
                })?;
                accounts.revision = u64::from_be_bytes(revision);
            }
            _ => {}
        }
    }
    // As etcd when it starts.
    accounts.revision = accounts.revision.max(1);
    Ok(accounts)
}

/// The messages of a bucket, in the order of their names.
fn all_of<M: Message + Default>(file: &SnapshotFile, bucket: &[u8]) -> Result<Vec<M>, FileError> {
    let mut messages = Vec::new();
    let mut cursor = file.reader.bucket(bucket);
    while let Some(entry) = cursor.next_entry()? {
        let message = M::decode(entry.value)
            .map_err(|error| row_error(bucket, entry.key, error.to_string()))?;
        messages.push(message);
    }
    Ok(messages)
}

fn write_if_large(engine: &Engine, rows: &mut Batch) -> Result<(), StorageError> {
    if rows.len() < ROWS_PER_BATCH {
        return Ok(());
    }
    engine.write(std::mem::take(rows))
}
