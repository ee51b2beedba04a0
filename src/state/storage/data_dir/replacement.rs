//! Replaces etcd's files with the imported ones. A crash at any point is safe.
//!
//! 1. The new member is built in `importing/`. Its last file, `SWITCH`, describes the
//!    remaining steps.
//! 2. etcd's `member/` is renamed to `member.before-stele/`. Before this step etcd's files
//!    are untouched and the next start imports again. After it the next start continues.
//! 3. `importing/` is renamed to `member/`.
//! 4. A `--wal-dir` outside `member/` may be the root of a volume, so its files are
//!    exchanged one by one: etcd's files move into a subfolder, then the new files move out of
//!    their own subfolder.
//! 5. etcd's files are deleted if the options say so. Finally `SWITCH` is deleted.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::files::{
    at, check_movable, exchange_log, exists, has_segments, lock_file, move_entries, refused,
    remove_durably, rename_durably, write_durably,
};
use super::kept::{self, KeptLock};
use super::{DirContent, LockedDir, MEMBER, SNAP, STATE, WAL, create_layout, etcd_database};
use crate::state::storage::OpenError;

const IMPORTING: &str = "importing";
/// In a separate `--wal-dir`, the new log is built in the subfolder `NEW_LOG`. That is renamed to
/// `READY_LOG` once etcd's segments have been moved aside.
const NEW_LOG: &str = "wal.importing";
const READY_LOG: &str = "wal.imported";
pub(super) const KEPT: &str = "member.before-stele";
const SWITCH: &str = "SWITCH";

/// The content of [`SWITCH`].
#[derive(Serialize, Deserialize)]
struct Switch {
    /// The name of the folder to which etcd's files are moved.
    kept: String,
    keeps_files: bool,
    has_separate_log: bool,
}

/// An import under way. Dropping it before [`Replacement::commit`] removes the new files.
pub(crate) struct Replacement<'d> {
    dir: &'d mut LockedDir,
    /// etcd's database file. We lock it in the same way as etcd does. The commit takes it.
    database: Option<File>,
    old_wal_dir: PathBuf,
    new_wal_dir: PathBuf,
    has_separate_log: bool,
}

impl<'d> Replacement<'d> {
    /// Locks etcd's database. Changes nothing.
    pub(crate) fn begin(dir: &'d mut LockedDir, wal_dir: Option<&Path>) -> Result<Self, OpenError> {
        let path = dir.path();
        let database = match exists(&etcd_database(path))? {
            true => lock_file(path, &etcd_database(path))?,
            false => super::lock(path, &path.join(MEMBER))?,
        };
        let member = path.join(MEMBER);
        let old_wal_dir = wal_dir.map_or_else(|| member.join(WAL), Path::to_path_buf);
        check_movable(path, &member)?;
        check_movable(path, &member.join(SNAP))?;
        let inside = relative_to(&member, &old_wal_dir)?;
        let new_wal_dir = match &inside {
            Some(relative) => {
                check_movable(path, &member.join(relative))?;
                path.join(IMPORTING).join(relative)
            }
            None => old_wal_dir.join(NEW_LOG),
        };
        Ok(Replacement {
            dir,
            database: Some(database),
            old_wal_dir,
            new_wal_dir,
            has_separate_log: inside.is_none(),
        })
    }

    /// etcd's database file, or the folder `member` if that file is missing.
    pub(crate) fn old_database(&self) -> &File {
        self.database
            .as_ref()
            .expect("only the commit takes the file")
    }

    pub(crate) fn old_snap_dir(&self) -> PathBuf {
        self.dir.path.join(MEMBER).join(SNAP)
    }

    pub(crate) fn old_wal_dir(&self) -> &Path {
        &self.old_wal_dir
    }

    /// The folder of etcd's log without `--wal-dir`.
    pub(crate) fn default_wal_dir(&self) -> PathBuf {
        self.dir.path.join(MEMBER).join(WAL)
    }

    pub(crate) fn new_state_dir(&self) -> PathBuf {
        self.dir.path.join(IMPORTING).join(STATE)
    }

    pub(crate) fn new_wal_dir(&self) -> &Path {
        &self.new_wal_dir
    }

    /// Removes the files of any interrupted import, then creates the new member's folder.
    pub(crate) fn prepare(&self) -> Result<(), OpenError> {
        self.remove_new_files()?;
        let new = self.dir.path.join(IMPORTING);
        create_layout(&new).map_err(at(&new))
    }

