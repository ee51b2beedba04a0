//! What the members understand, and so what may stand in their log.
//!
//! While a cluster is upgraded, members of two releases apply the same entries. A
//! command that some of them do not know would change the data of the others
//! only. Two rules prevent that:
//!
//! - The *cluster version* is the lowest of all members' versions. Each member
//!   makes its own known when it starts (`Publish`), and the cluster's follows
//!   from them, the same on every member. It only rises. A command that is newer
//!   than the cluster version is proposed only while every member knows it.
//! - An entry that this release cannot read stops the member, and so does a state
//!   whose cluster version is higher than its own: an upgrade cannot be taken back
//!   once the whole cluster has made it (etcd server/etcdserver/version/monitor.go,
//!   api/membership/cluster.go).

use std::collections::BTreeMap;

use prost::Message as _;
use thiserror::Error;

use super::command::{AuthChange, Body, Command, MemberChangeKind};
use crate::metrics;
use crate::mvcc::Writer;
pub use crate::proto::command::Version;
use crate::storage::{Column, Lookup, MetaRows as _, StorageError};

/// Rows of `Meta`: this prefix and the member id (big-endian) -> `Version`.
const PREFIX: &[u8] = b"version/";

/// Row of `Meta`: the cluster's `Version`.
const CLUSTER: &[u8] = b"cluster-version";

/// Row of `Meta`, while a downgrade is enabled: its target `Version`.
const DOWNGRADE: &[u8] = b"downgrade";

impl Version {
    /// Of this release.
    pub const OWN: Version = Version {
        major: 3,
        minor: 7,
        commands: 3,
    };

    /// Of the first release: no member understands less.
    pub(super) const FIRST: Version = Version {
        major: 3,
        minor: 7,
        commands: 1,
    };

    /// What a cluster of such members requires of a release. Set 3 adds only
    /// `Downgrade`, which stores nothing that a release with set 2 would misread, so
    /// such a release can still join the cluster or open its data.
    fn required(self) -> Version {
        match self.commands {
            3 => Version {
                commands: 2,
                ..self
            },
            _ => self,
        }
    }

    /// What both understand.
    fn common(self, other: Version) -> Version {
        let (major, minor) = (self.major, self.minor).min((other.major, other.minor));
        Version {
            major,
            minor,
            commands: self.commands.min(other.commands),
        }
    }

    /// All that one of them understands.
    fn joint(self, other: Version) -> Version {
        let (major, minor) = (self.major, self.minor).max((other.major, other.minor));
        Version {
            major,
            minor,
            commands: self.commands.max(other.commands),
        }
    }

    /// As etcd shows a cluster's: `3.7.0`.
    pub fn text(&self) -> String {
        format!("{}.{}.0", self.major, self.minor)
    }
}

/// The set of commands ([`Version::commands`]) that first had this one. A new
/// command comes with a new set, which [`Version::OWN`] must name; so does a new
/// field of an old one that members must not overlook.
pub fn known_since(body: &Body) -> u32 {
    match body {
        Body::Put(_)
        | Body::DeleteRange(_)
        | Body::Txn(_)
        | Body::Compaction(_)
        | Body::LeaseGrant(_)
        | Body::LeaseRevoke(_)
        | Body::Alarm(_)
        | Body::LeaseCheckpoint(_)
        | Body::Publish(_)
        | Body::MemberChange(_)
        | Body::LeaseExpiry(_) => 1,
        Body::AuthChange(_) | Body::Login(_) => 2,
        Body::Downgrade(_) => 3,
    }
}

/// An entry that a later release has written, or nobody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnknownCommand {
    #[error(
        "it holds a command that this release does not know: upgrade this member, its data are \
         as they were before"
    )]
    Body,
    #[error(
        "it holds a change of the members (kind {0}) that this release does not know: upgrade \
         this member, its data are as they were before"
    )]
    MemberChange(i32),
}

/// What a command asks for, if this release knows all of it. Numbers inside the
/// requests of clients are not looked at: clients may send any, and what unknown
/// ones mean is settled where they are evaluated.
pub fn read(command: &Command) -> Result<&Body, UnknownCommand> {
    let body = command.body.as_ref().ok_or(UnknownCommand::Body)?;
    if let Body::AuthChange(AuthChange { change: None }) = body {
        return Err(UnknownCommand::Body);
    }
    if let Body::MemberChange(change) = body {
        let known = MemberChangeKind::try_from(change.kind);
        known.map_err(|_| UnknownCommand::MemberChange(change.kind))?;
    }
    Ok(body)
}

