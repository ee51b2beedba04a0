//! The rows about the cluster in etcd's database. A restore drops them, an import keeps them.

use std::error::Error;

use super::file::{FileError, SnapshotFile, row_error};
use super::schema;
use crate::machine::ImportedCluster;
use crate::machine::version::Version;

#[derive(Debug, Default)]
pub struct ClusterRows {
    /// Its term is 0 before etcd 3.5.
    pub cluster: ImportedCluster,
    /// Missing before etcd 3.6.
    pub storage_version: Option<Version>,
}

impl ClusterRows {
    pub fn read(file: &SnapshotFile) -> Result<ClusterRows, FileError> {
        let mut rows = ClusterRows::default();
        for bucket in [
            schema::META,
            schema::CLUSTER,
            schema::MEMBERS,
            schema::MEMBERS_REMOVED,
        ] {
            let mut cursor = file.reader.bucket(bucket);
            while let Some(entry) = cursor.next_entry()? {
                rows.add(bucket, entry.key, entry.value)
                    .map_err(|problem| row_error(bucket, entry.key, problem.to_string()))?;
            }
        }
        Ok(rows)
    }

    fn add(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), Box<dyn Error>> {
        let cluster = &mut self.cluster;
        let number = || value.try_into().map(u64::from_be_bytes);
        match (bucket, key) {
            (schema::META, schema::APPLIED_INDEX) => cluster.applied.0 = number()?,
            (schema::META, schema::APPLIED_TERM) => cluster.applied.1 = number()?,
            (schema::META, schema::STORAGE_VERSION_NAME) => {
                self.storage_version = Some(parse_version(str::from_utf8(value)?)?);
            }
            (schema::CLUSTER, schema::DOWNGRADE) => {
                let schema::Downgrade {
                    enabled,
                    target_version,
                } = serde_json::from_slice(value)?;
                cluster.downgrade = enabled
                    .then(|| parse_version(&target_version))
                    .transpose()?;
            }
            (schema::MEMBERS, _) => {
                let member: schema::Member = serde_json::from_slice(value)?;
                cluster.members.push(member.into());
            }
            (schema::MEMBERS_REMOVED, id) => cluster
                .removed
                .push(u64::from_str_radix(str::from_utf8(id)?, 16)?),
            _ => {}
        }
        Ok(())
    }
}

/// Parses a version of etcd, such as `3.6.0`.
pub fn parse_version(text: &str) -> Result<Version, String> {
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