    /// Switches to the new files, which must be durable and closed.
    /// [`LockedDir::open`] does the remaining steps.
    /// `open_files` owns etcd's other open files and their locks.
    pub(crate) fn commit(
        mut self,
        keeps_files: bool,
        open_files: impl Sized,
    ) -> Result<(), OpenError> {
        let path = self.dir.path.clone();
        let (mut kept, mut number) = (KEPT.to_owned(), 1);
        while exists(&path.join(&kept))? || exists(&self.old_wal_dir.join(&kept))? {
            number += 1;
            kept = format!("{KEPT}-{number}");
        }
        let switch = Switch {
            kept,
            keeps_files,
            has_separate_log: self.has_separate_log && exists(&self.new_wal_dir)?,
        };
        let text = serde_json::to_string(&switch).expect("strings and booleans are valid JSON");
        write_durably(&path.join(IMPORTING).join(SWITCH), &text).map_err(at(&path))?;
        let has_database = exists(&etcd_database(&path))?;
        // Set this before the rename, which may take effect and still report an error.
        self.dir.content = DirContent::Stele;
        let put_aside = || rename_durably(&path.join(MEMBER), &path.join(&switch.kept));
        match put_aside() {
            // Windows and SMB refuse to rename a folder while a file in it is open. There the locks
            // are not needed: if etcd has opened a file, the second attempt fails too.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                drop((self.database.take(), open_files));
                put_aside()
            }
            outcome => outcome,
        }
        .map_err(at(&path))?;
        if let Some(database) = self.database.take().filter(|_| has_database) {
            self.dir.kept_lock = Some(KeptLock::new(database).map_err(at(&path))?);
        }
        switch_member(&path)
    }

    fn remove_new_files(&self) -> Result<(), OpenError> {
        let new = self.dir.path.join(IMPORTING);
        remove_durably(&new.join(SWITCH))?;
        remove_durably(&self.new_wal_dir)?;
        remove_durably(&new)
    }
}

impl Drop for Replacement<'_> {
    fn drop(&mut self) {
        if self.dir.content == DirContent::Etcd
            && let Err(error) = self.remove_new_files()
        {
            warn!(%error, "cannot remove the files of the failed import");
        }
    }
}

/// Whether an import was interrupted between steps 2 and 3 of the module's list.
pub(super) fn is_half_switched(path: &Path) -> Result<bool, OpenError> {
    let Some(switch) = read_switch(&path.join(IMPORTING))? else {
        return Ok(false);
    };
    // If etcd has created a new `member/` in the meantime, step 3 fails and nothing is lost.
    exists(&path.join(switch.kept))
}

/// Whether an import was interrupted after step 3 of the module's list.
pub(super) fn is_pending(path: &Path) -> Result<bool, OpenError> {
    exists(&path.join(MEMBER).join(SWITCH))
}

/// Performs step 3 of the module's list, if it is pending.
pub(super) fn switch_member(path: &Path) -> Result<(), OpenError> {
    if is_half_switched(path)? {
        let member = path.join(MEMBER);
        rename_durably(&path.join(IMPORTING), &member).map_err(at(&member))?;
    }
    Ok(())
}

/// Performs steps 4 and 5 of the module's list, if they are pending.
pub(super) fn switch_log(path: &Path, wal_dir: Option<&Path>) -> Result<(), OpenError> {
    let member = path.join(MEMBER);
    let Some(switch) = read_switch(&member)? else {
        return Ok(());
    };
    let mut kept = vec![path.join(&switch.kept)];
    if switch.has_separate_log {
        let problem = "its import began with another --wal-dir; start with that one again";
        let wal_dir = wal_dir.ok_or_else(|| refused(path, problem))?;
        let old = wal_dir.join(&switch.kept);
        exchange_log(wal_dir, NEW_LOG, READY_LOG, |file| {
            move_entries(wal_dir, &old, |name| file.ends_with(name))
        })?;
        if !has_segments(wal_dir)? {
            return Err(refused(path, problem));
        }
        kept.push(old);
    }
    for dir in kept {
        if !switch.keeps_files {
            remove_durably(&dir)?;
        } else if exists(&dir)? {
            kept::write_readme(&dir).map_err(at(&dir))?;
            info!(path = %dir.display(), "etcd's files are kept; delete them once you have checked the data");
        }
    }
    info!(
        "to go back to etcd, use `stele convert --to-etcd`; a copy of member/snap/db is no \
         backup any more, so use `etcdctl snapshot save`"
    );
    remove_durably(&member.join(SWITCH))
}

fn read_switch(dir: &Path) -> Result<Option<Switch>, OpenError> {
    let file = dir.join(SWITCH);
    if !exists(&file)? {
        return Ok(None);
    }
    let text = fs::read(&file).map_err(at(&file))?;
    serde_json::from_slice(&text).map_err(|error| at(&file)(error.into()))
}

/// The part of `path` below `dir`, after resolving links and relative paths.
fn relative_to(dir: &Path, path: &Path) -> Result<Option<PathBuf>, OpenError> {
    let dir = dir.canonicalize().map_err(at(dir))?;
    let path = std::path::absolute(path).map_err(at(path))?;
    let is_dir = |each: &&Path| each.canonicalize().is_ok_and(|each| each == dir);
    let below = |path: &Path| {
        let base = path.ancestors().find(is_dir)?;
        path.strip_prefix(base).ok().map(Path::to_path_buf)
    };
    Ok(below(&path).or_else(|| below(&path.canonicalize().ok()?)))
}
