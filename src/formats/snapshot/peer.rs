//! Raft snapshots in etcd's format. Each has two parts: a database file, and a v2 store that is
//! sent inside raft's snapshot message.
//!
//! Unlike a client's snapshot file, such a database has no checksum, and it keeps the cluster's
//! members and version. Its schema is that of the cluster version, so etcd 3.5 can open it.

use std::io::Write;
use std::path::Path;

use thiserror::Error;

use super::save::{SaveError, save, small_buckets, to_json};
use super::{ClusterRows, FileError, RestoreError, SnapshotFile, load, schema, v2_store};
use crate::state::machine::{Conf, Contents, Description};
use crate::state::mvcc::Changes;
use crate::state::storage::{Engine, OpenError, Settings, StorageError};

#[derive(Debug, Error)]
pub(crate) enum PeerSnapshotError {
    #[error(
        "the receiver runs etcd, which cannot enforce quotas on prefixes; \
         remove them with `stele quota remove`"
    )]
    HasQuotas,
    #[error("etcd's database: {0}")]
    File(#[from] FileError),
    #[error("etcd's database: {0}")]
    Unfit(String),
    #[error(transparent)]
    Load(#[from] RestoreError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A member's state at one moment, ready to be sent to etcd.
pub(crate) struct PeerSnapshot {
    changes: Changes,
    contents: Contents,
}

impl PeerSnapshot {
    pub(crate) fn of(changes: Changes) -> Result<PeerSnapshot, PeerSnapshotError> {
        let contents = Contents::read(&changes)?;
        if !contents.quotas.is_empty() {
            return Err(PeerSnapshotError::HasQuotas);
        }
        Ok(PeerSnapshot { changes, contents })
    }

    pub(crate) fn description(&self) -> Description {
        Description {
            applied: self.contents.applied,
            conf: self.contents.conf.clone(),
        }
    }

    /// The `data` of raft's snapshot.
    pub(crate) fn v2_store(&self) -> Vec<u8> {
        v2_store::write(&self.contents)
    }

    /// Writes the database. `open` receives the database's size and returns the output. It is
    /// called only once that size is computed, which takes a while for a large store. `go_on` is
    /// called regularly, and cancels the work by returning false.
    pub(crate) fn save<F: Write>(
        &self,
        open: impl FnOnce(u64) -> F,
        go_on: impl FnMut() -> bool,
    ) -> Result<F, SaveError> {
        let mut buckets = small_buckets(&self.changes, &self.contents, self.contents.version);
        if let Some(target) = self.contents.downgrade {
            let row = schema::Downgrade {
                enabled: true,
                target_version: target.text(),
            };
            let rows = buckets.entry(schema::CLUSTER).or_default();
            rows.insert(schema::DOWNGRADE.to_vec(), to_json(&row));
        }
        save(&self.changes, &buckets, open, go_on)
    }
}

/// Converts the database that a peer has sent into a durable state in the new directory `dir`.
/// `announced` is the metadata in raft's snapshot message, and `store` is the v2 store in it.
pub(crate) fn load_from_peer(
    database: &Path,
    announced: &Description,
    store: &[u8],
    dir: &Path,
    settings: &Settings,
) -> Result<(), PeerSnapshotError> {
    let file = SnapshotFile::open(database, false)?;
    let rows = ClusterRows::read(&file)?;
    rows.check_schema().map_err(PeerSnapshotError::Unfit)?;
    let mut cluster = rows.cluster;
    // An etcd that has just restarted may announce an index that its database has already passed.
    // Refuse such a snapshot, or the entries between the two indexes would be applied twice.
    let found = cluster.applied.index;
    let expected = announced.applied.index;
    if found > expected {
        let problem =
            format!("its consistent index is {found}, but the raft snapshot has index {expected}");
        return Err(PeerSnapshotError::Unfit(problem));
    }
    cluster.applied = announced.applied;
    // Before etcd 3.6, the database may still list removed members.
    if rows.storage_version.is_none() {
        let listed = v2_store::read(store, &announced.conf.learners);
        let listed =
            listed.map_err(|error| PeerSnapshotError::Unfit(format!("its v2 store: {error}")))?;
        (cluster.members, cluster.removed) = (listed.members, listed.removed);
        cluster.version = cluster.version.or(listed.version);
    }
    let Conf { voters, learners } = &announced.conf;
    let mut found: Vec<u64> = cluster.members.iter().map(|member| member.id).collect();
    let mut expected = [&voters[..], learners].concat();
    found.sort_unstable();
    expected.sort_unstable();
    if found != expected {
        let problem =
            format!("its members are {found:x?}, but the raft snapshot lists {expected:x?}");
        return Err(PeerSnapshotError::Unfit(problem));
    }
    for member in &mut cluster.members {
        member.is_learner = learners.contains(&member.id);
    }
    let engine = Engine::open(dir, settings)?;
    load(&file, &engine, dir, 0, |_| ())?;
    cluster.write(&engine, None)?;
    Ok(engine.flush()?)
}
