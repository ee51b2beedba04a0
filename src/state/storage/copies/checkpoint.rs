//! Checkpoints: consistent point-in-time copies of the whole state.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::state::storage::data_dir::{create_dir_durably, remove_dir, sync_dir};
use crate::state::storage::generation::Generation;
use crate::state::storage::{Engine, StorageError};

/// The RocksDB file that contains the name of the current manifest.
const CURRENT: &str = "CURRENT";

impl Engine {
    /// Writes a consistent copy of all columns to the new directory `dir`, whose parent must exist.
    /// The files are hard links where possible, so the copy costs one flush and little space.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StorageError> {
        // Flush explicitly, so that a failure blocks further writes. A failure of RocksDB's
        // implicit flush would not.
        self.flush()?;
        let generation = self.generation();
        if generation.has_hard_links() {
            let made = rocksdb::checkpoint::Checkpoint::new(&generation.db)?.create_checkpoint(dir);
            return made.map_err(|error| generation.damage.note(error.into()));
        }
        self.copy_files(dir).inspect_err(|_| {
            // Remove the partial copy, which may have filled the disk. Report the original error.
            let _ = remove_dir(dir);
        })
    }

    /// Opens the checkpoint in `dir` read-only.
    pub(crate) fn open_checkpoint(&self, dir: &Path) -> Result<Generation, StorageError> {
        Generation::open_read_only(dir, &self.memory)
    }

    /// Durably copies the state as of the last flush. The copy looks like the state after a crash,
    /// which is safe: RocksDB ignores unfinished files and a torn record at the manifest's end.
    pub(crate) fn copy_files(&self, dir: &Path) -> Result<(), StorageError> {
        let generation = self.generation();
        generation.db.disable_file_deletions()?;
        let copied = copy_database(generation.db.path(), dir);
        generation.db.enable_file_deletions()?;
        copied.map_err(|error| StorageError::files(dir, &error))
    }
}

impl Generation {
    /// Whether the volume supports hard links. We must check this ourselves: RocksDB falls back to
    /// copying only on EXDEV and ENOTSUP, but volumes without hard links usually return EPERM.
    pub(crate) fn has_hard_links(&self) -> bool {
        let dir = self.db.path();
        let link = |path: &Path| fs::hard_link(dir.join(CURRENT), path);
        tempfile::Builder::new().make_in(dir, link).is_ok()
    }
}

fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    create_dir_durably(to)?;
    let copy = |name: &Path| {
        fs::copy(from.join(name), to.join(name))?;
        File::open(to.join(name))?.sync_all()
    };
    // Copy `CURRENT`, then the manifest, then the data. RocksDB completes a file before it refers
    // to it, so in this order every reference points to a complete file.
    copy(Path::new(CURRENT))?;
    copy(Path::new(fs::read_to_string(to.join(CURRENT))?.trim_end()))?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let name = Path::new(&name);
        if name
            .extension()
            .is_some_and(|end| end == "sst" || end == "blob")
        {
            match copy(name) {
                // The file is obsolete: RocksDB was already deleting it when the copy began.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    sync_dir(to)
}
