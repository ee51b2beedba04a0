//! Asks the file system for used and free space.
//!
//! `statfs` is only advice, so its failure stops nothing: the volume then counts as unlimited.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::fs::StatVfs;

/// Each is `u64::MAX` if it is unknown or not fixed.
pub(crate) struct VolumeSize {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

/// The space that any user may still take on the volume of `dir`.
pub(crate) fn free_bytes(dir: &Path) -> u64 {
    measure(dir).map_or(u64::MAX, |volume| {
        volume.f_bavail.saturating_mul(volume.f_frsize)
    })
}

/// Makes [`free_bytes`] exact where that matters. btrfs updates it only when it commits a transaction,
/// which a file's sync does not do. It can thus be too high by a whole chunk, of up to 1 GiB.
pub(super) fn update_free_bytes(dir: &Path) -> io::Result<()> {
    const BTRFS: u64 = 0x9123_683e;
    let is_btrfs = rustix::fs::statfs(dir).is_ok_and(|volume| volume.f_type as u64 == BTRFS);
    if is_btrfs && free_bytes(dir) < super::ROOMY_BYTES {
        rustix::fs::syncfs(fs::File::open(dir)?)?;
    }
    Ok(())
}

pub(crate) fn volume_size(dir: &Path) -> VolumeSize {
    let volume = measure(dir);
    let bytes = volume
        .as_ref()
        .map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
    let inodes = volume
        .map(|volume| volume.f_files)
        .filter(|inodes| *inodes > 0);
    VolumeSize {
        bytes: bytes.unwrap_or(u64::MAX),
        inodes: inodes.unwrap_or(u64::MAX),
    }
}

fn measure(dir: &Path) -> Option<StatVfs> {
    rustix::fs::statvfs(dir)
        .ok()
        .filter(|volume| volume.f_blocks > 0)
}

/// Calls `delete`, which returns how many files it has deleted. If inodes are scarce, it then waits
/// until theirs are free. XFS frees them in the background, and refuses new files meanwhile.
pub(super) fn delete_and_wait(
    dir: &Path,
    delete: impl FnOnce() -> io::Result<u64>,
) -> io::Result<u64> {
    const SCARCE_INODES: u64 = 1024;
    /// The wait must end even if another program takes the inodes.
    const MAX_WAIT: Duration = Duration::from_millis(300);
    let used = |volume: &StatVfs| volume.f_files.saturating_sub(volume.f_ffree);

    let before = measure(dir).filter(|volume| volume.f_files > 0 && volume.f_ffree < SCARCE_INODES);
    let deleted = delete()?;
    let began = Instant::now();
    while let Some(before) = &before
        && began.elapsed() < MAX_WAIT
        && measure(dir).is_some_and(|now| used(&now) + deleted > used(before))
    {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(deleted)
}

/// Whether space that is freed in one folder is sure to be usable in the other. A project quota
/// shows as another size of the same device.
pub(crate) fn is_same_volume(a: &Path, b: &Path) -> io::Result<bool> {
    Ok(a.metadata()?.dev() == b.metadata()?.dev() && volume_size(a).bytes == volume_size(b).bytes)
}

/// Whether a write in one folder seems to take space from the other. Subvolumes, datasets and
/// overlays have device numbers of their own, but report the same free space.
pub(crate) fn may_share_space(a: &Path, b: &Path) -> io::Result<bool> {
    let before = free_bytes(a);
    let other = free_bytes(b);
    let after = free_bytes(a);
    let is_alike = other < u64::MAX && (before.min(after)..=before.max(after)).contains(&other);
    Ok(is_alike || a.metadata()?.dev() == b.metadata()?.dev())
}

/// The space that the files below `dir` occupy. Hard links, as in a checkpoint, count once.
pub(crate) fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes_by_inode = HashMap::new();
    match visit(dir, &mut bytes_by_inode) {
        // A snapshot has just replaced the state in this directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        visited => visited.map(|()| bytes_by_inode.values().sum()),
    }
}

fn visit(dir: &Path, bytes_by_inode: &mut HashMap<u64, u64>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let visited = entry.metadata().and_then(|file| {
            bytes_by_inode.insert(file.ino(), file.blocks() * 512);
            match file.is_dir() && entry.file_name() != "lost+found" {
                true => visit(&entry.path(), bytes_by_inode),
                false => Ok(()),
            }
        });
        match visited {
            // The server has deleted the file since the directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The folder is another user's.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            visited => visited?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_link_takes_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state/table");
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::write(&file, vec![1; 1 << 20]).unwrap();
        fs::hard_link(file, dir.path().join("state/link")).unwrap();
        assert_eq!(used_bytes(dir.path()).unwrap() >> 20, 1);
    }
}
