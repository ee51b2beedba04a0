//! The data directory: who may use it, and in which format it is.
//!
//! ```text
//! <data-dir>/FORMAT   one line that names the format version
//!            LOCK     locked while a process uses the directory
//!            state/   RocksDB (`state-<n>/` after an install, see `state_dirs`)
//!            raft/    the raft log
//!            outgoing/, incoming/   copies of the state on their way to and
//!                     from other members, if any
//!            fixtures/       certificates the server has made for itself, if any
//! ```
//!
//! [`open_data_dir`] promises: the directory is ours or held nobody's data, no
//! other process uses it, its format is one this program reads, and it will still
//! be there after a power cut (each new directory entry is synced). It refuses
//! anything else in words that tell the operator what was found.
//!
//! Other files are left where they are, as etcd leaves them: sockets that a test
//! listens on, marks of a volume's snapshots, of a backup, of an editor.

use super::OpenError;
use super::state_dirs::remove_dir;
use fail::fail_point;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// The format this program writes. It also reads every earlier one.
///
/// Format 1 has no column `values`, which opening adds, and another layout of the saved
/// counts, which are then made again. Its other rows and its raft log are valid as they
/// are, so an upgrade has no step that a crash could leave half done.
pub const FORMAT_VERSION: u32 = 2;

const FORMAT: &str = "FORMAT";
const FORMAT_NEW: &str = "FORMAT.new";
const FORMAT_PREFIX: &str = "stele data directory, format ";
const LOCK: &str = "LOCK";
const IN_USE: &str = "in use by another process";
/// A server that was just stopped may hold its lock for a moment more: the system is still
/// taking its memory apart, or a program it has started has not replaced its copy of us yet.
const LOCK_PATIENCE: Duration = Duration::from_secs(1);
const STATE: &str = "state";
/// In it a state is being made from a snapshot.
const UNFINISHED: &str = "restoring";
/// What a file system puts at the root of a volume.
const LOST_AND_FOUND: &str = "lost+found";
/// Entries that make a directory somebody's data, and whose. The last ones are
/// our own: without [`FORMAT`] beside them it is unknown how to read them.
const DATA: &[(&str, &str)] = &[
    (
        "member",
        "this is the data directory of an etcd member; stele needs one of its own (--data-dir). \
         Move the data with `etcdctl snapshot save` and `stele snapshot restore`: member/snap/db \
         alone lacks the last acknowledged writes if etcd crashed or was killed",
    ),
    (
        UNFINISHED,
        "restoring a snapshot into it is under way or was interrupted; restore it again",
    ),
    ("CURRENT", "this is the directory of a RocksDB or LevelDB"),
    ("PG_VERSION", "this is the data directory of PostgreSQL"),
    ("ibdata1", "this is the data directory of MySQL"),
    ("WiredTiger", "this is the data directory of MongoDB"),
    (
        STATE,
        "it holds a state without the file that names its format",
    ),
    (
        "raft",
        "it holds a log without the file that names its format",
    ),
];

/// A data directory that this process has locked, until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Where [`Engine::open`](super::Engine::open) finds the state.
    pub fn state_dir(&self) -> PathBuf {
        self.path.join(STATE)
    }

    /// Copies of the state that are being sent to other members.
    pub fn outgoing_dir(&self) -> PathBuf {
        self.path.join("outgoing")
    }

    /// A copy of another member's state while it is received.
    pub fn incoming_dir(&self) -> PathBuf {
        self.path.join("incoming")
    }

    /// The raft log's folder.
    pub fn raft_dir(&self) -> PathBuf {
        self.path.join("raft")
    }
}

/// Opens `path` as data directory, creating it (mode 0700) when it is missing.
pub fn open_data_dir(path: &Path) -> Result<DataDir, OpenError> {
    let io_error = |source| OpenError::Io {
        path: path.to_path_buf(),
        source,
    };
    create_dir_durably(path).map_err(io_error)?;
    // Looked at before the lock file is made: nothing is ever added to a
    // directory that is not ours.
    check_no_foreign_data(path)?;
    let lock = lock(path)?;
    if !path.join(FORMAT).exists() {
        // Whoever had the lock before may have left something.
        check_no_foreign_data(path)?;
        write_format(path).map_err(io_error)?;
    }
    let format = check_format(path)?;
    if format < FORMAT_VERSION {
        // Before the state changes, so that the earlier release refuses the directory.
        write_format(path).map_err(io_error)?;
        tracing::info!(
            from = format,
            to = FORMAT_VERSION,
            "upgraded the data directory's format"
        );
    }
    let dir = DataDir {
        path: path.to_path_buf(),
        _lock: lock,
    };
    create_dir_durably(&dir.raft_dir()).map_err(io_error)?;
    // Empty: a restore was interrupted when all else was done.
    let _ = fs::remove_dir(path.join(UNFINISHED));
    Ok(dir)
}

