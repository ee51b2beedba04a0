//! Puts a peer's state in place of a damaged one, or moves all data aside.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::files::{at, exists, move_entries, names_in, remove_durably};
use super::state_dirs::StateDirs;
use super::{ALARM, DataDir, SNAP, is_state_file};
use crate::state::storage::OpenError;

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
            StateDirs::replace(&self.state_dir, &dir).map_err(at(&dir))?;
        }
        Ok(is_there)
    }

    /// Whether the current state has any table file, which a state with an identity does.
    pub(crate) fn has_tables(&self) -> Result<bool, OpenError> {
        let names = names_in(&StateDirs::find(&self.state_dir)?.current())?;
        Ok(names.iter().any(|name| name.ends_with(".sst")))
    }

    /// Moves the state and the log into a subfolder each, in place of what was moved there before.
    pub(crate) fn set_aside(&self, wal_dir: &Path) -> Result<(), OpenError> {
        let is_data = |name: &str| {
            is_state_file(name)
                || [REPAIRED, ALARM].contains(&name)
                || name.contains(".wal")
                || name.ends_with(".tmp")
        };
        for dir in [&self.snap_dir(), wal_dir] {
            if names_in(dir)?.iter().any(|name| is_data(name)) {
                remove_durably(&dir.join(SET_ASIDE))?;
                move_entries(dir, &dir.join(SET_ASIDE), is_data)?;
            }
        }
        Ok(())
    }

    /// Whether the directory's path still leads to the folder that was opened.
    pub(crate) fn is_in_place(&self) -> bool {
        let inode = |dir| fs::metadata(dir).ok().map(|it| (it.dev(), it.ino()));
        inode(self.member_dir().join(SNAP)).is_some_and(|it| Some(it) == inode(self.snap_dir()))
    }
}
