//! File locks, and file operations that survive a power cut.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use fail::fail_point;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::state::storage::OpenError;

/// How long to wait for a lock. The previous process may still be exiting. A child that it forked
/// also holds the lock until the child calls exec.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const IN_USE: &str = "in use by another process";

pub(in crate::state::storage) fn refused(path: &Path, problem: impl Into<String>) -> OpenError {
    OpenError::Refused {
        path: path.to_path_buf(),
        problem: problem.into(),
    }
}

/// Adds the path to an I/O error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> OpenError {
    |source| OpenError::Io {
        path: path.to_path_buf(),
        source,
    }
}

/// Unlike [`Path::exists`], this fails if permission is denied, so data is never overlooked.
pub(super) fn exists(path: &Path) -> Result<bool, OpenError> {
    path.try_exists().map_err(at(path))
}

/// The names in a directory, except `lost+found`. A missing directory has none.
pub(super) fn names_in(dir: &Path) -> Result<Vec<String>, OpenError> {
    let mut names = Vec::new();
    if exists(dir)? {
        for entry in fs::read_dir(dir).map_err(at(dir))? {
            let name = entry.map_err(at(dir))?.file_name();
            names.push(name.to_string_lossy().into_owned());
        }
    }
    names.retain(|name| name != "lost+found");
    Ok(names)
}

pub(super) fn has_entries(dir: &Path) -> Result<bool, OpenError> {
    Ok(!names_in(dir)?.is_empty())
}

/// Locks a file or folder of `data_dir` without needing permission to write.
pub(super) fn lock(data_dir: &Path, path: &Path) -> Result<File, OpenError> {
    wait_for_lock(data_dir, path, File::open(path).map_err(at(path))?)
}

/// Locks a file of `data_dir`. It is opened for writing, as NFS requires.
pub(super) fn lock_file(data_dir: &Path, path: &Path) -> Result<File, OpenError> {
    let file = File::options().read(true).write(true).open(path);
    wait_for_lock(data_dir, path, file.map_err(at(path))?)
}

fn wait_for_lock(data_dir: &Path, path: &Path, file: File) -> Result<File, OpenError> {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if begun.elapsed() < LOCK_TIMEOUT => {
                thread::sleep(Duration::from_millis(10));
            }
            Err(TryLockError::WouldBlock) => return Err(refused(data_dir, IN_USE)),
            Err(TryLockError::Error(source)) => return Err(at(path)(source)),
        }
    }
    // The lock's previous holder may have removed or replaced the file while we waited.
    let locked = file.metadata().map_err(at(path))?.ino();
    match fs::metadata(path) {
        Ok(present) if present.ino() == locked => Ok(file),
        _ => Err(refused(data_dir, IN_USE)),
    }
}

/// Replaces the content of a file atomically.
pub(in crate::state::storage) fn write_durably(path: &Path, text: &str) -> io::Result<()> {
    rename_durably(&write_beside(path, text)?, path)
}

/// Writes and syncs the file that is to replace `path`, and returns its path.
pub(super) fn write_beside(path: &Path, text: &str) -> io::Result<PathBuf> {
    let new = path.with_extension("new");
    write_synced(&new, text)?;
    Ok(new)
}

pub(super) fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.create(true).truncate(true).write(true).mode(0o600);
    let mut file = options.open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Every step of a restore, an import, an upgrade or a conversion for etcd ends with a rename or a
/// removal. The failpoints let tests crash the process at each of them.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fail_point!("data_dir_step", |_| std::process::abort());
    fs::rename(from, to)?;
    sync_dir(parent_of(to))?;
    if parent_of(from) != parent_of(to) {
        sync_dir(parent_of(from))?;
    }
    fail_point!("data_dir_step", |_| std::process::abort());
    Ok(())
}

/// Fails if `dir` is a symlink or a mount point. Moving such a directory would take the data off
/// the volume that the operator chose for it.
pub(super) fn check_movable(data_dir: &Path, dir: &Path) -> Result<(), OpenError> {
    let volume = |path| {
        // A bind mount can have the same device number as its parent, so also compare mount ids.
        // Linux reports them since 5.8.
        let mount =
            statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).map(|found| found.stx_mnt_id);
        fs::metadata(path)
            .map(|found| (found.dev(), mount.ok()))
            .map_err(at(path))
    };
    if !dir.is_symlink() && (!dir.is_dir() || volume(dir)? == volume(data_dir)?) {
        return Ok(());
    }
    let problem = format!(
        "{} is a link or a mount point and cannot be moved; make it a plain folder, or \
         name a log outside the folder member with --wal-dir",
        dir.display()
    );
    Err(refused(data_dir, problem))
}

/// Moves each entry of `from` into the folder `to` if `is_moved` returns true for its name.
pub(super) fn move_entries(
    from: &Path,
    to: &Path,
    is_moved: impl Fn(&str) -> bool,
) -> Result<(), OpenError> {
    for name in names_in(from)?.iter().filter(|name| is_moved(name)) {
        create_dir_durably(to).map_err(at(to))?;
        let entry = from.join(name);
        rename_durably(&entry, &to.join(name)).map_err(at(&entry))?;
    }
    Ok(())
}

/// Replaces the log in `wal_dir` with the one in its subfolder `new`, file by file, because
/// `wal_dir` may be the root of a volume. `take_away` is called for each file of the old log. Then
/// `new` is renamed to `ready`, so that a call after a crash does not take the new files for old
/// ones. Does nothing if neither subfolder exists.
pub(super) fn exchange_log(
    wal_dir: &Path,
    new: &str,
    ready: &str,
    take_away: impl Fn(&Path) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let (new, ready) = (wal_dir.join(new), wal_dir.join(ready));
    if exists(&new)? {
        for name in names_in(wal_dir)? {
            if [".wal", ".tmp", ".broken"]
                .iter()
                .any(|end| name.ends_with(end))
            {
                take_away(&wal_dir.join(name))?;
            }
        }
        rename_durably(&new, &ready).map_err(at(&new))?;
    }
    move_entries(&ready, wal_dir, |_| true)?;
    remove_durably(&ready)
}

pub(super) fn has_segments(wal_dir: &Path) -> Result<bool, OpenError> {
    Ok(names_in(wal_dir)?.iter().any(|name| name.ends_with(".wal")))
}

/// Removes a file or a whole folder, if it exists.
pub(super) fn remove_durably(path: &Path) -> Result<(), OpenError> {
    let removed = match (exists(path)?, path.is_dir()) {
        (false, _) => return Ok(()),
        (true, true) => fs::remove_dir_all(path),
        (true, false) => fs::remove_file(path),
    };
    removed
        .and_then(|()| sync_dir(parent_of(path)))
        .map_err(at(path))?;
    fail_point!("data_dir_step", |_| std::process::abort());
    Ok(())
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Creates a directory and its missing parents. The parent of each new directory is synced, so that
/// the new directory survives a power cut.
pub(crate) fn create_dir_durably(path: &Path) -> io::Result<()> {
    let parent = parent_of(path);
    match path.metadata() {
        Ok(found) if found.is_dir() => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && parent != path => {
            create_dir_durably(parent)?;
        }
        // Creating the directory fails below, with the reason.
        _ => {}
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(error),
        Ok(()) => sync_dir(parent),
    }
}

/// The directory that contains `path`. For a bare file name, that is the working directory.
pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
