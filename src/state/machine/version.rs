//! Member and cluster versions, which determine the commands that may be proposed.
//!
//! During a rolling upgrade, members of two releases apply the same entries. If only some of them
//! supported a command, their data would diverge. Two rules prevent that:
//!
//! - Each member publishes its version at startup (`Publish`). A command is proposed only if every
//!   member has published a version that knows it, or if etcd knows it too.
//! - The *cluster version* is the lowest version of any member, and it falls only during a
//!   downgrade. A member stops on an entry that it cannot read, or if the cluster version is higher
//!   than its own. So an upgrade to a new version cannot be rolled back (as in etcd's
//!   server/etcdserver/version/monitor.go and api/membership/cluster.go).
//!
//! A version has two parts: an etcd release, and a *command set*, which is a number that says which
//! commands stele supports. While some members run etcd, the leader sets the release with
//! `Body::ClusterVersion`. A cluster at release 3.5 or 3.6 stays there after stele has replaced all
//! its members, so that the old etcd can rejoin.

use std::collections::BTreeMap;

use prost::Message as _;
use thiserror::Error;

use super::command::{AuthChange, Body, Command, MemberChangeKind};
use super::rows;
use crate::metrics;
pub use crate::proto::command::Version;
use crate::state::mvcc::Writer;
use crate::state::storage::{Column, Lookup, MetaRows as _, StorageError, decode_meta};

/// Each member's `Version` is stored in `Meta` under this prefix plus its id (big-endian).
pub(super) const PREFIX: &[u8] = b"version/";

/// Row of `Meta`: the cluster's `Version`.
pub(super) const CLUSTER: &[u8] = b"cluster-version";

/// This row of `Meta` holds the target `Version`. It exists only while a downgrade is enabled.
pub(super) const DOWNGRADE: &[u8] = b"downgrade";

/// The first command set that writes entries in etcd's format.
pub(crate) const ETCD_FORMAT: u32 = 5;

/// The earlier releases of etcd that can share a cluster with stele.
const KEPT_RELEASES: [(u32, u32); 2] = [(3, 5), (3, 6)];

impl Version {
    /// The version of this release.
    pub const OWN: Version = Version {
        major: 3,
        minor: 7,
        commands: ETCD_FORMAT,
    };

    /// The first version that enforces quotas on prefixes.
    pub(super) const QUOTAS: Version = Version {
        commands: 4,
        ..Version::FIRST
    };

    /// The version of the first release, which every member supports.
    pub(super) const FIRST: Version = Version {
        major: 3,
        minor: 7,
        commands: 1,
    };

    /// The cluster version that members of this version need. The command sets 3 and 4 needed only
    /// set 2 until a quota was created, and a replay of their entries must store the same version.
    fn required(self) -> Version {
        match self.commands {
            3 | 4 => Version {
                commands: 2,
                ..self
            },
            _ => self,
        }
    }

    /// The highest version that both `self` and `other` support.
    fn common(self, other: Version) -> Version {
        let (major, minor) = self.release().min(other.release());
        Version {
            major,
            minor,
            commands: self.commands.min(other.commands),
        }
    }

    /// The lowest version that is at least as high as both `self` and `other`.
    fn joint(self, other: Version) -> Version {
        let (major, minor) = self.release().max(other.release());
        Version {
            major,
            minor,
            commands: self.commands.max(other.commands),
        }
    }

    /// If the release is 0.0, which means "not decided yet", substitutes this member's own release.
    pub(super) fn or_own(self) -> Version {
        match self.major {
            0 => Version {
                commands: self.commands,
                ..Version::OWN
            },
            _ => self,
        }
    }

    /// Fails if `self`, a cluster version, is newer than this release supports.
    fn check_supported(self) -> Result<(), StorageError> {
        if self.joint(Version::OWN) == Version::OWN {
            return Ok(());
        }
        Err(StorageError::Newer(format!(
            "server version is lower than determined cluster version: the cluster version is {} \
             (command set {}), but this release supports {} (command set {})",
            self.text(),
            self.commands,
            Version::OWN.text(),
            Version::OWN.commands
        )))
    }

    /// The etcd release as (major, minor), for comparisons.
    pub fn release(&self) -> (u32, u32) {
        (self.major, self.minor)
    }

    /// Whether this is the version of an earlier etcd that can share a cluster with stele.
    pub(crate) fn is_of_older_etcd(&self) -> bool {
        KEPT_RELEASES.contains(&self.release())
    }

    /// Formats a cluster version as etcd does: `3.7.0`.
    pub fn text(&self) -> String {
        format!("{}.{}.0", self.major, self.minor)
    }
}

/// The command set ([`Version::commands`]) that introduced this command. Add a new set and raise
/// [`Version::OWN`] for each new command, and for each new field that members must not ignore.
pub(crate) fn known_since(body: &Body) -> u32 {
    match body {
        #[cfg(test)]
        Body::Put(put) if put.key == KEY_OF_NEXT_SET => Version::OWN.commands + 1,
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
        Body::QuotaSet(_) | Body::QuotaRemove(_) => 4,
        Body::ClusterVersion(_) => ETCD_FORMAT,
    }
}

