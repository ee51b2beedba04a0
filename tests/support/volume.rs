//! A small file system for one member. Mounting it needs root, or a mount namespace.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tempfile::TempDir;

use super::child::Command;
use super::settings::is_set;
use super::wait::Wait;

const RESERVE: &str = "data/member/snap/reserve.tmp";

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
        Volume::formatted(mib, &format!("mkfs.ext4 -q -m {percent}"))
    }

    /// Needs root and a loop device.
    pub fn formatted(mib: u64, mkfs: &str) -> Volume {
        // Deleting the image file is safe, because the loop device keeps it open until the unmount.
        let format = format!("truncate --size={mib}M image && {mkfs} image");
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
        // Some file systems free the space of deleted files only at a sync.
        rustix::fs::syncfs(File::open(self.path("")).unwrap()).unwrap();
        self.occupy(match left_mib {
            0 => u64::MAX >> 20,
            _ => self.free_mib().saturating_sub(left_mib),
        });
    }

    /// Takes `mib` more MiB, or all that is free.
    pub fn occupy(&self, mib: u64) {
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.filler().join("bytes"));
        let file = file.unwrap();
        let mut wanted = mib << 20;
        let mut step = 16 << 20;
        while step >= 1024 {
            let offset = file.metadata().unwrap().len();
            match (step <= wanted).then(|| fallocate(&file, FallocateFlags::empty(), offset, step))
            {
                Some(Ok(())) => wanted -= step,
                None | Some(Err(Errno::NOSPC)) => step /= 4,
                Some(Err(error)) => panic!("{error}"),
            }
        }
    }

    /// Moves all but three eighths of the reserve into the filler. On a filled volume, the member
    /// cannot replace these pieces, so it is full.
    pub fn spend_reserve(&self) {
        let pieces = Vec::from_iter(fs::read_dir(self.path(RESERVE)).unwrap());
        let kept = self.whole_reserve_mib() * 3 / 8;
        for piece in pieces.into_iter().skip(kept as usize) {
            let name = format!("{:x}", rand::random::<u32>());
            let piece = piece.unwrap().path();
            let taken = match fs::rename(&piece, self.filler().join(name)) {
                // The filler's folder must grow, so this piece makes room for that.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => fs::remove_file(piece),
                moved => moved,
            };
            if let Err(error) = taken {
                // The member may have just given the piece back.
                assert_eq!(error.kind(), io::ErrorKind::NotFound);
            }
        }
    }

    /// Makes a running member full, and also takes the space that it then frees by trimming its log.
    pub async fn exhaust(&self) {
        self.wait_for_reserve().await;
        for _ in 0..3 {
            self.fill(1);
            self.spend_reserve();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    pub fn has_inode_limit(&self) -> bool {
        rustix::fs::statvfs(self.path("")).unwrap().f_files > 0
    }

    pub fn take_inodes(&self) {
        let folder = self.filler();
        let create = |number: u32| File::create(folder.join(number.to_string())).map(drop);
        let error = (0..100_000).try_for_each(create).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    pub fn make_room(&self) {
        fs::remove_dir_all(self.filler()).unwrap();
    }

    /// Waits until the member has its whole reserve, which it allocates after its start.
    pub async fn wait_for_reserve(&self) {
        let wait = Wait::until("the member has its reserve");
        while self.reserve_mib() < self.whole_reserve_mib() {
            wait.again(self.reserve_mib()).await;
        }
    }

    pub fn reserve_mib(&self) -> u64 {
        let pieces = fs::read_dir(self.path(RESERVE));
        pieces.map_or(0, Iterator::count) as u64
    }

    /// Opens each piece of the reserve.
    pub fn open_reserve(&self) -> Vec<File> {
        let pieces = fs::read_dir(self.path(RESERVE)).unwrap();
        let open = |piece: io::Result<fs::DirEntry>| File::open(piece?.path());
        pieces.map(open).collect::<io::Result<_>>().unwrap()
    }

    /// For a member that started on an empty volume of 64 MiB to 1 GiB. Its log takes some room, so
    /// below 272 MiB this is a little too low.
    fn whole_reserve_mib(&self) -> u64 {
        let disk = rustix::fs::statvfs(self.path("")).unwrap();
        (((disk.f_blocks * disk.f_frsize) >> 20) / 4 - 4).min(64)
    }

    fn filler(&self) -> PathBuf {
        fs::create_dir_all(self.path("filler")).unwrap();
        self.path("filler")
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("disk").join(name)
    }

    /// The volume is the folder `disk`.
    pub fn run(&self, script: &str) {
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
