//! Reads etcd's database and log, and checks that they belong together.

use std::path::Path;

use tracing::warn;

use super::{ImportError, snap_files, unfit};
use crate::entries::is_about_members;
use crate::machine::ImportedCluster;
use crate::machine::members::Identity;

use crate::snapshot::{ClusterRows, FileError, SnapshotFile};
use crate::storage::data_dir::Replacement;
use crate::wal::{self, Entry, HardState};

/// The data of a stopped etcd member.
pub(super) struct EtcdData {
    pub(super) identity: Identity,
    pub(super) database: SnapshotFile,
    /// The membership as of the database's applied index, or as of an earlier index.
    pub(super) cluster: ImportedCluster,
    /// The entries that bring `cluster` up to the database's applied index.
    pub(super) member_changes: Vec<Entry>,
    pub(super) tail: Tail,
    /// Holds etcd's lock on the log.
    _log: wal::WalReader,
}

/// The entries of etcd's log that have not been applied to its database.
#[derive(Debug)]
pub(super) struct Tail {
    /// The index and term of the last entry that was applied to the database.
    pub(super) base: (u64, u64),
    pub(super) entries: Vec<Entry>,
    pub(super) hard_state: HardState,
}

impl EtcdData {
    /// Reads etcd's files. Returns `None` if the database is empty, as after a failed first start.
    pub(super) fn read(files: &Replacement<'_>) -> Result<Option<EtcdData>, ImportError> {
        let (snap_dir, wal_dir) = (files.old_snap_dir(), files.old_wal_dir());
        let opened = SnapshotFile::of_locked(files.old_database());
        let Some(metadata) = wal::metadata(wal_dir)?.filter(|log| !log.is_stele) else {
            if matches!(opened, Err(FileError::Foreign))
                || is_unused(&read_database(&snap_dir.join("db"), opened)?)
            {
                return Ok(None);
            }
            let problem = "etcd's log is not here; start with the --wal-dir that etcd had, or \
                give up the last writes with `stele snapshot restore --skip-hash-check`";
            return Err(unfit(wal_dir, problem));
        };
        let log = wal::WalReader::open(wal_dir)?;
        let (mut database, mut rows) = read_database(&snap_dir.join("db"), opened)?;
        let mut contents = log.read(rows.cluster.applied.0)?;
        // When etcd receives a snapshot, it first records it in the log and then renames the
        // received database into place. If etcd stopped in between, read the received file.
        if let Some(&(index, _)) = contents.snapshots.last() {
            let received = snap_dir.join(format!("{index:016x}.snap.db"));
            if index > rows.cluster.applied.0 && received.exists() {
                (database, rows) = read_database(&received, SnapshotFile::open(&received, false))?;
                contents = log.read(rows.cluster.applied.0)?;
            }
        }
        let tail = Tail::after(rows.cluster.applied, contents)
            .map_err(|problem| unfit(wal_dir, problem))?;

        let (mut cluster, mut member_changes) = (rows.cluster, Vec::new());
        // Before etcd 3.6, the database may still list removed members, or show promoted members as
        // learners. So rebuild the membership from the v2 store and the log.
        if rows.storage_version.is_none() {
            let earlier = snap_files::newest(&snap_dir, tail.base.0)?;
            let range = earlier.applied.0 + 1..=tail.base.0;
            let mut entries = log.read_with(*range.start(), is_about_members)?.entries;
            entries.retain(|entry| range.contains(&entry.index));
            let last = entries
                .last()
                .map_or(earlier.applied, |last| (last.index, last.term));
            if entries.len() == range.count() && last == tail.base {
                member_changes = entries.into_iter().filter(is_about_members).collect();
                cluster = ImportedCluster {
                    version: cluster.version.or(earlier.version),
                    downgrade: cluster.downgrade,
                    ..earlier
                };
            } else {
                warn!(
                    "etcd's log is incomplete, so the members come from its database; check `etcdctl member list`"
                );
            }
        }
        Ok(Some(EtcdData {
            identity: Identity {
                cluster_id: metadata.cluster_id,
                member_id: metadata.member_id,
            },
            database,
            cluster,
            member_changes,
            tail,
            _log: log,
        }))
    }
}

fn is_unused((database, rows): &(SnapshotFile, ClusterRows)) -> bool {
    database.changes() == 0 && rows.cluster.applied.0 == 0 && rows.cluster.members.is_empty()
}

fn read_database(
    path: &Path,
    opened: Result<SnapshotFile, FileError>,
) -> Result<(SnapshotFile, ClusterRows), ImportError> {
    let failed = |source| ImportError::Database {
        path: path.to_path_buf(),
        source,
    };
    let database = opened.map_err(failed)?;
    let rows = ClusterRows::read(&database).map_err(failed)?;
    rows.check_schema()
        .map_err(|problem| unfit(path, problem))?;
    Ok((database, rows))
}

impl Tail {
    /// Collects the entries after the database's applied index. `stored_term` is the database's
    /// applied term, which is 0 before etcd 3.5.
    pub(super) fn after(
        (index, stored_term): (u64, u64),
        log: wal::LogContents,
    ) -> Result<Tail, String> {
        let wal::LogContents {
            mut entries,
            mut hard_state,
            snapshots,
        } = log;
        let logged = entries.iter().map(|entry| (entry.index, entry.term));
        let logged = logged.chain(snapshots).chain([(0, 0)]);
        let logged_term = logged
            .filter(|each| each.0 == index)
            .map(|each| each.1)
            .max();
        entries.retain(|entry| entry.index > index);
        let term = match logged_term {
            Some(term) if index <= hard_state.commit || term >= stored_term => term,
            None if stored_term > 0 && !entries.is_empty() => stored_term,
            // An etcd follower may apply entries before it has persisted them. Its log then ends
            // before the applied index, or ends with stale entries from a deposed leader.
            _ if stored_term > 0 => {
                warn!(
                    index,
                    "etcd's database is ahead of its log, which begins anew"
                );
                entries.clear();
                stored_term
            }
            _ => {
                return Err(format!(
                    "the log lacks entry {index}, the last one in the database; \
                 start etcd once more and let it catch up"
                ));
            }
        };
        // A snapshot from the leader supersedes entries of earlier terms, but they remain in etcd's
        // log files. Drop them.
        if entries.first().is_some_and(|first| first.term < term) {
            entries.clear();
        }
        let last = entries
            .last()
            .map_or((index, term), |last| (last.index, last.term));
        let has_gap = entries.first().is_some_and(|next| next.index != index + 1);
        if has_gap || hard_state.commit > last.0 {
            return Err(format!(
                "entries are missing between the database (index {index}) and the commit index {}; \
                 restore a snapshot, or remove this member and add it again",
                hard_state.commit
            ));
        }
        hard_state.commit = hard_state.commit.max(index);
        // If the saved term is behind the last entry's term, raise it. This member cannot have
        // voted in that newer term, because etcd persists a vote before sending it.
        if hard_state.term < last.1 {
            (hard_state.term, hard_state.vote) = (last.1, 0);
        }
        Ok(Tail {
            base: (index, term),
            entries,
            hard_state,
        })
    }
}
