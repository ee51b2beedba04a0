//! The members and versions of a cluster, as imported from etcd's database, and their removal
//! from a state that founds a new cluster.

use prost::Message as _;

use super::members::{self, Identity};
use super::version::{self, Version, Versions};
use crate::proto::etcdserverpb::Member;
use crate::state::lease::table::LeaseTable;
use crate::state::log_id::LogId;
use crate::state::storage::{Batch, Column, Engine, Lookup as _, StorageError};

/// The state of an etcd cluster after it has applied a given raft entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct ImportedCluster {
    /// Index and term of the last entry that etcd applied.
    pub applied: LogId,
    pub members: Vec<Member>,
    pub removed: Vec<u64>,
    /// The cluster version, if etcd has decided it.
    pub version: Option<Version>,
    /// The target version, while a downgrade is enabled.
    pub downgrade: Option<Version>,
}

impl ImportedCluster {
    /// Writes the cluster into a state that has no members yet. Pass no `identity` when building a
    /// raft snapshot, because the member that installs the snapshot adds its own identity.
    pub(crate) fn write(
        &self,
        engine: &Engine,
        identity: Option<Identity>,
    ) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        if let Some(identity) = identity {
            identity.put(&mut batch);
        }
        let LogId { index, term } = self.applied;
        crate::state::mvcc::put_applied(&mut batch, index, term);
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
        let cluster = Version {
            commands: version::ETCD_FORMAT,
            ..self.version.unwrap_or_default()
        };
        put(version::CLUSTER, &cluster.encode_to_vec());
        if let Some(target) = self.downgrade {
            put(version::DOWNGRADE, &target.encode_to_vec());
        }
        engine.write(batch)
    }
}

/// Removes the members, their versions, and the terms of their leaders. Returns the cluster version.
pub(crate) fn forget_cluster(engine: &Engine) -> Result<Option<Version>, StorageError> {
    let decided = Versions::open(engine)?.decided();
    let mut batch = Batch::new();
    for prefix in [members::PREFIX, members::REMOVED_PREFIX, version::PREFIX] {
        for (key, _) in engine.scan_prefix(Column::Meta, prefix)? {
            batch.delete(Column::Meta, &key);
        }
    }
    for key in [
        members::IDENTITY,
        members::FORCED,
        version::CLUSTER,
        version::DOWNGRADE,
    ] {
        batch.delete(Column::Meta, key);
    }
    LeaseTable::open_without_keys(engine)?.reset_terms(&mut batch);
    engine.write(batch)?;
    Ok(decided)
}
