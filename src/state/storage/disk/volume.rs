//! Asks the file system for used and free space.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::fs::StatVfs;

/// The types of ext4 and overlayfs, as `statfs` reports them. On these, root may use the reserved
/// blocks. On others, such as btrfs, the difference between free and available blocks is unusable.
const RESERVES_FOR_ROOT: [u64; 2] = [0xef53, 0x794c_7630];

/// ext4 keeps up to this much of its reserve for its own use.
const EXT4_INTERNAL_BYTES: u64 = 16 << 20;

/// Root in a user namespace is another user to the file system.
static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
    let is_mapped_to_root = |map: String| map.split_whitespace().take(2).eq(["0", "0"]);
    // A kernel without user namespaces has no such file.
    let is_real = fs::read_to_string("/proc/self/uid_map").map_or(true, is_mapped_to_root);
    rustix::process::geteuid().is_root() && is_real
});

/// The space that this process may still use on the volume of `dir`. It is unlimited if the file
/// system reports no sizes.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let volume = rustix::fs::statvfs(dir)?;
    if volume.f_blocks == 0 {
        return Ok(u64::MAX);
    }
    let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
    let for_anybody = bytes(volume.f_bavail);
    let for_root = bytes(volume.f_bfree).saturating_sub(EXT4_INTERNAL_BYTES);
    let may_use_reserve = for_root > for_anybody
        && *IS_ROOT
        && RESERVES_FOR_ROOT.contains(&(rustix::fs::statfs(dir)?.f_type as u64));
    Ok(if may_use_reserve {
        for_root
    } else {
        for_anybody
    })
}

/// Makes [`free_bytes`] exact where that matters. btrfs updates it only when it commits a transaction,
/// which a file's sync does not do. It can thus be too high by a whole chunk, of up to 1 GiB.
pub(super) fn update_free_bytes(dir: &Path) -> io::Result<()> {
    const BTRFS: u64 = 0x9123_683e;
    if rustix::fs::statfs(dir)?.f_type as u64 == BTRFS && free_bytes(dir)? < super::ROOMY_BYTES {
        rustix::fs::syncfs(fs::File::open(dir)?)?;
    }
    Ok(())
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

    let before = rustix::fs::statvfs(dir)?;
    let deleted = delete()?;
    let is_scarce = before.f_files > 0 && before.f_ffree < SCARCE_INODES;
    let began = Instant::now();
    while is_scarce
        && began.elapsed() < MAX_WAIT
        && used(&rustix::fs::statvfs(dir)?) + deleted > used(&before)
    {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(deleted)
}

/// `None` if the file system has no fixed number.
pub(crate) fn total_inodes(dir: &Path) -> io::Result<Option<u64>> {
    let inodes = rustix::fs::statvfs(dir)?.f_files;
    Ok((inodes > 0).then_some(inodes))
}

/// Whether space that is freed in one folder is sure to be usable in the other. A project quota
/// shows as another size of the same device.
pub(crate) fn is_same_volume(a: &Path, b: &Path) -> io::Result<bool> {
    let size = |dir| rustix::fs::statvfs(dir).map(|volume| volume.f_blocks);
    Ok(a.metadata()?.dev() == b.metadata()?.dev() && size(a)? == size(b)?)
}

/// Whether a write in one folder seems to take space from the other. Subvolumes, datasets and
/// overlays have device numbers of their own, but report the same free space.
pub(crate) fn may_share_space(a: &Path, b: &Path) -> io::Result<bool> {
    let before = free_bytes(a)?;
    let other = free_bytes(b)?;
    let after = free_bytes(a)?;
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
