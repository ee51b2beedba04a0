//! Finds the cause of a storage failure: a full disk, or files owned by another user.
//!
//! RocksDB and the raft log each have their own messages for these failures, and sometimes omit the
//! OS error. So this module examines the directory instead of the error.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access, statvfs};
use rustix::io::Errno;

/// A disk with less free space than this counts as full. The limit is above zero because a failed
/// flush deletes its partial files, which frees some space again.
const FULL_BELOW_BYTES: u64 = 64 << 20;

/// How deep the server's files are in the data directory: `member/snap/state/CURRENT`.
const DEPTH: usize = 4;

/// Describes the directory's problem and how to repair it. `None` if it has no problem.
pub(super) fn diagnose(dir: &Path) -> Option<String> {
    let dir = std::path::absolute(dir).ok()?;
    // If the directory could not be created, the cause is in its parent.
    let existing = dir.ancestors().find(|path| path.exists())?;
    let user = rustix::process::geteuid().as_raw();
    if existing != dir && existing.is_dir() && access(existing, Access::EXEC_OK).is_err() {
        return Some(format!(
            "user {user} may not enter {}, which contains {}; \
             allow that (chmod +x) or choose another directory",
            existing.display(),
            dir.display()
        ));
    }
    let depth = if existing == dir { DEPTH } else { 0 };
    if let Some((path, owner)) = find_foreign(existing, depth) {
        return Some(format!(
            "{} belongs to user {owner} and this process runs as user {user}; \
             give {} to user {user} (chown -R) or run as the owner",
            path.display(),
            dir.display()
        ));
    }
    let disk = statvfs(existing).ok()?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some file systems report a total of 0 blocks or 0 inodes. That does not mean that they are
    // full.
    let lack = if disk.f_files > 0 && disk.f_favail == 0 {
        "no free inodes".to_owned()
    } else if disk.f_blocks > 0 && free_bytes < FULL_BELOW_BYTES {
        format!("{} MiB free", free_bytes >> 20)
    } else {
        return None;
    };
    let dir = dir.display();
    Some(format!(
        "the disk of {dir} is full ({lack}); make room and start again"
    ))
}

/// Finds a path that we cannot access and that another user owns. Returns it with the owner's uid.
fn find_foreign(path: &Path, depth: usize) -> Option<(PathBuf, u32)> {
    let owner = path.metadata().ok()?.uid();
    let is_denied = access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS);
    if is_denied && owner != rustix::process::geteuid().as_raw() {
        return Some((path.to_owned(), owner));
    }
    let depth = depth.checked_sub(1)?;
    let entries = path.read_dir().ok()?.flatten();
    entries
        .filter(|entry| entry.file_name() != "lost+found")
        .find_map(|entry| find_foreign(&entry.path(), depth))
}
