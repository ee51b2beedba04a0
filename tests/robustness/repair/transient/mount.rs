//! A volume that can be missing from its mount point. It is a bind mount, so the test reaches the
//! volume's files either way. Mounting needs root, or a mount namespace.

use std::fs::{self, File, FileTimes};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use tempfile::TempDir;

use crate::support::volume::run_script;

/// Runs a member without root's right to write everywhere, which [`MountPoint::Forbidden`] needs.
pub const LAUNCHER: &[&str] = &[
    "setpriv",
    "--bounding-set=-dac_override",
    "--inh-caps=-dac_override",
];

/// The empty folder that a member finds without its volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MountPoint {
    Writable,
    /// Writes fail with EROFS.
    ReadOnly,
    /// Writes fail with EACCES.
    Forbidden,
}

/// Unmounted when dropped.
pub struct Mount {
    root: TempDir,
}

impl Mount {
    /// An empty volume, mounted.
    pub fn new() -> Mount {
        let root = tempfile::tempdir().unwrap();
        let mount = Mount { root };
        mount.run("mkdir -m 700 volume point");
        mount.attach();
        mount
    }

    pub fn point(&self) -> PathBuf {
        self.root.path().join("point")
    }

    pub fn volume(&self) -> PathBuf {
        self.root.path().join("volume")
    }

    /// Hides any files that a member has created in the mount point.
    pub fn attach(&self) {
        self.run("mount --bind volume point");
    }

    pub fn detach(&self, left: MountPoint) {
        self.run("umount point");
        assert_eq!(fs::read_dir(self.point()).unwrap().count(), 0);
        let point = File::open(self.point()).unwrap();
        let times = FileTimes::new().set_accessed(UNIX_EPOCH);
        point.set_times(times.set_modified(UNIX_EPOCH)).unwrap();
        match left {
            MountPoint::Writable => {}
            MountPoint::ReadOnly => self.run("mount -t tmpfs -o ro,mode=700 tmpfs point"),
            MountPoint::Forbidden => self.run("chmod 500 point"),
        }
    }

    /// Whether a writable mount point has been listed or changed since [`Mount::detach`].
    pub fn is_point_touched(&self) -> bool {
        let point = self.point().metadata().unwrap();
        point.accessed().unwrap() != UNIX_EPOCH || point.modified().unwrap() != UNIX_EPOCH
    }

    fn run(&self, script: &str) {
        run_script(self.root.path(), script);
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // There are up to two mounts, one over the other.
        self.run("while umount --lazy point; do :; done");
    }
}