/// In tests, a put of this key stands for a command of the next release.
#[cfg(test)]
pub(crate) const KEY_OF_NEXT_SET: &str = "a command of the next set";

/// Whether a member that runs etcd applies this command as stele does. A quota's removal changes
/// nothing there.
pub(super) fn is_known_to_etcd(body: &Body) -> bool {
    known_since(body) <= ETCD_FORMAT && !matches!(body, Body::QuotaSet(_))
}

/// The entry was written by a newer release, or is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnknownCommand {
    #[error(
        "the entry has a command that this release does not know; upgrade this member, whose data \
         is intact"
    )]
    Body,
    #[error(
        "the entry has a membership change of unknown kind {0}; upgrade this member, whose data \
         is intact"
    )]
    MemberChange(i32),
}

/// Returns the command's body if this release understands it. Enum values inside client requests
/// are not checked: clients can send any number, and each command defines how it treats unknown
/// values.
pub(crate) fn read(command: &Command) -> Result<&Body, UnknownCommand> {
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

/// The members' published versions, and the cluster version.
#[derive(Debug, Clone, Default)]
pub(super) struct Versions {
    by_member: BTreeMap<u64, Version>,
    /// None before the first member has started.
    pub(super) cluster: Option<Version>,
    /// The target version, while a downgrade is enabled.
    pub(super) downgrade: Option<Version>,
}

impl Versions {
    /// # Errors
    /// Fails on a storage error, or if the cluster version is newer than this release supports.
    pub(super) fn open(state: &impl Lookup) -> Result<Versions, StorageError> {
        let mut by_member = BTreeMap::new();
        for (key, value) in state.scan_prefix(Column::Meta, PREFIX)? {
            let id = rows::number(&key, &key[PREFIX.len()..], "not a member id")?;
            by_member.insert(id, decode_meta(&key, &value)?);
        }
        let read = |key| {
            let row = state.get(Column::Meta, key)?;
            row.map(|row| decode_meta::<Version>(key, &row)).transpose()
        };
        let (cluster, downgrade) = (read(CLUSTER)?, read(DOWNGRADE)?);
        cluster.map_or(Ok(()), Version::check_supported)?;
        Ok(Versions {
            by_member,
            cluster,
            downgrade,
        })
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

    /// The cluster version, or `None` while its etcd release is undecided. Release 3.0 counts as
    /// undecided, because a new etcd cluster uses it until all founders have responded.
    pub(super) fn decided(&self) -> Option<Version> {
        self.cluster.filter(|cluster| cluster.release() > (3, 0))
    }

    /// Recomputes the cluster version after a member has changed. The cluster version does not rise
    /// while any member's version is unknown.
    pub(super) fn decide(&mut self, writer: &mut Writer, members: impl Iterator<Item = u64>) {
        if self.by_member.is_empty() {
            return;
        }
        let required = |id| self.of_member(id).map(Version::required);
        let all: Option<Vec<Version>> = members.map(required).collect();
        let lowest = all.into_iter().flatten().reduce(Version::common);
        let is_of_older_etcd = self
            .decided()
            .is_some_and(|cluster| cluster.is_of_older_etcd());
        match (lowest, self.cluster) {
            (Some(lowest), _) if is_of_older_etcd => {
                self.raise_commands(writer, lowest.commands);
            }
            (Some(lowest), cluster) => self.store(writer, lowest.joint(cluster.unwrap_or(lowest))),
            (None, Some(_)) => {}
            (None, None) => self.store(writer, Version::FIRST),
        }
    }

    /// Raises the cluster's command set to at least `commands`.
    pub(super) fn raise_commands(&mut self, writer: &mut Writer, commands: u32) {
        let needed = Version {
            commands,
            ..Version::default()
        };
        self.store(writer, needed.joint(self.cluster.unwrap_or(needed)));
    }

    /// Sets the etcd release in the cluster version. During a downgrade, the release can go down.
    pub(super) fn set_cluster(
        &mut self,
        writer: &mut Writer,
        release: Version,
    ) -> Result<(), StorageError> {
        let commands = self.cluster.map_or(0, |cluster| cluster.commands);
        let version = Version {
            commands: commands.max(ETCD_FORMAT),
            ..release
        };
        version.check_supported()?;
        self.store(writer, version);
        Ok(())
    }

    fn store(&mut self, writer: &mut Writer, version: Version) {
        if self.cluster != Some(version) {
            writer.put_meta(CLUSTER, &version.encode_to_vec());
            let before = self.cluster.replace(version);
            self.show(before);
        }
    }

    /// Sets the gauge of the current cluster version to 1, and the gauge of the previous version
    /// (`before`) to 0.
    pub(super) fn show(&self, before: Option<Version>) {
        let gauge = |version: Version| {
            let version = version.or_own();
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
