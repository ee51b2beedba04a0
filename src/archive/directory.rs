//! The guards of an archive in a directory: its volume must be there, and it must not fill the
//! member's own disk. All calls block.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use tracing::warn;

use crate::state::storage::data_dir::sync_dir;
use crate::state::storage::{free_bytes, may_share_space};

/// On the member's disk, the archive leaves this much free, or half of a smaller disk.
const MIN_FREE_BYTES: u64 = 4 << 30;

/// On the member's disk, the archive leaves this many inodes free, or half of them.
const MIN_FREE_INODES: u64 = 50_000;

pub(super) struct ArchiveDirectory {
    pub(super) path: PathBuf,
    /// Set once a writer has found or created the directory.
    volume: OnceLock<ArchiveVolume>,
}

struct ArchiveVolume {
    is_mount_point: bool,
    member_dirs: Vec<PathBuf>,
}

impl ArchiveDirectory {
    pub(super) fn new(path: PathBuf) -> ArchiveDirectory {
        let volume = OnceLock::new();
        ArchiveDirectory { path, volume }
    }

    /// Creates the directory, but only once in a process. Later, a missing one is a missing volume.
    pub(super) fn prepare(&self, member_dirs: &[PathBuf]) -> io::Result<()> {
        if self.volume.get().is_some() {
            return self.check_present();
        }
        create_private(&self.path)?;
        let volume = ArchiveVolume {
            is_mount_point: self.is_mount_point()?,
            member_dirs: member_dirs.to_vec(),
        };
        self.volume.get_or_init(|| volume);
        if self.shares_space_with_member() {
            warn!(
                path = %self.path.display(),
                "the archive is on the member's own disk, so it is lost with that disk, and pauses \
                 when the disk fills"
            );
        }
        Ok(())
    }

    pub(super) fn check_present(&self) -> io::Result<()> {
        let was_mounted = self
            .volume
            .get()
            .is_some_and(|volume| volume.is_mount_point);
        let problem = if !self.path.try_exists()? {
            "the directory is missing; mount its volume, or create it"
        } else if was_mounted && !self.is_mount_point()? {
            "its volume is no longer mounted"
        } else {
            return Ok(());
        };
        Err(io::Error::other(problem))
    }

    /// Checks that `object` may be written now.
    ///
    /// Only a run's `start` may create its folder. The library would create all missing parents,
    /// and so write to the disk underneath a volume that is not mounted.
    pub(super) fn admit(&self, object: &str) -> io::Result<()> {
        self.check_present()?;
        self.check_free_space()?;
        match object.split_once('/') {
            Some((run, "start")) => {
                create_private(&self.path.join(run))?;
                sync_dir(&self.path)
            }
            Some((run, _)) if self.path.join(run).try_exists()? => Ok(()),
            _ => Err(io::Error::other(
                "its folder is missing; check that the volume is mounted",
            )),
        }
    }

    fn shares_space_with_member(&self) -> bool {
        let Some(volume) = self.volume.get() else {
            return false;
        };
        let mut dirs = volume.member_dirs.iter();
        // The member itself reports a folder that cannot be measured.
        dirs.any(|dir| may_share_space(dir, &self.path).unwrap_or(false))
    }

    fn check_free_space(&self) -> io::Result<()> {
        if !self.shares_space_with_member() {
            return Ok(());
        }
        // A volume that cannot be measured counts as unlimited.
        let Ok(disk) = rustix::fs::statvfs(&self.path) else {
            return Ok(());
        };
        let bytes = MIN_FREE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 2);
        let inodes = MIN_FREE_INODES.min(disk.f_files / 2);
        if free_bytes(&self.path) >= bytes && disk.f_favail >= inodes {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the archive pauses, to leave {} MiB and {inodes} inodes of this disk to the member; \
             move the archive to another disk, or make room",
            bytes >> 20
        )))
    }

    /// Returns `None` if the object is missing.
    pub(super) fn size_of(&self, object: &str) -> io::Result<Option<u64>> {
        unless_missing(fs::metadata(self.path.join(object)).map(|file| file.len()))
    }

    /// Removes the run's directory, including unfinished uploads, which no listing shows.
    pub(super) fn remove_run(&self, run: &str) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(self.path.join(run))).map(drop)
    }

    fn is_mount_point(&self) -> io::Result<bool> {
        Ok(device(&self.path)? != device(&self.path.join(".."))?)
    }
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn device(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}
