//! Reads etcd's database and log, and checks that they belong together.

use std::path::{Path, PathBuf};

use prost::Message;
use tracing::warn;

use super::{ImportError, snap_files, unfit};
use crate::formats::entries::is_about_members;
use crate::formats::snapshot::{ClusterRows, FileError, SnapshotFile, raft_learners};
use crate::formats::wal::{self, Entry, HardState};
use crate::state::log_id::LogId;
use crate::state::machine::ImportedCluster;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::Replacement;

/// The data of a stopped etcd member.
pub(super) struct EtcdData {
    pub(super) identity: Identity,
    /// `None` if the database is lost, and the log has every entry instead.
    pub(super) database: Option<SnapshotFile>,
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
    /// The last entry that was applied to the database.
    pub(super) base: LogId,
    pub(super) entries: Vec<Entry>,
    pub(super) hard_state: HardState,
}

/// Tells the ids with which the options would found a cluster, if they would. That may block on DNS.
pub(super) type FoundingIdentity<'a> = &'a dyn Fn() -> Option<Identity>;

impl EtcdData {
    /// Reads etcd's files. Returns `None` if the database is empty, as after a failed first start.
    /// `is_forced_new` is the value of `--force-new-cluster`.
    pub(super) fn read(
        files: &Replacement<'_>,
        is_forced_new: bool,
        founding: FoundingIdentity<'_>,
    ) -> Result<Option<EtcdData>, ImportError> {
        let snap_dir = files.old_snap_dir();
        let path = snap_dir.join("db");
        let found = files.old_database().metadata();
        let found = found.map_err(|error| unfit(&path, error))?;
        let has_content = found.is_file() && found.len() > 0;
        let opened = has_content.then(|| SnapshotFile::of_locked(files.old_database()));
        let metadata = etcd_metadata(files.old_wal_dir())?;
        if metadata.is_none() && matches!(opened, Some(Err(FileError::Foreign))) {
            return Ok(None);
        }
        let read = opened.map(|opened| read_database(&path, opened));
        let read = read.transpose()?;

        let (wal_dir, metadata) = match (metadata, &read) {
            (Some(metadata), _) => (files.old_wal_dir().to_owned(), metadata),
            (None, None) => return Err(unfit(&path, NO_DATABASE)),
            (None, Some(read)) if is_unused(read) => return Ok(None),
            (None, Some((_, rows))) => find_restored_log(files, rows, founding)?,
        };
        let log = wal::WalReader::open(&wal_dir)?;
        let (mut database, mut rows) = match read {
            Some((file, rows)) => (Some(file), rows),
            None => (None, ClusterRows::default()),
        };
        let mut contents = log.read(rows.cluster.applied.index)?;
        // When etcd receives a snapshot, it first records it in the log and then renames the
        // received database into place. If etcd stopped in between, read the received file.
        if let Some(&LogId { index, .. }) = contents.snapshots.last() {
            let received = snap_dir.join(format!("{index:016x}.snap.db"));
            if index > rows.cluster.applied.index && received.exists() {
                let read = read_database(&received, SnapshotFile::open(&received, false))?;
                (database, rows) = (Some(read.0), read.1);
                contents = log.read(rows.cluster.applied.index)?;
            }
        }
        if database.is_none() && !has_every_write(&contents) {
            return Err(unfit(&path, NO_DATABASE));
        }
        let applied = applied_in(&rows, &contents, is_forced_new);
        let tail = Tail::after(applied, contents).map_err(|problem| unfit(&wal_dir, problem))?;

        let learners = match &database {
            Some(file) => raft_learners(file).map_err(|error| unfit(&path, error))?,
            None => Vec::new(),
        };
        let is_reliable =
            has_reliable_members(&rows, tail.base) && !hides_learner(&rows, &learners);
        let (cluster, member_changes) = if is_reliable {
            (rows.cluster, Vec::new())
        } else {
            rebuild_members(rows.cluster, &snap_dir, &log, tail.base)?
        };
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

const NO_DATABASE: &str = "etcd's database member/snap/db is missing or empty, and its log does \
    not have every write; restore a snapshot, or remove this member from the cluster, delete its \
    data and add it again";

/// `None` if `dir` has no log, or one of stele.
fn etcd_metadata(dir: &Path) -> Result<Option<wal::Metadata>, ImportError> {
    Ok(wal::metadata(dir)?.filter(|log| !log.is_stele))
}

/// Finds the log of a member whose `--wal-dir` has no log of etcd. A restore without that option
/// writes the log to `member/wal`, and etcd starts on such a directory.
///
/// Any other log there is refused. It may be stale, while the real one is on a volume that is not
/// mounted. The member would then forget its votes and acknowledged writes.
fn find_restored_log(
    files: &Replacement<'_>,
    rows: &ClusterRows,
    founding: FoundingIdentity<'_>,
) -> Result<(PathBuf, wal::Metadata), ImportError> {
    let wal_dir = files.old_wal_dir();
    let default_dir = files.default_wal_dir();
    let Some(metadata) = etcd_metadata(&default_dir)? else {
        let problem = "etcd's WAL is missing; start with the --wal-dir that etcd had, or give up \
                       the last writes with `stele snapshot restore --skip-hash-check`";
        return Err(unfit(wal_dir, problem));
    };

    let applied_index = rows.cluster.applied.index;
    let log = wal::WalReader::open(&default_dir)?.read_with(applied_index, |_| false)?;
    if !is_unused_restore(&log, applied_index) {
        let problem = format!(
            "etcd's WAL is missing, and the one in {} may be outdated; mount the volume of the \
             --wal-dir that etcd had; if etcd had none, move that WAL's files here",
            default_dir.display()
        );
        return Err(unfit(wal_dir, problem));
    }
    if wal::metadata(wal_dir)?.is_some() {
        let problem = "the member was restored, but this is the raft log from before; empty \
                       --wal-dir";
        return Err(unfit(wal_dir, problem));
    }

    // Here etcd would take the cluster from the options, and ignore the members of the restore.
    let restored = Identity {
        cluster_id: metadata.cluster_id,
        member_id: metadata.member_id,
    };
    if founding() != Some(restored) {
        let problem = format!(
            "etcd's WAL is missing, and the restore's WAL in {} is of another member than the \
             options describe; restore again with this member's --name, --initial-cluster, \
             --initial-cluster-token, --initial-advertise-peer-urls and --wal-dir",
            default_dir.display()
        );
        return Err(unfit(wal_dir, problem));
    }
    Ok((default_dir, metadata))
}

/// Whether a restore has written the log, and no member has run on it or on its database. A restore
/// ends both with a snapshot in term 1. The first election raises the log's term. If etcd has run
/// with another log, the database has a later index.
pub(super) fn is_unused_restore(log: &wal::LogContents, applied_index: u64) -> bool {
    let restored = LogId {
        index: applied_index,
        term: 1,
    };
    log.hard_state.term == restored.term && log.snapshots.last() == Some(&restored)
}

/// Whether the log alone gives the state. A log with a snapshot may not, even if it begins with
/// entry 1: the keys of a restored cluster are only in the database.
fn has_every_write(log: &wal::LogContents) -> bool {
    log.entries.first().is_some_and(|first| first.index == 1)
        && log.snapshots.iter().all(|id| id.index == 0)
}

/// The database's applied index, and its term or 0.
pub(super) fn applied_in(rows: &ClusterRows, log: &wal::LogContents, is_forced_new: bool) -> LogId {
    let LogId { index, term } = rows.cluster.applied;
    // etcd 3.4 never writes the term, so the row is left from a restored snapshot.
    let is_3_4 = rows
        .cluster
        .version
        .is_some_and(|at| at.release() == (3, 4));
    let term = match if is_3_4 { 0 } else { term } {
        // `etcdctl backup` of 3.4 drops entries and renumbers the rest, so its log ends early.
        0 if is_forced_new && index > 0 && log.entries.is_empty() => log.hard_state.term,
        term => term,
    };
    LogId { index, term }
}

/// Whether etcd 3.6 or later has run on the database. Earlier releases may leave removed members in
/// it, or show promoted members as learners.
///
/// The storage version alone does not tell, because their restore keeps that row and the members of
/// the snapshot. A restored member is in term 1 until it has run.
pub(super) fn has_reliable_members(rows: &ClusterRows, applied: LogId) -> bool {
    let is_recent = rows
        .cluster
        .version
        .is_some_and(|at| at.release() >= (3, 6));
    rows.storage_version.is_some() && is_recent && applied.term > 1
}

/// Whether the database lists one of raft's `learners` as a voter. Before 3.6.12, a change of a
/// learner's URLs did that. It does not matter from 3.7 on, which takes its voters from that list.
fn hides_learner(rows: &ClusterRows, learners: &[u64]) -> bool {
    let is_3_6 = rows
        .storage_version
        .is_some_and(|at| at.release() == (3, 6));
    let mut members = rows.cluster.members.iter();
    is_3_6 && members.any(|member| !member.is_learner && learners.contains(&member.id))
}

/// Returns the members of the newest `*.snap` file, and the entries that bring them up to `base`.
/// If the log lacks some of these entries, returns the members that are `stored` in the database.
fn rebuild_members(
    stored: ImportedCluster,
    snap_dir: &Path,
    log: &wal::WalReader,
    base: LogId,
) -> Result<(ImportedCluster, Vec<Entry>), ImportError> {
    let earlier = snap_files::newest(snap_dir, base.index)?;
    let range = earlier.applied.index + 1..=base.index;
    let mut entries = log.read_with(*range.start(), is_about_members)?.entries;
    // The snapshot file has the keys up to here, and reading it gives the same warning.
    if entries.iter().any(sets_v2_key) {
        warn!("the keys of etcd's v2 API are not imported");
    }
    entries.retain(|entry| range.contains(&entry.index));
    let last = entries.last().map_or(earlier.applied, LogId::from);
    if entries.len() != range.count() || last != base {
        warn!(
            "etcd's log is incomplete, so the members come from its database; check `etcdctl \
             member list`"
        );
        return Ok((stored, Vec::new()));
    }
    let cluster = ImportedCluster {
        version: stored.version.or(earlier.version),
        downgrade: stored.downgrade,
        ..earlier
    };
    entries.retain(is_about_members);
    Ok((cluster, entries))
}

/// The part of `etcdserverpb.Request`, the request of the v2 API, that tells what it does.
#[derive(Message)]
struct V2Call {
    #[prost(bytes = "vec", tag = "2")]
    method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
}

/// Whether a client of the v2 API has written a key with this entry. Such keys are below `/1`.
fn sets_v2_key(entry: &Entry) -> bool {
    is_about_members(entry)
        && V2Call::decode(entry.data.clone()).is_ok_and(|call| {
            matches!(&call.method[..], b"PUT" | b"POST") && call.path.starts_with(b"/1/")
        })
}

fn is_unused((database, rows): &(SnapshotFile, ClusterRows)) -> bool {
    database.changes() == 0 && rows.cluster.applied.index == 0 && rows.cluster.members.is_empty()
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
        LogId {
            index,
            term: stored_term,
        }: LogId,
        log: wal::LogContents,
    ) -> Result<Tail, String> {
        let logged = log.entries.iter().map(LogId::from);
        let logged = logged
            .chain(log.snapshots.iter().copied())
            .chain([LogId::default()]);
        let logged_term = logged
            .filter(|id| id.index == index)
            .map(|id| id.term)
            .max();
        let (mut entries, mut hard_state) = (log.entries, log.hard_state);
        entries.retain(|entry| entry.index > index);
        let term = match logged_term {
            Some(term) if index <= hard_state.commit || term >= stored_term => term,
            None if stored_term > 0 && !entries.is_empty() => stored_term,
            // An etcd follower may apply entries before it has persisted them. Its log then ends
            // before the applied index, or ends with stale entries from a deposed leader.
            _ if stored_term > 0 => {
                warn!(
                    index,
                    "etcd's database is ahead of its WAL; starting a new raft log at the \
                     database's index"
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
        let base = LogId { index, term };
        let last = entries.last().map_or(base, LogId::from);
        let has_gap = entries.first().is_some_and(|next| next.index != index + 1);
        if has_gap || hard_state.commit > last.index {
            return Err(format!(
                "entries are missing between the database (index {index}) and the commit index {}; \
                 restore a snapshot, or remove this member and add it again",
                hard_state.commit
            ));
        }
        hard_state.commit = hard_state.commit.max(index);
        // If the saved term is behind the last entry's term, raise it. This member cannot have
        // voted in that newer term, because etcd persists a vote before sending it.
        if hard_state.term < last.term {
            (hard_state.term, hard_state.vote) = (last.term, 0);
        }
        Ok(Tail {
            base,
            entries,
            hard_state,
        })
    }
}
