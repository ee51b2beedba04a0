//! Copies of the whole state as of one moment.

use super::data_dir::{create_dir_durably, sync_dir};
use super::generation::Generation;
use super::state_dirs::remove_dir;
use super::{Engine, StorageError};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// RocksDB's file that names the manifest.
const CURRENT: &str = "CURRENT";

impl Engine {
    /// Writes a copy of all columns, as of one batch, to the new directory `dir`. Its parent must
    /// exist. The files are hard links where possible, so the copy costs a flush and little space.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StorageError> {
        // RocksDB would flush by itself, but a failed flush must stop all further writes.
        self.flush()?;
        let generation = self.generation();
        if generation.has_hard_links() {
            rocksdb::checkpoint::Checkpoint::new(&generation.db)?.create_checkpoint(dir)?;
            return Ok(());
        }
        self.copy_files(dir).inspect_err(|_| {
            // Half a copy may have filled the disk. The first error is the one to report.
            let _ = remove_dir(dir);
        })
    }

    /// Opens a copy read-only.
    pub(crate) fn open_checkpoint(&self, dir: &Path) -> Result<Generation, StorageError> {
        Generation::open_read_only(dir, &self.memory)
    }

    /// Copies the state as of the last flush, durably. The copy is what a kill would
    /// leave: RocksDB ignores unfinished files and a torn end of the manifest.
    pub(crate) fn copy_files(&self, dir: &Path) -> Result<(), StorageError> {
        let generation = self.generation();
        generation.db.disable_file_deletions()?;
        let copied = copy_database(generation.db.path(), dir);
        generation.db.enable_file_deletions()?;
        copied.map_err(|error| StorageError::files(dir, &error))
    }
}

impl Generation {
    /// Whether the volume can make hard links. RocksDB falls back to copying by itself
    /// only after EXDEV and ENOTSUP, but such volumes usually answer EPERM.
    pub(super) fn has_hard_links(&self) -> bool {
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
    // In this order: a file is complete before another one names it.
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
                // It was obsolete and about to be deleted before the copy began.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    sync_dir(to)
}
