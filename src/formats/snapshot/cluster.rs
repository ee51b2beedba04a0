//! Reads the membership and version rows of etcd's database. An import and a raft
//! snapshot from etcd need them.

use serde::Deserialize;

use super::file::{FileError, RowResult, SnapshotFile, visit_rows};
use super::schema::{self, CLUSTER, MEMBERS, MEMBERS_REMOVED, META};
use crate::proto::JsonMember;
use crate::state::log_id::LogId;
use crate::state::machine::ImportedCluster;
use crate::state::machine::version::Version;

#[derive(Debug, Default)]
pub(crate) struct ClusterRows {
    /// The membership and the applied index and term. The term is 0 before etcd 3.5.
    pub cluster: ImportedCluster,
    /// Missing before etcd 3.6.
    pub storage_version: Option<Version>,
}

impl ClusterRows {
    pub(crate) fn read(file: &SnapshotFile) -> Result<ClusterRows, FileError> {
        let mut rows = ClusterRows::default();
        for bucket in [META, CLUSTER, MEMBERS, MEMBERS_REMOVED] {
            visit_rows(&file.reader, bucket, |key, value| {
                rows.add(bucket, key, value)
            })?;
        }
        Ok(rows)
    }

    /// Fails if the database has a schema that is newer than this release.
    pub(crate) fn check_schema(&self) -> Result<(), String> {
        let own = Version::OWN;
        match self.storage_version {
            Some(found) if found.release() > own.release() => {
                let (found, own) = (found.text(), own.text());
                Err(format!(
                    "its storage version is {found}; downgrade etcd to {own} first"
                ))
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> RowResult<()> {
        let cluster = &mut self.cluster;
        let LogId { index, term } = &mut cluster.applied;
        let number = || value.try_into().map(u64::from_be_bytes);
        match (bucket, key) {
            (META, schema::APPLIED_INDEX) => *index = number()?,
            (META, schema::APPLIED_TERM) => *term = number()?,
            (META, schema::STORAGE_VERSION_NAME) => {
                self.storage_version = Some(parse_version(str::from_utf8(value)?)?);
            }
            (CLUSTER, schema::CLUSTER_VERSION) => {
                cluster.version = Some(parse_version(str::from_utf8(value)?)?);
            }
            (CLUSTER, schema::DOWNGRADE) => {
                let downgrade: schema::Downgrade = serde_json::from_slice(value)?;
                if downgrade.enabled {
                    cluster.downgrade = Some(parse_version(&downgrade.target_version)?);
                }
            }
            (MEMBERS, _) => {
                let member: JsonMember = serde_json::from_slice(value)?;
                cluster.members.push(member.into());
            }
            (MEMBERS_REMOVED, id) => cluster
                .removed
                .push(u64::from_str_radix(str::from_utf8(id)?, 16)?),
            _ => {}
        }
        Ok(())
    }
}

/// Reads only the cluster version, so that the rows of former members cannot fail a restore.
pub(super) fn cluster_version(file: &SnapshotFile) -> Result<Option<Version>, FileError> {
    let mut version = None;
    visit_rows(&file.reader, CLUSTER, |key, value| {
        if key == schema::CLUSTER_VERSION {
            version = Some(parse_version(str::from_utf8(value)?)?);
        }
        Ok(())
    })?;
    Ok(version)
}

/// The learners of raft's configuration, of which etcd 3.5 and later keep a copy in the database.
pub(in crate::formats) fn raft_learners(file: &SnapshotFile) -> Result<Vec<u64>, FileError> {
    #[derive(Deserialize)]
    struct ConfState {
        learners: Option<Vec<u64>>,
    }

    let mut learners = None;
    visit_rows(&file.reader, META, |key, value| {
        if key == schema::CONF_STATE {
            learners = serde_json::from_slice::<ConfState>(value)?.learners;
        }
        Ok(())
    })?;
    Ok(learners.unwrap_or_default())
}

/// Parses a version of etcd, such as `3.6.0`.
pub(crate) fn parse_version(text: &str) -> Result<Version, String> {
    let mut numbers = text.split('.').map(str::parse);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => Ok(Version {
            major,
            minor,
            commands: 0,
        }),
        _ => Err(format!("{text:?} is not a version")),
    }
}
