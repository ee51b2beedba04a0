//! A RocksDB checkpoint of the state, kept for sending as a snapshot.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raft::eraftpb::Snapshot;
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::remove_dir;
use crate::cluster::consensus::replica::conf_state;
use crate::metrics;
use crate::proto::peer::SnapshotFile;
use crate::state::log_id::LogId;
use crate::state::machine::{self, Description};
use crate::state::storage::{Engine, StorageError};

#[derive(Debug, Error)]
pub(super) enum CheckpointError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// Dropping the checkpoint removes its files.
pub(super) struct StateCheckpoint {
    /// Unique among this process's checkpoints.
    pub(super) number: u64,
    pub(super) made_at: Instant,
    pub(super) files: Vec<SnapshotFile>,
    description: Description,
    dir: PathBuf,
    /// Counts toward the limit on checkpoints on disk, until the files are removed.
    _permit: OwnedSemaphorePermit,
}

impl StateCheckpoint {
    /// Creates a checkpoint. Blocks the calling thread while the store is flushed.
    pub(super) fn make(
        engine: &Engine,
        parent: &Path,
        number: u64,
        permit: OwnedSemaphorePermit,
    ) -> Result<StateCheckpoint, CheckpointError> {
        let began = Instant::now();
        let dir = parent.join(number.to_string());
        let io_error = |path: &Path| {
            let path = path.to_path_buf();
            move |source| CheckpointError::Io { path, source }
        };
        fs::create_dir_all(parent).map_err(io_error(parent))?;
        remove_dir(&dir).map_err(io_error(&dir))?;
        // Build the struct first, so that its `Drop` removes the directory if a later step fails.
        let mut made = StateCheckpoint {
            number,
            made_at: Instant::now(),
            files: Vec::new(),
            description: Description {
                applied: LogId::default(),
                conf: machine::Conf::default(),
            },
            dir: dir.clone(),
            _permit: permit,
        };
        let described = engine
            .checkpoint(&dir)
            .and_then(|()| machine::describe(engine, &dir));
        made.description = described.inspect_err(|_| engine.suspect())?;
        made.files = list(&dir).map_err(io_error(&dir))?;
        metrics::DEBUGGING_SNAP_SAVE_TOTAL_DURATION_SECONDS.observe(began.elapsed().as_secs_f64());
        Ok(made)
    }

    pub(super) fn index(&self) -> u64 {
        self.description.applied.index
    }

    /// Whether the checkpoint's membership includes `id`.
    pub(super) fn is_of_member(&self, id: u64) -> bool {
        let conf = &self.description.conf;
        conf.voters.contains(&id) || conf.learners.contains(&id)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Describes the checkpoint to raft.
    pub(super) fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        LogId {
            index: metadata.index,
            term: metadata.term,
        } = self.description.applied;
        metadata.set_conf_state(conf_state(&self.description.conf));
        snapshot.data = self.number.to_be_bytes().to_vec().into();
        snapshot
    }

    /// Whether `snapshot` came from [`StateCheckpoint::snapshot`] of this checkpoint.
    pub(super) fn is_described_by(&self, snapshot: &Snapshot) -> bool {
        *snapshot.data == self.number.to_be_bytes()
    }

    /// Reads exactly `len` bytes at `offset`. The files of a checkpoint never change.
    pub(super) fn read(&self, file: usize, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        File::open(self.dir.join(&self.files[file].name))?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

impl Drop for StateCheckpoint {
    fn drop(&mut self) {
        // The next startup removes any leftovers.
        let _ = remove_dir(&self.dir);
    }
}

fn list(dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // RocksDB names its files in ASCII.
        let name = entry.file_name().into_string();
        let name = name.map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
        let bytes = entry.metadata()?.len();
        files.push(SnapshotFile { name, bytes });
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}