/// Opens a data directory that must be one, to look into it. Nothing is created or
/// changed. No server can use it meanwhile, unless it is a copy without `LOCK`.
pub fn look_into(path: &Path) -> Result<DataDir, OpenError> {
    let io_error = |source| OpenError::Io {
        path: path.to_path_buf(),
        source,
    };
    fs::metadata(path).map_err(io_error)?;
    check_no_foreign_data(path)?;
    if !path.join(FORMAT).exists() {
        return Err(refused(path, "not a data directory"));
    }
    // Copies may be without it.
    let lock = match File::open(path.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(path),
        lock => lock,
    };
    let lock = lock.map_err(io_error)?;
    try_lock(path, &lock)?;
    Ok(DataDir {
        path: path.to_path_buf(),
        _lock: lock,
    })
}

/// A data directory that is being filled with a state from elsewhere.
///
/// [`NewDataDir::finish`] makes it one. Until then no server takes it for its own
/// or for an empty one, whatever happens; dropped without that, all of it goes.
/// What a crash leaves, the next attempt removes.
#[derive(Debug)]
pub struct NewDataDir {
    path: PathBuf,
    /// It was not there before.
    is_created: bool,
    is_finished: bool,
    _lock: File,
}

impl NewDataDir {
    /// Whether one can begin in a directory: it is missing or empty, or holds what an
    /// attempt has left that was interrupted.
    pub fn is_free(path: &Path) -> io::Result<bool> {
        let entries = match fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            entries => entries?,
        };
        let is_interrupted = path.join(UNFINISHED).exists() && !path.join(FORMAT).exists();
        for entry in entries {
            let name = entry?.file_name();
            let is_left_over = [UNFINISHED, STATE, FORMAT_NEW, LOCK]
                .iter()
                .any(|left| name == *left);
            if name != LOST_AND_FOUND && !(is_interrupted && is_left_over) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether a directory holds the data of a member.
    pub fn is_finished(path: &Path) -> bool {
        path.join(FORMAT).exists()
    }

    /// Begins one in a directory that [is free](NewDataDir::is_free).
    ///
    /// # Errors
    /// [`OpenError::Refused`] when there is anything else in it, or when another process
    /// is filling it.
    pub fn begin(path: &Path) -> Result<NewDataDir, OpenError> {
        let io_error = |source| OpenError::Io {
            path: path.to_path_buf(),
            source,
        };
        let is_created = !path.exists();
        if !NewDataDir::is_free(path).map_err(io_error)? {
            return Err(refused(path, "not empty"));
        }
        create_dir_durably(&path.join(UNFINISHED)).map_err(io_error)?;
        let lock = lock(path)?;
        // Whoever had the lock before may just have finished it.
        if path.join(FORMAT).exists() {
            return Err(refused(path, "not empty"));
        }
        let dir = NewDataDir {
            path: path.to_path_buf(),
            is_created,
            is_finished: false,
            _lock: lock,
        };
        dir.remove_state().map_err(io_error)?;
        Ok(dir)
    }

    /// Where the state has to be. It must be closed before the end.
    pub fn state_dir(&self) -> PathBuf {
        self.path.join(UNFINISHED).join(STATE)
    }

    /// Makes it a data directory, durably.
    pub fn finish(mut self) -> io::Result<()> {
        fail_point!("restore_before_rename", |_| std::process::abort());
        fs::rename(self.state_dir(), self.path.join(STATE))?;
        sync_dir(&self.path)?;
        fail_point!("restore_after_rename", |_| std::process::abort());
        // Without this file it is none, and with it all else is in place.
        write_format(&self.path)?;
        self.is_finished = true;
        fail_point!("restore_after_format", |_| std::process::abort());
        // Otherwise the first server does it.
        let _ = fs::remove_dir(self.path.join(UNFINISHED));
        Ok(())
    }

    fn remove_state(&self) -> io::Result<()> {
        remove_dir(&self.state_dir())?;
        remove_dir(&self.path.join(STATE))
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // What cannot be removed now goes at the next attempt, and is refused by a server.
        if self.remove_state().is_ok() {
            let _ = fs::remove_file(self.path.join(LOCK));
            let _ = fs::remove_dir(self.path.join(UNFINISHED));
        }
        if self.is_created {
            let _ = fs::remove_dir(&self.path);
        }
    }
}

fn refused(path: &Path, problem: impl Into<String>) -> OpenError {
    OpenError::Refused {
        path: path.to_path_buf(),
        problem: problem.into(),
    }
}

fn check_no_foreign_data(path: &Path) -> Result<(), OpenError> {
    if path.join(FORMAT).exists() {
        return check_format(path).map(drop);
    }
    let found = DATA.iter().find(|(name, _)| path.join(name).exists());
    found.map_or(Ok(()), |(_, problem)| Err(refused(path, *problem)))
}

/// The format of the directory, if this program reads it.
fn check_format(path: &Path) -> Result<u32, OpenError> {
    let text = fs::read_to_string(path.join(FORMAT)).map_err(|source| OpenError::Io {
        path: path.join(FORMAT),
        source,
    })?;
    let version = text
        .trim_end()
        .strip_prefix(FORMAT_PREFIX)
        .and_then(|version| version.parse::<u32>().ok());
    match version {
        Some(version @ 1..=FORMAT_VERSION) => Ok(version),
        Some(version) => Err(refused(
            path,
            format!(
                "written in format {version}, this version of stele reads formats 1 to \
                 {FORMAT_VERSION}; use the release that wrote it, or a later one"
            ),
        )),
        None => Err(refused(
            path,
            format!("the file {FORMAT} is not one that stele writes"),
        )),
    }
}

fn lock(path: &Path) -> Result<File, OpenError> {
    let io_error = |source| OpenError::Io {
        path: path.join(LOCK),
        source,
    };
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(path.join(LOCK))
        .map_err(io_error)?;
    try_lock(path, &file)?;
    // Who gives up a new directory removes its lock, too; others may have a new one by now.
    let ours = file.metadata().map_err(io_error)?.ino();
    match fs::metadata(path.join(LOCK)) {
        Ok(there) if there.ino() == ours => Ok(file),
        _ => Err(refused(path, IN_USE)),
    }
}

/// Waits for [`LOCK_PATIENCE`] at most, and blocks the thread meanwhile.
fn try_lock(path: &Path, lock: &File) -> Result<(), OpenError> {
    let begun = Instant::now();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if begun.elapsed() < LOCK_PATIENCE => {
                thread::sleep(Duration::from_millis(10));
            }
            Err(TryLockError::WouldBlock) => return Err(refused(path, IN_USE)),
            Err(TryLockError::Error(source)) => {
                return Err(OpenError::Io {
                    path: path.join(LOCK),
                    source,
                });
            }
        }
    }
}

