//! Writes the store's contents to a file in etcd's database format.
//!
//! The file's header contains the file's size, so a dry run computes the size first. The dry run
//! needs only the length of each record, so it avoids reading large values.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};

use prost::Message as _;
use thiserror::Error;

use super::schema::{self, JsonConfState, Lease};
use crate::formats::bolt::{BoltWriter, Layout};
use crate::proto::JsonMember;
use crate::state::log_id::LogId;
use crate::state::machine::Contents;
use crate::state::machine::version::Version;
use crate::state::mvcc::{ChangeKey, Changes, ReadError};
use crate::state::storage::StorageError;

/// Why a snapshot failed.
#[derive(Debug, Error)]
pub(crate) enum SaveError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot write the snapshot: {0}")]
    Write(#[from] io::Error),
    /// The caller has cancelled the snapshot.
    #[error("the snapshot was cancelled")]
    GivenUp,
}

impl From<StorageError> for SaveError {
    fn from(error: StorageError) -> SaveError {
        SaveError::Read(error.into())
    }
}

/// The number of rows between two calls of `go_on`.
const ROWS_PER_STEP: u64 = 64;

/// Writes the database. `open` receives the database's size in bytes and returns the output.
///
/// `go_on` is called regularly. It may sleep to free the processor for client requests, or return
/// false to cancel the snapshot.
pub(super) fn save<F: Write>(
    changes: &Changes,
    small_buckets: &Buckets,
    open: impl FnOnce(u64) -> F,
    go_on: impl FnMut() -> bool,
) -> Result<F, SaveError> {
    let (rows, go_on) = (Cell::new(0_u64), RefCell::new(go_on));
    let pace = || {
        let is_due = rows.replace(rows.get() + 1).is_multiple_of(ROWS_PER_STEP);
        if is_due && !go_on.borrow_mut()() {
            return Err(SaveError::GivenUp);
        }
        Ok(())
    };

    let mut dry_run = BoltWriter::dry_run();
    changes.visit_lens(pace, |key, len| {
        pace()?;
        Ok(dry_run.reserve(key.as_ref(), len)?)
    })?;
    let (_, layout) = end_with(dry_run, small_buckets)?;

    let mut writer = BoltWriter::new(open(layout.byte_size()), layout)?;
    changes.visit_paced(pace, |change| {
        pace()?;
        Ok(writer.put(change.key().as_ref(), change.record)?)
    })?;
    let (file, written) = end_with(writer, small_buckets)?;
    assert_eq!(written, layout, "the dry run saw the same pairs");
    Ok(file)
}

/// Rows by bucket and key.
pub(super) type Buckets = BTreeMap<&'static [u8], BTreeMap<Vec<u8>, Vec<u8>>>;

/// Ends etcd's `key` bucket, then writes all other buckets and finishes the file.
fn end_with<F: Write>(mut writer: BoltWriter<F>, buckets: &Buckets) -> io::Result<(F, Layout)> {
    writer.end_bucket(schema::KEY)?;
    let quotas = Some(schema::QUOTAS).filter(|name| buckets.contains_key(name));
    for name in schema::SMALL_BUCKETS.into_iter().chain(quotas) {
        for (key, value) in buckets.get(name).into_iter().flatten() {
            writer.put(key, value)?;
        }
        writer.end_bucket(name)?;
    }
    writer.finish()
}

/// The rows of all buckets except `key`. The file records `version` as its cluster version and,
/// from 3.6 on, as its storage version.
pub(super) fn small_buckets(
    changes: &Changes,
    contents: &Contents,
    version: Option<Version>,
) -> Buckets {
    let mut buckets = Buckets::new();
    let mut put = |bucket, key: &[u8], value: &[u8]| {
        let rows = buckets.entry(bucket).or_default();
        rows.insert(key.to_vec(), value.to_vec());
    };
    for lease in &contents.leases {
        let row = Lease {
            id: lease.id,
            ttl_seconds: lease.ttl_seconds,
            remaining_seconds: lease.remaining_seconds,
        };
        put(schema::LEASE, &row.id.to_be_bytes(), &row.encode_to_vec());
    }
    for alarm in &contents.alarms {
        put(schema::ALARM, &alarm.encode_to_vec(), b"");
    }
    for (at, quota) in (0_u64..).zip(&contents.quotas) {
        put(schema::QUOTAS, &at.to_be_bytes(), &quota.encode_to_vec());
    }

    let accounts = &contents.accounts;
    let (is_enabled, revision) = (u8::from(accounts.is_enabled), accounts.revision);
    put(schema::AUTH, schema::AUTH_ENABLED, &[is_enabled]);
    put(schema::AUTH, schema::AUTH_REVISION, &revision.to_be_bytes());
    for user in &accounts.users {
        put(schema::AUTH_USERS, &user.name, &user.encode_to_vec());
    }
    for role in &accounts.roles {
        put(schema::AUTH_ROLES, &role.name, &role.encode_to_vec());
    }

    let hex = |id: u64| format!("{id:x}").into_bytes();
    for member in &contents.members {
        let json = to_json(&JsonMember::from(member));
        put(schema::MEMBERS, &hex(member.id), &json);
    }
    for &id in &contents.removed {
        put(schema::MEMBERS_REMOVED, &hex(id), b"removed");
    }
    let conf_state = JsonConfState {
        voters: &contents.conf.voters,
        learners: &contents.conf.learners,
        auto_leave: false,
    };
    put(schema::META, schema::CONF_STATE, &to_json(&conf_state));

    if let Some(version) = version {
        put(
            schema::CLUSTER,
            schema::CLUSTER_VERSION,
            version.text().as_bytes(),
        );
    }
    if let Some(text) = version.and_then(storage_version) {
        put(schema::META, schema::STORAGE_VERSION_NAME, text.as_bytes());
    }
    let LogId { index, term } = contents.applied;
    put(schema::META, schema::APPLIED_INDEX, &index.to_be_bytes());
    put(schema::META, schema::APPLIED_TERM, &term.to_be_bytes());
    if changes.compacted_revision() >= 0 {
        // Mark the compaction as finished. The file never contains compacted rows, even if this
        // store is still removing them.
        let compacted = ChangeKey::new(changes.compacted_revision(), 0, false);
        put(schema::META, schema::COMPACT_SCHEDULED, compacted.as_ref());
        put(schema::META, schema::COMPACT_FINISHED, compacted.as_ref());
    }
    buckets
}

/// The storage version of a cluster's databases. etcd 3.6 introduced it, and treats a file without
/// it as 3.5.
pub(super) fn storage_version(cluster: Version) -> Option<String> {
    (cluster.release() >= (3, 6)).then(|| cluster.text())
}

pub(super) fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all fields are valid JSON")
}
