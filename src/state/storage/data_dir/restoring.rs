//! A data directory that is being filled from a snapshot.
//!
//! The member's files are written to `restoring/`, which is then renamed to `member/`. Until then
//! servers refuse the data directory, and the next restore starts over.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::files::{at, lock, names_in, refused, remove_durably, rename_durably};
use super::replacement::KEPT;
use super::{MEMBER, STATE, create_dir_durably, create_layout};
use crate::state::storage::OpenError;

pub(super) const RESTORING: &str = "restoring";

/// A restore in progress. Dropping it before [`NewDataDir::finish`] removes everything that was
/// written.
#[derive(Debug)]
pub(crate) struct NewDataDir {
    path: PathBuf,
    /// True if this restore created the directory.
    is_created: bool,
    _lock: File,
}

impl NewDataDir {
    /// Whether the directory is missing or empty. Leftovers of an interrupted restore are ignored,
    /// and so are etcd's old files that an import has kept.
    pub(crate) fn is_free(path: &Path) -> Result<bool, OpenError> {
        Ok(names_in(path)?
            .iter()
            .all(|name| name == RESTORING || name.starts_with(KEPT)))
    }

    /// # Errors
    /// [`OpenError::Refused`] if the directory is in use or not [free](NewDataDir::is_free).
    pub(crate) fn begin(path: &Path) -> Result<NewDataDir, OpenError> {
        let is_created = !path.exists();
        create_dir_durably(path).map_err(at(path))?;
        let lock = lock(path, path)?;
        if !NewDataDir::is_free(path)? {
            return Err(refused(path, "not empty"));
        }
        let dir = NewDataDir {
            path: path.to_path_buf(),
            is_created,
            _lock: lock,
        };
        remove_durably(&dir.state_dir())?;
        create_layout(&path.join(RESTORING)).map_err(at(path))?;
        Ok(dir)
    }

    /// Removes the store of a killed restore. `restoring/` stays, so that no server takes the
    /// directory for that of a new member.
    pub(crate) fn discard_unfinished(path: &Path) -> Result<(), OpenError> {
        let state_dir = path.join(RESTORING).join(STATE);
        if !state_dir.exists() {
            return Ok(());
        }
        let _lock = lock(path, path)?;
        remove_durably(&state_dir)
    }

    /// The directory in which to build the state. Close the engine before calling
    /// [`NewDataDir::finish`].
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.path.join(RESTORING).join(STATE)
    }

    /// Completes the restore by durably renaming `restoring/` to `member/`.
    pub(crate) fn finish(self) -> io::Result<()> {
        rename_durably(&self.path.join(RESTORING), &self.path.join(MEMBER))
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        // Errors are ignored. After `finish` there is nothing to remove. After a failure the caller
        // already has an error to report, and the next restore removes any leftovers.
        if fs::remove_dir_all(self.path.join(RESTORING)).is_ok() && self.is_created {
            let _ = fs::remove_dir(&self.path);
        }
    }
}
