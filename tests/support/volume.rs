//! A small file system for one member. Mounting it needs root, or a mount namespace.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::settings::is_set;

/// Unmounted when dropped.
pub struct Volume(TempDir);

impl Volume {
    pub fn new(mib: u64) -> Volume {
        let volume = Volume(tempfile::tempdir().unwrap());
        // Deleting the image file is safe, because the loop device keeps it open until the unmount.
        // `-m 0` reserves no blocks for root.
        let mount = match is_set("STELE_SPACE_EXT4") {
            true => {
                format!("mkfs.ext4 -q -m 0 image {mib}M && mount -o loop image disk && rm image")
            }
            false => format!("mount -t tmpfs -o size={mib}m tmpfs disk"),
        };
        volume.run(&format!("mkdir disk && {mount}"));
        volume
    }

    pub fn flag(&self) -> String {
        format!("--data-dir={}", self.path("data").display())
    }

    pub fn free_mib(&self) -> u64 {
        let disk = rustix::fs::statvfs(self.path("")).unwrap();
        (disk.f_bavail * disk.f_frsize) >> 20
    }

    /// Fills the volume until only `left_mib` MiB are free, as another program might.
    pub fn fill(&self, left_mib: u64) {
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.path("filler"));
        let mut file = file.unwrap();
        let bytes = match left_mib {
            0 => u64::MAX,
            _ => (self.free_mib() - left_mib) << 20,
        };
        if let Err(error) = io::copy(&mut io::Read::take(io::repeat(1), bytes), &mut file) {
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }

    pub fn make_room(&self) {
        fs::remove_file(self.path("filler")).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("disk").join(name)
    }

    fn run(&self, script: &str) {
        let output = Command::new("sh")
            .args(["-c", script])
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert!(
            output.status.success() || std::thread::panicking(),
            "{script}: {output:?}"
        );
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.run("umount --lazy disk");
    }
}
