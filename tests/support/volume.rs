//! A small file system for one member. Mounting it needs root, or a mount namespace.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::settings::is_set;

/// Unmounted when dropped.
pub struct Volume(TempDir);

impl Volume {
    pub fn new(mib: u64) -> Volume {
        match is_set("STELE_SPACE_EXT4") {
            true => Volume::with_reserved_blocks(mib, 0),
            false => Volume::mount(&format!("mount -t tmpfs -o size={mib}m tmpfs disk")),
        }
    }

    pub fn may_mount_ext4() -> bool {
        File::open("/dev/loop-control").is_ok()
    }

    /// An ext4 volume of which only root may use `percent`.
    pub fn with_reserved_blocks(mib: u64, percent: u64) -> Volume {
        // Deleting the image file is safe, because the loop device keeps it open until the unmount.
        let format = format!("mkfs.ext4 -q -m {percent} image {mib}M");
        Volume::mount(&format!("{format} && mount -o loop image disk && rm image"))
    }

    fn mount(script: &str) -> Volume {
        let volume = Volume(tempfile::tempdir().unwrap());
        volume.run(&format!("mkdir disk && {script}"));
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
        self.occupy(match left_mib {
            0 => u64::MAX >> 20,
            _ => self.free_mib() - left_mib,
        });
    }

    /// Takes `mib` more MiB, or all that is free.
    pub fn occupy(&self, mib: u64) {
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.path("filler"));
        let (mut file, bytes) = (file.unwrap(), mib << 20);
        if let Err(error) = io::copy(&mut io::Read::take(io::repeat(1), bytes), &mut file) {
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }

    pub fn make_room(&self) {
        fs::remove_file(self.path("filler")).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("disk").join(name)
    }

    fn run(&self, script: &str) {
        run_script(self.0.path(), script);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.run("umount --lazy disk");
    }
}

/// Runs a shell script in `folder`. It must succeed, unless the test has already failed.
pub fn run_script(folder: &Path, script: &str) {
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(
        output.status.success() || std::thread::panicking(),
        "{script}: {output:?}"
    );
}
