//! The members and versions of a state that was imported from etcd.

use prost::Message as _;

use super::members::{self, Identity};
use super::version::{self, Version};
use crate::proto::etcdserverpb::Member;
use crate::storage::{Batch, Column, Engine, StorageError};

/// The state of an etcd cluster after it has applied a given raft entry.
#[derive(Debug, Clone, Default)]
pub struct ImportedCluster {
    /// Index and term of the last entry that etcd applied.
    pub applied: (u64, u64),
    pub members: Vec<Member>,
    pub removed: Vec<u64>,
    /// The target version, while a downgrade is enabled.
    pub downgrade: Option<Version>,
}

impl ImportedCluster {
    /// Writes the cluster into a state that has no members yet.
    pub fn write(&self, engine: &Engine, identity: Identity) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        identity.put(&mut batch);
        crate::mvcc::put_applied(&mut batch, self.applied.0, self.applied.1);
        let mut put = |key: &[u8], value: &[u8]| batch.put(Column::Meta, key, value);
        for member in self
            .members
            .iter()
            .filter(|each| !self.removed.contains(&each.id))
        {
            put(&members::row_key(member.id), &member.encode_to_vec());
        }
        for id in &self.removed {
            put(&members::removed_key(*id), b"");
        }
        // Store a cluster version. Otherwise no user could log in until all members had started.
        put(version::CLUSTER, &Version::OWN.required().encode_to_vec());
        if let Some(target) = self.downgrade {
            put(version::DOWNGRADE, &target.encode_to_vec());
        }
        engine.write(batch)
    }
}
