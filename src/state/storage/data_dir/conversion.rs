//! Replaces stele's files with converted ones that etcd can open. A crash at any point is safe.
//!
//! 1. etcd's files are built beside stele's, in `snap/converting/` and in `wal.converting/` inside
//!    the log's folder. The member still belongs to stele, and its next start removes these
//!    folders.
//! 2. The file `FORMAT` is rewritten to say that the conversion is decided. No release of stele
//!    starts on such a directory. A repeated conversion continues with the next step.
//! 3. The log's segments are exchanged, and the state is deleted.
//! 4. etcd's database replaces the placeholder `snap/db`. Until then etcd cannot start.
//! 5. `FORMAT` is deleted.
//!
//! `member/` itself is never missing, because etcd would then start as a new, empty member. stele's
//! files are not kept: a member that started on them later would have forgotten its votes.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use super::files::{
    at, create_dir_durably, exchange_log, exists, has_segments, lock, lock_file, move_entries,
    names_in, refused, remove_durably, rename_durably, sync_dir, write_durably,
};
use super::marker_files::MARKER_FILE_NAMES;
use super::{BALLAST_FOLDER, DataDir, FORMAT, MEMBER, MEMBER_FILES, SNAP, WAL, etcd_database};
use super::{is_placeholder, is_state_file, look_into, read_format, replacement};
use crate::state::storage::OpenError;

const NEW_FILES: &str = "snap/converting";
/// The new log is built in the subfolder `NEW_LOG`. That is renamed to `READY_LOG` once stele's
/// segments have been deleted.
const NEW_LOG: &str = "wal.converting";
const READY_LOG: &str = "wal.converted";

/// The content of [`FORMAT`] from step 2 on.
const DECIDED: &str = "stele data directory, being converted for etcd\n";

/// A conversion in step 1. Dropping it before [`Conversion::commit`] removes the new files.
pub(crate) struct Conversion {
    dir: DataDir,
    wal_dir: PathBuf,
    is_decided: bool,
}

impl Conversion {
    /// Completes a conversion that was interrupted after step 2. Returns whether there was one.
    pub(crate) fn resume(path: &Path, wal_dir: Option<&Path>) -> Result<bool, OpenError> {
        let _lock = lock(path, path)?;
        if !is_decided(path)? {
            return Ok(false);
        }
        let _database_lock = lock_file(path, &etcd_database(path))?;
        finish(path, wal_dir).map(|()| true)
    }

    /// Removes the database of a conversion that was killed in step 1.
    pub(crate) fn discard_undecided(path: &Path) -> Result<(), OpenError> {
        let new_files = path.join(MEMBER).join(NEW_FILES);
        if !exists(&new_files)? {
            return Ok(());
        }
        let _lock = lock(path, path)?;
        if is_decided(path)? {
            return Ok(());
        }
        remove_durably(&new_files)
    }

    /// Locks stele's directory `path`. Changes nothing.
    pub(crate) fn begin(path: &Path, wal_dir: Option<&Path>) -> Result<Conversion, OpenError> {
        let dir = look_into(path)?;
        if read_format(path)?.is_some() || replacement::is_pending(path)? {
            let problem = "its import or upgrade is not complete; start the server on it once";
            return Err(refused(path, problem));
        }
        Ok(Conversion {
            wal_dir: dir.wal_dir(wal_dir),
            dir,
            is_decided: false,
        })
    }

    pub(crate) fn old_dir(&self) -> &DataDir {
        &self.dir
    }

    pub(crate) fn old_wal_dir(&self) -> &Path {
        &self.wal_dir
    }

    /// The folder for the database and the `.snap` file.
    pub(crate) fn new_snap_dir(&self) -> PathBuf {
        self.dir.member_dir().join(NEW_FILES)
    }

    pub(crate) fn new_database(&self) -> PathBuf {
        self.new_snap_dir().join("db")
    }

    pub(crate) fn new_wal_dir(&self) -> PathBuf {
        self.wal_dir.join(NEW_LOG)
    }

