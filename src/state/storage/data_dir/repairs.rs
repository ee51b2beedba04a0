//! Puts a peer's state in place of a damaged one, or moves all data aside. It deletes nothing.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::files::{
    at, create_dir_durably, exists, move_entries, names_in, parent_of, rename_durably, sync_dir,
};
use super::state_dirs::StateDirs;
use super::{ALARM, BALLAST_FOLDER, DataDir, MEMBER, SNAP, STATE, is_state_file};
use crate::state::storage::{Engine, OpenError, StorageError};

pub(super) const REPAIRED: &str = "repaired";
const SET_ASIDE: &str = "set-aside";

impl DataDir {
    /// A state in this folder is verified, and replaces the current one at the next start.
    pub(crate) fn repaired_dir(&self) -> PathBuf {
        self.snap_dir().join(REPAIRED)
    }

    /// Switches to the state in [`DataDir::repaired_dir`], and returns whether there was one.
    pub(crate) fn take_repaired(&self) -> Result<bool, OpenError> {
        let dir = self.repaired_dir();
        let is_there = exists(&dir)?;
        if is_there {
            self.set_store_aside()?;
            rename_durably(&dir, &self.state_dir).map_err(at(&dir))?;
        }
        Ok(is_there)
    }

    pub(crate) fn has_store(&self) -> Result<bool, OpenError> {
        let names = names_in(&self.snap_dir())?;
        Ok(names.iter().any(|name| is_state_file(name)))
    }

    /// Whether the current state has any table file, which a state with an identity does.
    pub(crate) fn has_tables(&self) -> Result<bool, OpenError> {
        let names = names_in(&StateDirs::find(&self.state_dir)?.current())?;
        Ok(names.iter().any(|name| name.ends_with(".sst")))
    }

    pub(crate) fn set_store_aside(&self) -> Result<(), OpenError> {
        set_aside(&self.snap_dir(), is_state_file)
    }

    /// The state goes first. Without it, a part of the log is never taken for a sound member's.
    pub(crate) fn set_all_aside(&self, wal_dir: &Path) -> Result<(), OpenError> {
        let is_data = |name: &str| {
            is_state_file(name)
                || [REPAIRED, ALARM].contains(&name)
                || name.contains(".wal")
                || name.ends_with(".tmp") && name != BALLAST_FOLDER
        };
        set_aside(&self.snap_dir(), is_data)?;
        set_aside(wal_dir, is_data)
    }

    /// Whether the directory's path still leads to the folder that was opened.
    pub(crate) fn is_in_place(&self) -> bool {
        let inode = |dir| fs::metadata(dir).ok().map(|it| (it.dev(), it.ino()));
        inode(self.member_dir().join(SNAP)).is_some_and(|it| Some(it) == inode(self.snap_dir()))
    }
}

impl Engine {
    /// Keeps a copy of the state that `stele snapshot restore` can read, and returns its folder.
    pub(crate) fn set_copy_aside(&self) -> Result<PathBuf, StorageError> {
        let current = self.dirs.lock().current();
        let dir = parent_of(&current);
        let folder = unused_folder(dir).map_err(|error| StorageError::files(dir, &error))?;
        let snap = folder.join(MEMBER).join(SNAP);
        create_dir_durably(&snap).map_err(|error| StorageError::files(&snap, &error))?;
        self.checkpoint(&folder.join(MEMBER).join(STATE))?;
        sync_dir(&snap).map_err(|error| StorageError::files(&snap, &error))?;
        Ok(folder)
    }
}

fn set_aside(dir: &Path, is_moved: impl Fn(&str) -> bool) -> Result<(), OpenError> {
    move_entries(dir, &unused_folder(dir).map_err(at(dir))?, is_moved)
}

/// The first unused subfolder of `set-aside`, `set-aside-2`, and so on.
fn unused_folder(dir: &Path) -> io::Result<PathBuf> {
    let mut folder = dir.join(SET_ASIDE);
    let mut number = 1;
    while folder.try_exists()? {
        number += 1;
        folder = dir.join(format!("{SET_ASIDE}-{number}"));
    }
    Ok(folder)
}