/// Written aside and renamed, so that a half-written version never counts.
fn write_format(path: &Path) -> io::Result<()> {
    let new = path.join(FORMAT_NEW);
    let mut file = OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&new)?;
    writeln!(file, "{FORMAT_PREFIX}{FORMAT_VERSION}")?;
    file.sync_all()?;
    fs::rename(&new, path.join(FORMAT))?;
    sync_dir(path)
}

/// Creates a directory and its missing parents; each parent is synced, or the
/// new entry could be gone after a power cut.
pub(crate) fn create_dir_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = parent_of(path);
    create_dir_durably(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(error),
        Ok(()) => sync_dir(parent),
    }
}

/// The parent of a bare name is "", which means the working directory.
pub(super) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn problem(path: &Path) -> String {
        open_data_dir(path)
            .expect_err("must be refused")
            .to_string()
    }

    #[test]
    fn a_missing_directory_is_created_private() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let dir = open_data_dir(&path).unwrap();
        assert_eq!(
            fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777,
            0o700
        );
        assert!(dir.raft_dir().is_dir());
        drop(dir);
        open_data_dir(&path).expect("opens again");
    }

    #[test]
    fn a_second_user_is_refused_until_the_first_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let first = open_data_dir(root.path()).unwrap();
        assert!(problem(root.path()).contains("in use by another process"));
        drop(first);
        open_data_dir(root.path()).unwrap();
    }

    #[test]
    fn who_is_about_to_end_is_waited_for() {
        let root = tempfile::tempdir().unwrap();
        let first = open_data_dir(root.path()).unwrap();
        let ending = thread::spawn(move || {
            thread::sleep(Duration::from_millis(50));
            drop(first);
        });
        open_data_dir(root.path()).expect("it had a moment");
        ending.join().unwrap();
    }

    #[test]
    fn foreign_directories_are_refused_and_left_alone() {
        let etcd = tempfile::tempdir().unwrap();
        fs::create_dir_all(etcd.path().join("member/snap")).unwrap();
        assert!(problem(etcd.path()).contains("data directory of an etcd member"));
        assert!(problem(etcd.path()).contains("`etcdctl snapshot save`"));
        assert!(!etcd.path().join(LOCK).exists());

        let other = tempfile::tempdir().unwrap();
        fs::write(other.path().join("PG_VERSION"), "17").unwrap();
        assert!(problem(other.path()).contains("PostgreSQL"));

        let lost = tempfile::tempdir().unwrap();
        fs::create_dir(lost.path().join("state")).unwrap();
        assert!(problem(lost.path()).contains("without the file that names its format"));

        let newer = tempfile::tempdir().unwrap();
        let next = FORMAT_VERSION + 1;
        fs::write(
            newer.path().join(FORMAT),
            format!("{FORMAT_PREFIX}{next}\n"),
        )
        .unwrap();
        assert!(problem(newer.path()).contains(&format!("written in format {next}")));

        let file = tempfile::NamedTempFile::new().unwrap();
        open_data_dir(file.path()).expect_err("a file is no directory");
    }

    #[test]
    fn a_new_one_counts_when_it_is_finished() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("new");
        let new = NewDataDir::begin(&path).unwrap();
        assert!(problem(&path).contains("was interrupted"));
        let second = NewDataDir::begin(&path).expect_err("one at a time");
        assert!(second.to_string().contains("in use by another process"));
        drop(new);
        assert!(!path.exists(), "all of it goes");

        fs::create_dir(&path).unwrap();
        let new = NewDataDir::begin(&path).unwrap();
        fs::create_dir(new.state_dir()).unwrap();
        fs::write(new.state_dir().join("file"), "content").unwrap();
        new.finish().unwrap();
        let dir = open_data_dir(&path).unwrap();
        let text = fs::read_to_string(dir.state_dir().join("file")).unwrap();
        assert_eq!(text, "content");
        drop(dir);
        let refused = NewDataDir::begin(&path).expect_err("it is not empty");
        assert!(refused.to_string().contains("not empty"));
        assert!(path.join(FORMAT).exists(), "and stays as it was");
    }

    #[test]
    fn what_an_interrupted_restore_has_left_makes_room() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("new");
        for left in ["restoring/state", "state"] {
            fs::create_dir_all(path.join("restoring")).unwrap();
            fs::create_dir_all(path.join(left)).unwrap();
            fs::write(path.join(left).join("file"), "half").unwrap();
            fs::write(path.join(LOCK), "").unwrap();
            assert!(problem(&path).contains("restore it again"));
            let new = NewDataDir::begin(&path).unwrap();
            assert!(!new.state_dir().exists() && !path.join(STATE).exists());
            drop(new);
            assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
        }
        fs::create_dir_all(path.join("restoring")).unwrap();
        fs::write(path.join("notes"), "mine").unwrap();
        NewDataDir::begin(&path).expect_err("somebody's file lies there");
        assert!(path.join("notes").exists());
    }

    #[test]
    fn an_interrupted_first_start_is_finished() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(LOCK), "").unwrap();
        fs::write(root.path().join(FORMAT_NEW), "ste").unwrap();
        fs::create_dir_all(root.path().join("fixtures/client")).unwrap();
        open_data_dir(root.path()).unwrap();
    }

    #[test]
    fn files_that_are_nobodys_data_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let names = [
            ".snapshot",
            ".ready",
            ".profile",
            ".keep",
            "etcd.sock",
            "lost+found",
        ];
        for name in names {
            fs::write(root.path().join(name), name).unwrap();
        }
        drop(open_data_dir(root.path()).unwrap());
        open_data_dir(root.path()).unwrap();
        for name in names {
            assert_eq!(fs::read(root.path().join(name)).unwrap(), name.as_bytes());
        }
    }
}