    /// Removes the files of an interrupted attempt, and creates the folders for the new files.
    pub(crate) fn prepare(&self) -> Result<(), OpenError> {
        remove_new_files(self.dir.path(), &self.wal_dir)?;
        // The new files may need this space. If the conversion fails, the next start takes it again.
        for dir in [&self.dir.snap_dir(), &self.wal_dir] {
            remove_durably(&dir.join(BALLAST_FOLDER))?;
        }
        for dir in [self.new_snap_dir(), self.new_wal_dir()] {
            create_dir_durably(&dir).map_err(at(&dir))?;
            self.give_to_owner(&dir)?;
        }
        Ok(())
    }

    /// Switches to the new files, which must be synced and closed. stele's must be closed too.
    pub(crate) fn commit(mut self) -> Result<(), OpenError> {
        for dir in [self.new_snap_dir(), self.new_wal_dir()] {
            for name in names_in(&dir)? {
                self.give_to_owner(&dir.join(name))?;
            }
            sync_dir(&dir).map_err(at(&dir))?;
        }
        // Set this before the write, which may take effect and still report an error.
        self.is_decided = true;
        let format = self.dir.member_dir().join(FORMAT);
        write_durably(&format, DECIDED).map_err(at(&format))?;
        self.give_to_owner(&format)?;
        finish(self.dir.path(), Some(&self.wal_dir))
    }

    /// Gives a new file or folder the owner of the old ones, because root may convert the directory
    /// of a service that runs as another user.
    fn give_to_owner(&self, path: &Path) -> Result<(), OpenError> {
        let snap_dir = self.dir.snap_dir();
        let owner = fs::metadata(&snap_dir).map_err(at(&snap_dir))?;
        if fs::metadata(path).map_err(at(path))?.uid() != owner.uid() {
            chown(path, Some(owner.uid()), Some(owner.gid())).map_err(at(path))?;
        }
        Ok(())
    }
}

impl Drop for Conversion {
    fn drop(&mut self) {
        if !self.is_decided
            && let Err(error) = remove_new_files(self.dir.path(), &self.wal_dir)
        {
            tracing::warn!(%error, "cannot remove the files of the failed conversion");
        }
    }
}

/// Whether a conversion of the data directory `path` has done step 2, but not step 5.
pub(super) fn is_decided(path: &Path) -> Result<bool, OpenError> {
    let format = path.join(MEMBER).join(FORMAT);
    Ok(exists(&format)? && fs::read(&format).map_err(at(&format))? == DECIDED.as_bytes())
}

/// Removes what step 1 has built.
pub(super) fn remove_new_files(path: &Path, wal_dir: &Path) -> Result<(), OpenError> {
    remove_durably(&path.join(MEMBER).join(NEW_FILES))?;
    remove_durably(&wal_dir.join(NEW_LOG))
}

/// Performs those of the steps 3 to 5 that are pending.
fn finish(path: &Path, wal_dir: Option<&Path>) -> Result<(), OpenError> {
    let member = path.join(MEMBER);
    let (snap_dir, new_files) = (member.join(SNAP), member.join(NEW_FILES));
    if is_placeholder(path)? != Some(false) {
        // An interrupted attempt may have had no `--wal-dir`, so look into the default folder too.
        let inside = member.join(WAL);
        let wal_dir = wal_dir.unwrap_or(&inside);
        for dir in [&inside, wal_dir] {
            exchange_log(dir, NEW_LOG, READY_LOG, remove_durably)?;
        }
        if !has_segments(wal_dir)? {
            let problem = "its conversion began with another --wal-dir; repeat it with that one";
            return Err(refused(path, problem));
        }
        for name in names_in(&snap_dir)? {
            if is_state_file(&name)
                || MEMBER_FILES
                    .iter()
                    .chain(&MARKER_FILE_NAMES)
                    .any(|own| *own == name)
            {
                remove_durably(&snap_dir.join(name))?;
            }
        }
        move_entries(&new_files, &snap_dir, |name| name.ends_with(".snap"))?;
        rename_durably(&new_files.join("db"), &etcd_database(path)).map_err(at(&snap_dir))?;
    }
    remove_durably(&new_files)?;
    remove_durably(&member.join(FORMAT))
}
