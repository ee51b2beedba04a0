//! Compares the snapshot files of a cluster's members.
//!
//! All replicated data is compared, in a form that does not depend on the program that wrote it.
//! Four things are left out, because they can differ between healthy members:
//!
//! - The remaining time of a lease. etcd stores it only from cluster version 3.6 on.
//! - The buckets `meta` and `cluster`. They describe the file.
//! - The order of a role's permissions that begin at the same key.
//! - Password hashes with different salts. Each member of etcd 3.4 made its own hash. A member that
//!   has missed a change of a password still differs in its auth revision.
//!
//! Files that were saved while clients wrote differ in their newest changes. The keys are therefore
//! hashed at a revision that all files have. Other data has no revisions, so the caller must find
//! out whether a difference in it is lasting or temporary.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};

use super::hash::hash_of_keys;
use super::restore::{accounts, alarms, all_of, quotas};
use super::schema::{self, Lease};
use super::{ClusterRows, FileError, HashError, SnapshotFile};
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb::Member;
use crate::proto::space::WriteRate;
use crate::state::auth::table::StoredUser;
use crate::state::auth::table::has_no_password;

/// A bcrypt hash has this length, and begins with this many bytes of version, cost and salt.
const BCRYPT_LEN: usize = 60;
const BCRYPT_SALT_END: usize = 29;

/// The value of an item that a member cannot tell.
pub(crate) const NOT_COMPARED: &str = "not compared";

/// Where a member's list of members is read.
#[derive(Debug, Clone)]
pub(crate) enum MemberSource {
    File,
    /// Before 3.6, etcd's database may have stale rows of members. This is the list that the member
    /// serves, which lacks the removed members.
    Served(Vec<Member>),
    /// A learner that runs such an etcd serves no list.
    Unknown,
}

impl MemberSource {
    fn knows(&self, item: &str) -> bool {
        match self {
            MemberSource::File => true,
            _ if item.starts_with("removed member ") => false,
            MemberSource::Served(_) => true,
            MemberSource::Unknown => !item.starts_with("member "),
        }
    }
}

/// One item in which the files differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DifferingItem {
    /// The item's name, such as `user alice`.
    pub item: String,
    /// Its value in each file, or `None` if the file lacks it.
    pub values: Vec<Option<String>>,
}

/// The result of comparing files.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The revision up to which the keys were compared. `None` if the files are compacted to
    /// different revisions, because their hashes are then not comparable.
    pub revision: Option<i64>,
    /// Set if the hashes of the keys differ. Such a difference is never temporary.
    pub keys: Option<DifferingItem>,
    pub others: Vec<DifferingItem>,
}

/// Compares the files, each of which has one source. Also returns the users whose passwords could not be
/// compared.
pub(crate) fn compare(
    files: &[SnapshotFile],
    sources: &[MemberSource],
) -> Result<(Comparison, Vec<String>), HashError> {
    let salted = differently_salted(files)?;
    let items = files.iter().zip(sources);
    let items = items.map(|(file, source)| items_of(file, source, &salted));
    let items: Vec<_> = items.collect::<Result<_, _>>()?;
    let names: BTreeSet<&String> = items.iter().flat_map(BTreeMap::keys).collect();
    let others = names.into_iter().filter_map(|name| {
        let values = items.iter().zip(sources);
        let values = values.map(|(items, source)| match source.knows(name) {
            true => items.get(name).cloned(),
            false => Some(NOT_COMPARED.to_owned()),
        });
        difference(name, values.collect())
    });
    let mut comparison = Comparison {
        others: others.collect(),
        ..Comparison::default()
    };
    let compacted: BTreeSet<i64> = files.iter().map(SnapshotFile::compacted_revision).collect();
    if compacted.len() == 1
        && let Some(revision) = files.iter().map(SnapshotFile::revision).min()
    {
        let hash =
            |file| hash_of_keys(file, revision).map(|found| Some(format!("hash {}", found.hash)));
        let hashes = files.iter().map(hash).collect::<Result<_, _>>()?;
        comparison.revision = Some(revision);
        comparison.keys = difference(&format!("keys up to revision {revision}"), hashes);
    }
    Ok((comparison, salted.into_iter().collect()))
}

/// The users whose password hashes differ between the files, and only where their salts differ.
fn differently_salted(files: &[SnapshotFile]) -> Result<BTreeSet<String>, FileError> {
    let mut hashes = BTreeMap::<String, BTreeSet<Vec<u8>>>::new();
    for file in files {
        for user in accounts(file)?.users {
            let of_user = hashes.entry(quoted(&user.name));
            of_user.or_default().insert(user.password.to_vec());
        }
    }
    hashes.retain(|_, hashes| {
        let of_bcrypt = hashes.iter().filter(|hash| hash.len() == BCRYPT_LEN);
        let salts: BTreeSet<_> = of_bcrypt.map(|hash| &hash[..BCRYPT_SALT_END]).collect();
        hashes.len() > 1 && salts.len() == hashes.len()
    });
    Ok(hashes.into_keys().collect())
}

/// The item with its values, unless all members that can tell have the same value.
pub(crate) fn difference(item: &str, values: Vec<Option<String>>) -> Option<DifferingItem> {
    let known = values.iter().map(Option::as_deref);
    let known: BTreeSet<_> = known.filter(|value| *value != Some(NOT_COMPARED)).collect();
    let differs = known.len() > 1;
    differs.then(|| DifferingItem {
        item: item.to_owned(),
        values,
    })
}