/// The versions of all members that have made theirs known, and the cluster's.
#[derive(Debug, Clone, Default)]
pub(super) struct Versions {
    by_member: BTreeMap<u64, Version>,
    /// None before the first member has started.
    cluster: Option<Version>,
    /// The target of the downgrade that is enabled.
    downgrade: Option<Version>,
}

impl Versions {
    /// # Errors
    /// Also when the state is of a cluster that this release has no part in.
    pub(super) fn open(state: &impl Lookup) -> Result<Versions, StorageError> {
        let mut by_member = BTreeMap::new();
        for (key, value) in state.scan_prefix(Column::Meta, PREFIX)? {
            let id = key.strip_prefix(PREFIX).unwrap_or_default();
            let Ok(id) = <[u8; 8]>::try_from(id) else {
                return Err(StorageError::corrupt(Column::Meta, &key, "not a member id"));
            };
            by_member.insert(u64::from_be_bytes(id), decode(&key, &value)?);
        }
        let read = |key| {
            let row = state.get(Column::Meta, key)?;
            row.map(|row| decode(key, &row)).transpose()
        };
        let (cluster, downgrade) = (read(CLUSTER)?, read(DOWNGRADE)?);
        if let Some(version) = cluster
            && version.joint(Version::OWN) != Version::OWN
        {
            return Err(StorageError::Newer(format!(
                "server version is lower than determined cluster version: the cluster works at \
                 {} (commands {}), this release knows {} (commands {})",
                version.text(),
                version.commands,
                Version::OWN.text(),
                Version::OWN.commands
            )));
        }
        Ok(Versions {
            by_member,
            cluster,
            downgrade,
        })
    }

    pub(super) fn cluster(&self) -> Option<Version> {
        self.cluster
    }

    pub(super) fn downgrade(&self) -> Option<Version> {
        self.downgrade
    }

    pub(super) fn set_downgrade(&mut self, writer: &mut Writer, target: Option<Version>) {
        match target {
            Some(target) => writer.put_meta(DOWNGRADE, &target.encode_to_vec()),
            None => writer.delete_meta(DOWNGRADE),
        }
        self.downgrade = target;
    }

    pub(super) fn of_member(&self, id: u64) -> Option<Version> {
        self.by_member.get(&id).copied()
    }

    pub(super) fn set(&mut self, writer: &mut Writer, id: u64, version: Version) {
        if self.by_member.insert(id, version) != Some(version) {
            writer.put_meta(&row_key(id), &version.encode_to_vec());
        }
    }

    pub(super) fn remove(&mut self, writer: &mut Writer, id: u64) {
        if self.by_member.remove(&id).is_some() {
            writer.delete_meta(&row_key(id));
        }
    }

    /// Lets the cluster version follow, once something about the members has
    /// changed. While one of them has never started nobody knows what it will
    /// understand: then nothing rises, and a new cluster begins with the least.
    pub(super) fn decide(&mut self, writer: &mut Writer, members: impl Iterator<Item = u64>) {
        let mut known = members.map(|id| self.by_member.get(&id).copied());
        let lowest = known.try_fold(None, |lowest: Option<Version>, version| {
            let version = version?.required();
            Some(Some(
                lowest.map_or(version, |lowest| lowest.common(version)),
            ))
        });
        let decided = match (self.cluster, lowest.flatten()) {
            (None, None) if self.by_member.is_empty() => None,
            (None, lowest) => Some(lowest.unwrap_or(Version::FIRST)),
            (Some(cluster), None) => Some(cluster),
            (Some(cluster), Some(lowest)) => Some(cluster.joint(lowest)),
        };
        if let Some(version) = decided
            && self.cluster != decided
        {
            writer.put_meta(CLUSTER, &version.encode_to_vec());
            let before = std::mem::replace(&mut self.cluster, decided);
            self.show(before);
        }
    }

    /// Shows the cluster's version in the metrics, beside the one `before`.
    pub(super) fn show(&self, before: Option<Version>) {
        let gauge = |version: Version| {
            let label = format!("{}.{}", version.major, version.minor);
            metrics::CLUSTER_VERSION.with_label_values(&[label.as_str()])
        };
        if let Some(before) = before {
            gauge(before).set(0);
        }
        if let Some(version) = self.cluster {
            gauge(version).set(1);
        }
    }
}

fn row_key(id: u64) -> Vec<u8> {
    [PREFIX, &id.to_be_bytes()[..]].concat()
}

fn decode(key: &[u8], row: &[u8]) -> Result<Version, StorageError> {
    Version::decode(row)
        .map_err(|error| StorageError::corrupt(Column::Meta, key, error.to_string()))
}
