//! The input of `inspect`: a data directory or a database file, opened for reading.

use std::path::Path;
use std::sync::Arc;

use crate::cli::failure::{EXIT_ERROR, Failure, check_exists};
use crate::formats::snapshot::{self, SnapshotFile};
use crate::formats::wal::LogRemains;
use crate::proto::space::Quota;
use crate::state::lease::table::attached_keys;
use crate::state::machine::Contents;
use crate::state::mvcc::{FoundChange, ReadError, Store, applied_in};
use crate::state::storage::data_dir::{DirContent, etcd_database};
use crate::state::storage::{DataDir, Engine, Settings, look_into};

pub(super) enum InspectSource {
    Directory {
        store: Store,
        engine: Arc<Engine>,
        /// Holds the lock, so that no server starts on the directory.
        _dir: DataDir,
    },
    File(SnapshotFile),
}

/// The result of [`InspectSource::check`].
pub(super) struct CheckSummary {
    /// The summary to print if there are no problems.
    pub(super) read: String,
    pub(super) problems: Vec<String>,
}

impl InspectSource {
    pub(super) fn open(path: &Path) -> Result<InspectSource, Failure> {
        check_exists(path)?;
        let of_etcd = etcd_database(path);
        if !path.is_dir() || DirContent::of(path)? == DirContent::Etcd {
            let file = if path.is_dir() { &of_etcd } else { path };
            return Ok(InspectSource::File(SnapshotFile::open(file, false)?));
        }
        let dir = look_into(path)?;
        let engine = Arc::new(Engine::open_read_only(
            &dir.state_dir(),
            &Settings::default(),
        )?);
        if let Some(reason) = why_outdated(&dir, &engine)? {
            eprintln!(
                "Warning: the last writes may be missing, because {reason}; to see them, start \
                 the member, or copy it with `stele snapshot restore --bump-revision 0`"
            );
        }
        Ok(InspectSource::Directory {
            store: Store::open_read_only(Arc::clone(&engine))?,
            engine,
            _dir: dir,
        })
    }

    pub(super) fn revision(&self) -> i64 {
        match self {
            InspectSource::Directory { store, .. } => store.revision(),
            InspectSource::File(file) => file.revision(),
        }
    }

    /// -1 if nothing was ever compacted.
    pub(super) fn compacted_revision(&self) -> i64 {
        match self {
            InspectSource::Directory { store, .. } => store.compacted_revision(),
            InspectSource::File(file) => file.compacted_revision(),
        }
    }

    pub(super) fn quotas(&self) -> Result<Vec<Quota>, Failure> {
        Ok(match self {
            InspectSource::Directory { store, .. } => Contents::read(&store.changes()?)?.quotas,
            InspectSource::File(file) => snapshot::quotas(file)?,
        })
    }

    /// Returns `revision`, or the current revision if `revision` is 0.
    pub(super) fn or_last(&self, revision: i64) -> i64 {
        match revision {
            0 => self.revision(),
            _ => revision,
        }
    }

    pub(super) fn check_revision(&self, revision: i64) -> Result<(), Failure> {
        if revision < self.compacted_revision() {
            return Err(ReadError::Compacted.into());
        }
        if revision > self.revision() {
            return Err(ReadError::FutureRevision.into());
        }
        Ok(())
    }

    /// Visits the changes in revision order, except those that etcd's compaction would have
    /// removed.
    pub(super) fn visit(&self, mut visit: impl FnMut(&FoundChange<'_>)) -> Result<(), Failure> {
        match self {
            InspectSource::Directory { store, .. } => store.changes()?.visit(|change| {
                let found = FoundChange::parse(change.key().as_ref(), change.record);
                visit(&found.map_err(|problem| Failure::new(EXIT_ERROR, problem))?);
                Ok(())
            }),
            InspectSource::File(file) => Ok(file.visit(visit)?),
        }
    }

    /// Reads all rows or pages, and checks the references between them.
    pub(super) fn check(&self) -> Result<CheckSummary, Failure> {
        let (store, engine) = match self {
            // Opening the file has already read all of its pages.
            InspectSource::File(file) => {
                snapshot::check(file)?;
                let read = match file.has_checksum() {
                    true => "all pages are sound, and the checksum is right",
                    false => "all pages are sound; the file has no checksum",
                };
                return Ok(CheckSummary {
                    read: read.to_owned(),
                    problems: Vec::new(),
                });
            }
            InspectSource::Directory { store, engine, .. } => (store, engine),
        };
        let checked = store.check();
        let mut problems: Vec<String> = checked.problems.iter().map(ToString::to_string).collect();
        // Opening the lease table detects keys that are attached to a missing lease.
        if let Err(problem) = crate::state::lease::table::LeaseTable::open(&**engine) {
            problems.push(problem.to_string());
        }
        match Contents::read(&store.changes()?) {
            Err(problem) => problems.push(problem.to_string()),
            Ok(contents) => {
                for lease in contents.leases {
                    let named = checked.keys_of_leases.get(&lease.id).copied();
                    let (named, attached) = (
                        named.unwrap_or_default(),
                        attached_keys(engine, lease.id)?.len(),
                    );
                    if named != attached {
                        problems.push(format!(
                            "{named} keys refer to lease {:x}, but {attached} are attached to it",
                            lease.id
                        ));
                    }
                }
            }
        }
        Ok(CheckSummary {
            read: format!("all {} rows are sound", checked.rows),
            problems,
        })
    }
}

/// The store of a killed member lacks the writes since its last flush, which only the raft log has.
fn why_outdated(dir: &DataDir, engine: &Engine) -> Result<Option<String>, Failure> {
    let applied = applied_in(engine)?;
    Ok(match LogRemains::read(&dir.wal_dir(None), None, applied) {
        Ok(log) if log.last_index == applied.index => None,
        Ok(log) => Some(format!(
            "the store has applied entry {}, and the raft log ends at {}",
            applied.index, log.last_index
        )),
        Err(error) => Some(format!("the raft log is unreadable ({error})")),
    })
}
