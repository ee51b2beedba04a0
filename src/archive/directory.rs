//! The guards of an archive in a directory: its volume must be there, and it must not fill the
//! member's own disk. All calls block.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;
use tracing::warn;

use super::object_file::ObjectFile;
use crate::state::storage::data_dir::sync_dir;
use crate::state::storage::{free_bytes, may_share_space};

/// On the member's disk, the archive leaves this much free, or half of a smaller disk.
const MIN_FREE_BYTES: u64 = 4 << 30;

/// On the member's disk, the archive leaves this many inodes free, or half of them.
const MIN_FREE_INODES: u64 = 50_000;

/// The archive and its runs are private. Below them, the umask decides.
const PRIVATE_MODE: u32 = 0o700;
const DEFAULT_MODE: u32 = 0o777;

pub(super) struct ArchiveDirectory {
    pub(super) path: PathBuf,
    /// Set once a writer has found or created the directory.
    volume: OnceLock<ArchiveVolume>,
}

struct ArchiveVolume {
    /// The nearest one that was ever seen, which may be the directory itself. A device's number can
    /// change at a remount, and an open folder would block `umount`, so neither is kept.
    mount_point: Mutex<Option<PathBuf>>,
    member_dirs: Vec<PathBuf>,
}

impl ArchiveDirectory {
    pub(super) fn new(path: PathBuf) -> ArchiveDirectory {
        let volume = OnceLock::new();
        ArchiveDirectory { path, volume }
    }

    /// Creates the directory if it `is_new`, but only once. Later, a missing one is a missing volume.
    pub(super) fn prepare(&self, member_dirs: &[PathBuf], is_new: bool) -> io::Result<()> {
        if self.volume.get().is_some() {
            return self.check_present();
        }
        if is_new {
            DirBuilder::new()
                .recursive(true)
                .mode(PRIVATE_MODE)
                .create(&self.path)?;
        }
        self.check_present()?;

        let volume = ArchiveVolume {
            mount_point: Mutex::new(nearest_mount_point(&self.path)?),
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
        if !self.path.try_exists()? {
            let problem = "the directory is missing; mount its volume, or create it";
            return Err(io::Error::other(problem));
        }
        let Some(volume) = self.volume.get() else {
            return Ok(());
        };

        // A folder sorts before the paths below it. So a volume may come late, but may not go.
        let nearest = nearest_mount_point(&self.path)?;
        let mut known = volume.mount_point.lock();
        if nearest < *known {
            return Err(io::Error::other("its volume is no longer mounted"));
        }
        *known = nearest;
        Ok(())
    }

    /// Checks that something may be written now.
    pub(super) fn admit(&self) -> io::Result<()> {
        self.check_present()?;
        self.check_free_space()
    }

    /// Begins to write an object, and creates its own folder but none above. So only a run's `start`
    /// creates the run's folder, and nothing creates the archive underneath an unmounted volume.
    pub(super) fn create(&self, object: &str) -> io::Result<ObjectFile> {
        self.admit()?;
        let path = self.path.join(object);
        let folder = path.parent().expect("an object is in a run");
        let created = match object.split_once('/') {
            Some((_, "start")) => create_folder(folder, PRIVATE_MODE),
            Some((_, name)) if name.contains('/') => create_folder(folder, DEFAULT_MODE),
            _ => Ok(()),
        };

        let file = unless_missing(created.and_then(|()| ObjectFile::create(path)))?;
        file.ok_or_else(|| {
            io::Error::other("its folder is missing; check that the volume is mounted")
        })
    }

    /// The volume may have gone since the last check. The object then does not count as written.
    pub(super) fn complete(&self, file: ObjectFile) -> io::Result<()> {
        file.complete()?;
        self.check_present()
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
}

/// On the root file system, this is `/`, or `None` before Linux 5.8.
fn nearest_mount_point(path: &Path) -> io::Result<Option<PathBuf>> {
    for folder in path.ancestors() {
        if is_mount_point(folder)? {
            return Ok(Some(folder.to_owned()));
        }
    }
    Ok(None)
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    if device(path)? != device(&path.join(".."))? {
        return Ok(true);
    }

    // A bind mount may have its parent's device number. Linux marks it since 5.8.
    match statx(CWD, path, AtFlags::empty(), StatxFlags::empty()) {
        Ok(found) => Ok(found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)),
        // An old kernel or a seccomp filter lacks the call.
        Err(Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => sync_dir(&path.join("..")),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

fn device(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(root: &Path) -> ArchiveDirectory {
        let directory = ArchiveDirectory::new(root.join("archive"));
        directory.prepare(&[], true).unwrap();
        directory
    }

    #[test]
    fn only_a_start_creates_the_folder_of_its_run() {
        let root = tempfile::tempdir().unwrap();
        let directory = prepared(root.path());
        for object in ["run/heartbeat", "run/log/1"] {
            assert!(directory.create(object).is_err(), "{object}");
        }
        for object in ["run/start", "run/heartbeat", "run/log/1"] {
            directory
                .complete(directory.create(object).unwrap())
                .unwrap();
            assert_eq!(directory.size_of(object).unwrap(), Some(0));
        }
    }

    /// A new directory would be on the wrong disk, and the volume would hide it when it returns.
    #[test]
    fn a_directory_that_has_gone_is_not_created_again() {
        let root = tempfile::tempdir().unwrap();
        let directory = prepared(root.path());
        fs::remove_dir(&directory.path).unwrap();

        directory.prepare(&[], true).unwrap_err();
        assert!(directory.create("run/start").is_err());
        assert!(!directory.path.exists());
    }

    #[test]
    fn a_write_that_is_under_way_does_not_bring_the_directory_back() {
        let root = tempfile::tempdir().unwrap();
        let directory = prepared(root.path());
        let file = directory.create("run/start").unwrap();
        fs::rename(&directory.path, root.path().join("away")).unwrap();
        directory.complete(file).unwrap_err();
        assert!(!directory.path.exists());
    }

    #[test]
    fn an_object_underneath_an_unmounted_volume_does_not_count() {
        let nearest = nearest_mount_point("/proc/self/fd".as_ref()).unwrap();
        assert_eq!(nearest, Some("/proc".into()));

        let root = tempfile::tempdir().unwrap();
        let mut directory = prepared(root.path());
        let file = directory.create("run/start").unwrap();
        directory.volume.get_mut().unwrap().mount_point = Some(root.path().into()).into();
        let error = directory.complete(file).unwrap_err();
        assert_eq!(error.to_string(), "its volume is no longer mounted");
    }

    #[test]
    fn a_volume_that_came_late_must_stay() {
        let root = tempfile::tempdir().unwrap();
        let directory = prepared(root.path());
        let underneath = root.path().join("underneath");

        // A link to another file system counts as a mount point, and needs no privilege.
        fs::rename(&directory.path, &underneath).unwrap();
        std::os::unix::fs::symlink("/proc", &directory.path).unwrap();
        directory.check_present().unwrap();

        fs::remove_file(&directory.path).unwrap();
        fs::rename(&underneath, &directory.path).unwrap();
        let error = directory.check_present().unwrap_err();
        assert_eq!(error.to_string(), "its volume is no longer mounted");
    }
}