/// Everything except the keys, as a map from each item's name to its value.
fn items_of(
    file: &SnapshotFile,
    source: &MemberSource,
    salted: &BTreeSet<String>,
) -> Result<BTreeMap<String, String>, FileError> {
    let mut items = BTreeMap::new();
    let mut add = |name: String, value: String| items.insert(name, value);
    add("revision".into(), file.revision().to_string());
    add(
        "compacted revision".into(),
        file.compacted_revision().to_string(),
    );
    if let Some(revision) = file.bumped_revision() {
        let name = "row of --bump-revision, which counts in HashKV; remove \
            a member that lacks it, and add it again";
        add(name.into(), format!("revision {revision}"));
    }
    for lease in all_of::<Lease>(file, schema::LEASE)? {
        add(
            format!("lease {:016x}", lease.id),
            format!("TTL {}", lease.ttl_seconds),
        );
    }
    for alarm in alarms(file)? {
        add(
            format!("alarm {} of member {:x}", alarm.alarm, alarm.member_id),
            alarm.alarm().as_str_name().into(),
        );
    }
    for quota in quotas(file)? {
        if let Some(rate) = WriteRate::from_stored(&quota) {
            let limit = format!("{} bytes per second", rate.bytes_per_second);
            add(format!("write rate {}", quoted(&rate.prefix)), limit);
            continue;
        }
        let limits = format!("{} keys, {} bytes", quota.max_keys, quota.max_bytes);
        add(format!("quota {}", quoted(&quota.prefix)), limits);
    }
    let accounts = accounts(file)?;
    add("auth enabled".into(), accounts.is_enabled.to_string());
    add("auth revision".into(), accounts.revision.to_string());
    for user in &accounts.users {
        let name = quoted(&user.name);
        add(
            format!("user {name}"),
            describe_user(user, salted.contains(&name)),
        );
    }
    for role in &accounts.roles {
        add(
            format!("role {}", quoted(&role.name)),
            describe_permissions(&role.key_permission),
        );
    }
    let cluster = ClusterRows::read(file)?.cluster;
    let members = match source {
        MemberSource::Served(members) => members.clone(),
        _ => cluster.members,
    };
    for member in members {
        add(format!("member {:x}", member.id), describe_member(member));
    }
    for id in cluster.removed {
        add(format!("removed member {id:x}"), "removed".into());
    }
    Ok(items)
}

/// Shows a key or a name in quotes, with invisible characters escaped. A long one is cut, and its
/// checksum tells it from others with the same beginning.
pub(crate) fn quoted(name: &[u8]) -> String {
    const MAX_SHOWN: usize = 200;
    let start = match str::from_utf8(name) {
        Ok(text) if text.len() <= MAX_SHOWN => return format!("{text:?}"),
        Ok(text) => format!("{:?}", &text[..text.floor_char_boundary(MAX_SHOWN)]),
        Err(_) if name.len() <= MAX_SHOWN => return format!("\"{}\"", name.escape_ascii()),
        Err(_) => format!("\"{}\"", name[..MAX_SHOWN].escape_ascii()),
    };
    let checksum = crc32c::crc32c(name);
    format!("{start}... ({} bytes with CRC {checksum:08x})", name.len())
}

pub(crate) fn describe_member(mut member: Member) -> String {
    member.peer_ur_ls.sort();
    member.client_ur_ls.sort();
    let role = if member.is_learner {
        "learner"
    } else {
        "voter"
    };
    let (name, peer, client) = (member.name, member.peer_ur_ls, member.client_ur_ls);
    format!("{role} {name:?}, peer URLs {peer:?}, client URLs {client:?}")
}

/// Shows a digest in place of the password's hash, which should not end up in a terminal's log.
fn describe_user(user: &StoredUser, has_own_salt: bool) -> String {
    let roles = Vec::from_iter(user.roles.iter().map(|role| quoted(role))).join(", ");
    if has_no_password(user) {
        return format!("roles [{roles}], no password");
    }
    if has_own_salt {
        return format!("roles [{roles}], a password");
    }
    let digest = digest(&SHA256, &user.password);
    let start = digest
        .as_ref()
        .first_chunk()
        .expect("a digest has 32 bytes");
    let start = u64::from_be_bytes(*start);
    format!("roles [{roles}], password digest {start:016x}")
}

pub(crate) fn describe_permissions(permissions: &[Permission]) -> String {
    let mut permissions: Vec<String> = permissions
        .iter()
        .map(|each| {
            let key = quoted(&each.key);
            let end = quoted(&each.range_end);
            format!("type {} from {key} to {end}", each.perm_type)
        })
        .collect();
    permissions.sort();
    format!("permissions [{}]", permissions.join(", "))
}
#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn names_that_differ_look_different() {
        assert_eq!(quoted(b"k/ "), r#""k/ ""#);
        assert_eq!(
            quoted("J\u{fc}rgen\u{200b}".as_bytes()),
            "\"J\u{fc}rgen\\u{200b}\""
        );
        assert_eq!(quoted(b"\xff\x1b"), r#""\xff\x1b""#);

        let long = |end: &str| quoted(("\u{20ac}".repeat(1000) + end).as_bytes());
        assert!(long("a").len() < 250);
        assert_ne!(long("a"), long("b"));
    }
}
