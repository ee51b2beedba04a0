//! Writes a store as etcd's database.
//!
//! The file begins with its own size, so a dry run comes first. It needs only the lengths
//! of the records: it reads neither large values nor the sorted records.

use super::schema::{self, ConfState, Lease, Member};
use crate::auth::table::Accounts;
use crate::bolt::{Layout, Writer};
use crate::machine::Contents;
use crate::mvcc::{ChangeKey, Changes, ReadError};
use crate::proto::authpb::{Role, User};
use crate::proto::etcdserverpb::AlarmMember;
use crate::storage::StorageError;
use prost::Message as _;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use thiserror::Error;

/// Why a snapshot failed.
#[derive(Debug, Error)]
pub enum SaveError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot write the snapshot: {0}")]
    Write(#[from] io::Error),
    /// The caller has ended the work.
    #[error("the snapshot was given up")]
    GivenUp,
}

impl From<StorageError> for SaveError {
    fn from(error: StorageError) -> SaveError {
        SaveError::Read(error.into())
    }
}

/// Rows between two calls of `go_on`.
const ROWS_PER_STEP: u64 = 64;

/// Writes the database to the output that `open` returns for its size in bytes.
///
/// `go_on` is called regularly. It may sleep to leave the processor to clients, and
/// returns false to end the work.
pub(super) fn save<F: Write>(
    changes: &Changes,
    open: impl FnOnce(u64) -> F,
    go_on: impl FnMut() -> bool,
) -> Result<F, SaveError> {
    let contents = Contents::read(changes)?;
    let mut small_buckets = Vec::from(small_buckets(changes, &contents));
    if !contents.quotas.is_empty() {
        let quotas = (0_u64..).zip(&contents.quotas);
        let pairs = quotas.map(|(at, quota)| (at.to_be_bytes().to_vec(), quota.encode_to_vec()));
        small_buckets.push((schema::QUOTAS, pairs.collect()));
    }
    let (rows, go_on) = (Cell::new(0_u64), RefCell::new(go_on));
    let pace = || {
        let is_due = rows.replace(rows.get() + 1).is_multiple_of(ROWS_PER_STEP);
        if is_due && !go_on.borrow_mut()() {
            return Err(SaveError::GivenUp);
        }
        Ok(())
    };

    let mut dry_run = Writer::dry_run();
    dry_run.bucket(schema::KEY)?;
    changes.visit_lens(pace, |key, len| {
        pace()?;
        Ok(dry_run.reserve(key.as_ref(), len)?)
    })?;
    let (_, layout) = end_with(dry_run, &small_buckets)?;

    let mut writer = Writer::with_layout(open(layout.byte_size()), layout)?;
    writer.bucket(schema::KEY)?;
    changes.visit_paced(pace, |change| {
        pace()?;
        Ok(writer.put(change.key().as_ref(), change.record)?)
    })?;
    let (file, written) = end_with(writer, &small_buckets)?;
    assert_eq!(written, layout, "the dry run saw the same pairs");
    Ok(file)
}

fn end_with<F: Write>(
    mut writer: Writer<F>,
    buckets: &[(&[u8], Pairs)],
) -> io::Result<(F, Layout)> {
    for (name, pairs) in buckets {
        writer.bucket(name)?;
        for (key, value) in pairs {
            writer.put(key, value)?;
        }
    }
    writer.end()
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// All buckets except the keys.
fn small_buckets(changes: &Changes, contents: &Contents) -> [(&'static [u8], Pairs); 9] {
    let lease = |lease: &crate::lease::table::LeaseTime| {
        let message = Lease {
            id: lease.id,
            ttl_seconds: lease.ttl_seconds,
            remaining_seconds: lease.remaining_seconds,
        };
        (lease.id.to_be_bytes().to_vec(), message.encode_to_vec())
    };
    let alarm = |alarm: &AlarmMember| (alarm.encode_to_vec(), Vec::new());
    let member = |member: &crate::proto::etcdserverpb::Member| {
        (
            schema::member_key(member.id),
            to_json(&Member::from(member)),
        )
    };
    let user = |user: &User| (user.name.clone().into(), user.encode_to_vec());
    let role = |role: &Role| (role.name.clone().into(), role.encode_to_vec());
    let removed = |&id: &u64| (schema::member_key(id), b"removed".to_vec());
    let version = (
        schema::CLUSTER_VERSION.to_vec(),
        schema::STORAGE_VERSION.into(),
    );
    [
        (schema::LEASE, contents.leases.iter().map(lease).collect()),
        (schema::ALARM, contents.alarms.iter().map(alarm).collect()),
        (schema::AUTH, auth(&contents.accounts)),
        (
            schema::AUTH_USERS,
            contents.accounts.users.iter().map(user).collect(),
        ),
        (
            schema::AUTH_ROLES,
            contents.accounts.roles.iter().map(role).collect(),
        ),
        (
            schema::MEMBERS,
            contents.members.iter().map(member).collect(),
        ),
        (
            schema::MEMBERS_REMOVED,
            contents.removed.iter().map(removed).collect(),
        ),
        (schema::CLUSTER, Pairs::from([version])),
        (schema::META, meta(changes, contents)),
    ]
}

fn auth(accounts: &Accounts) -> Pairs {
    let is_enabled = vec![u8::from(accounts.is_enabled)];
    let revision = accounts.revision.to_be_bytes().to_vec();
    Pairs::from([
        (schema::AUTH_ENABLED.to_vec(), is_enabled),
        (schema::AUTH_REVISION.to_vec(), revision),
    ])
}

fn meta(changes: &Changes, contents: &Contents) -> Pairs {
    let (index, term) = contents.applied;
    let mut meta = Pairs::new();
    let mut put = |name: &[u8], value: Vec<u8>| meta.insert(name.to_vec(), value);
    put(schema::APPLIED_INDEX, index.to_be_bytes().to_vec());
    put(schema::APPLIED_TERM, term.to_be_bytes().to_vec());
    put(
        schema::CONF_STATE,
        to_json(&ConfState::from(&contents.conf)),
    );
    put(schema::STORAGE_VERSION_NAME, schema::STORAGE_VERSION.into());
    if changes.compacted_revision() >= 0 {
        // The file has no compacted rows, even if their removal is still running here.
        let compacted = ChangeKey::new(changes.compacted_revision(), 0, false);
        put(schema::COMPACT_SCHEDULED, compacted.as_ref().to_vec());
        put(schema::COMPACT_FINISHED, compacted.as_ref().to_vec());
    }
    meta
}

fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("numbers, texts and lists are JSON")
}
