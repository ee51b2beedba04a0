//! The data directory: its layout, its format and its locks.
//!
//! ```text
//! <data-dir>/member/FORMAT          one line that names the format version
//!                   wal/            the raft log, unless `--wal-dir` is set
//!                   snap/db         a placeholder with etcd's lock on it
//!                        state/     RocksDB (see `state_dirs`)
//!                        outgoing/, incoming/   snapshots in transfer
//!            fixtures/              certificates of `--auto-tls`
//! ```
//!
//! The folders have etcd's names because tools look for them. Those tools move, delete and restore
//! only `member/`, so all of the member's data is inside it. Other files in the directory are
//! ignored, as in etcd.

mod conversion;
mod damaged;
mod files;
mod kept;
mod location;
mod marker_files;
pub(crate) mod pinned;
mod repairs;
mod replacement;
mod reserves;
mod restoring;
mod state_dirs;
#[cfg(test)]
mod tests;
mod upgrade;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::OpenError;
use super::disk::BALLAST_FOLDER;
pub(crate) use conversion::Conversion;
pub(crate) use damaged::DamagedDir;
pub(super) use files::refused;
pub(super) use files::write_durably;
use files::{at, exists, has_entries, lock, lock_file, names_in};
pub(crate) use files::{create_dir_durably, parent_of, remove_dir, rename_durably, sync_dir};
use kept::KeptLock;
pub(crate) use location::DirLocation;
pub(crate) use marker_files::{MarkerFile, MarkerFiles};
pub(crate) use replacement::Replacement;
pub(crate) use reserves::MemberReserves;
pub(crate) use restoring::NewDataDir;
pub(super) use state_dirs::StateDirs;

/// The format that this program writes. It also opens every earlier one.
pub const FORMAT_VERSION: u32 = 3;

const MEMBER: &str = "member";
const FORMAT: &str = "FORMAT";
const FORMAT_PREFIX: &str = "stele data directory, format ";
const WAL: &str = "wal";
const SNAP: &str = "snap";
const DATABASE: &str = "snap/db";
const STATE: &str = "snap/state";

const OUTGOING: &str = "outgoing";
const INCOMING: &str = "incoming";
const ALARM: &str = "nospace";
const DIVERGED: &str = "diverged";
/// The names that stele uses in [`SNAP`], except for the placeholder, the state and the marker files.
const MEMBER_FILES: [&str; 5] = [OUTGOING, INCOMING, ALARM, DIVERGED, repairs::REPAIRED];

/// The content of [`DATABASE`], which keeps etcd from starting in this directory. etcd opens that
/// file first, and stops because it is not a bbolt database. If the file were missing or empty,
/// etcd would create a new database.
const PLACEHOLDER: &str = "This member belongs to stele, and etcd cannot open it.\n\
    This file holds no data, so a copy of it is no backup. Use `etcdctl snapshot save`.\n\
    To go back to etcd, run `stele convert --to-etcd` on the data directory.\n";

/// A non-empty bbolt file has at least four pages of 1 KiB.
const MIN_BOLT_BYTES: u64 = 4096;

/// A new member refuses a directory that contains one of these names. Each name is paired with its
/// error message.
const FOREIGN: &[(&str, &str)] = &[
    (
        restoring::RESTORING,
        "a snapshot restore into it is running or was interrupted; restore it again",
    ),
    ("CURRENT", "this is the directory of a RocksDB or LevelDB"),
    ("PG_VERSION", "this is the data directory of PostgreSQL"),
    ("ibdata1", "this is the data directory of MySQL"),
    ("WiredTiger", "this is the data directory of MongoDB"),
    ("state", NO_FORMAT),
    ("raft", NO_FORMAT),
];
const NO_FORMAT: &str = "it holds data without the file that names its format";

/// Whose data a directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirContent {
    Empty,
    Etcd,
    Stele,
}

impl DirContent {
    /// Detects the content of a directory, which need not exist. Changes nothing.
    ///
    /// # Errors
    /// Fails if the directory holds another program's data, a newer format, or a mixture of
    /// layouts.
    pub(crate) fn of(path: &Path) -> Result<DirContent, OpenError> {
        let member = path.join(MEMBER);
        if upgrade::is_due(path)? || replacement::is_half_switched(path)? {
            return Ok(DirContent::Stele);
        }
        let is_placeholder = is_placeholder(path)?;
        if conversion::is_decided(path)? {
            let problem = "its conversion for etcd was interrupted; \
                 run `stele convert --to-etcd` on it again";
            let content = (is_placeholder == Some(false)).then_some(DirContent::Etcd);
            return content.ok_or_else(|| refused(path, problem));
        }
        match (read_format(&member)?, is_placeholder) {
            (Some(_), Some(false)) if !is_blank(&etcd_database(path)) => Err(refused(
                path,
                "member/snap/db was overwritten; to put a backup in place, \
                 move the whole folder member away first",
            )),
            (Some(_), _) => Ok(DirContent::Stele),
            // A backup of `snap/` and `wal/`, which is all that etcd has, lacks the file `FORMAT`.
            // Only format 3 has the state in `snap/`.
            (None, Some(true)) if has_state(path)? => Ok(DirContent::Stele),
            (None, Some(true)) => Err(refused(
                path,
                "member/snap/db is not a database, and no other data is beside it; a copy of \
                 stele's file of that name is no backup, so restore a snapshot",
            )),
            (None, Some(false)) => Ok(DirContent::Etcd),
            (None, None) if has_entries(&member.join(WAL))? => Ok(DirContent::Etcd),
            (None, None) => match FOREIGN.iter().find(|(name, _)| path.join(name).exists()) {
                Some((_, problem)) => Err(refused(path, *problem)),
                None => Ok(DirContent::Empty),
            },
        }
    }
}

/// The path of etcd's database in the data directory `path`.
pub(crate) fn etcd_database(path: &Path) -> PathBuf {
    path.join(MEMBER).join(DATABASE)
}

/// Whether [`DATABASE`] is too short for a database of etcd, but not empty. `None` if it is
/// missing.
fn is_placeholder(path: &Path) -> Result<Option<bool>, OpenError> {
    let database = etcd_database(path);
    if !exists(&database)? {
        return Ok(None);
    }
    let len = fs::metadata(&database).map_err(at(&database))?.len();
    Ok(Some((1..MIN_BOLT_BYTES).contains(&len)))
}

/// Whether this is the name of a state's folder, or of the file that names the current state.
fn is_state_file(name: &str) -> bool {
    match name.strip_prefix("state-") {
        Some(number) => number.parse::<u64>().is_ok(),
        None => matches!(name, "state" | "state.current" | "state.current.new"),
    }
}

fn has_state(path: &Path) -> Result<bool, OpenError> {
    let names = names_in(&path.join(MEMBER).join(SNAP))?;
    Ok(names.iter().any(|name| is_state_file(name)))
}

/// A data directory that this process has locked but not modified yet.
#[derive(Debug)]
pub(crate) struct LockedDir {
    path: PathBuf,
    content: DirContent,
    /// Locks the directory itself, because `member/` may be missing or get replaced.
    lock: File,
    /// Set by an import.
    kept_lock: Option<KeptLock>,
}

impl LockedDir {
    /// Locks `path`, and creates it with mode 0700 if it is missing.
    pub(crate) fn new(path: &Path) -> Result<LockedDir, OpenError> {
        create_dir_durably(path).map_err(at(path))?;
        Ok(LockedDir {
            lock: lock(path, path)?,
            content: DirContent::of(path)?,
            path: path.to_path_buf(),
            kept_lock: None,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn content(&self) -> DirContent {
        self.content
    }

    /// Whether the content has changed since the directory was locked. Not every program locks it.
    pub(crate) fn has_other_content(&self) -> Result<bool, OpenError> {
        Ok(DirContent::of(&self.path)? != self.content)
    }

    /// Opens the directory for a server. `wal_dir` is the value of `--wal-dir`. Creates the layout,
    /// or completes an upgrade or an import.
    pub(crate) fn open(self, wal_dir: Option<&Path>) -> Result<DataDir, OpenError> {
        upgrade::check_log(&self.path, wal_dir)?;
        let dir = self.open_state()?;
        upgrade::move_log(dir.path(), wal_dir)?;
        replacement::switch_log(dir.path(), wal_dir)?;
        conversion::remove_new_files(dir.path(), &dir.wal_dir(wal_dir))?;
        Ok(dir)
    }

    fn open_state(self) -> Result<DataDir, OpenError> {
        let path = &self.path;
        if self.content == DirContent::Etcd {
            let problem = "this is the data directory of an etcd member; \
                 start the server on it to import it";
            return Err(refused(path, problem));
        }
        replacement::switch_member(path)?;
        upgrade::move_state(path)?;
        let member = path.join(MEMBER);
        create_layout(&member).map_err(at(&member))?;
        Ok(DataDir {
            state_dir: member.join(STATE),
            pinned_wal_dir: None,
            reserves: MemberReserves::default(),
            _lock: Some(lock_file(path, &etcd_database(path))?),
            root: self,
        })
    }
}

/// An open data directory, locked until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    state_dir: PathBuf,
    pinned_wal_dir: Option<PathBuf>,
    reserves: MemberReserves,
    /// The file lock that etcd also takes. Unlike the directory lock, it works across NFS clients.
    _lock: Option<File>,
    root: LockedDir,
}

impl DataDir {
    pub fn path(&self) -> &Path {
        &self.root.path
    }

    pub fn member_dir(&self) -> PathBuf {
        self.path().join(MEMBER)
    }

    /// `FORMAT` and the placeholder, which a running server never reopens. If one of them is
    /// opened, another program may be copying the directory.
    pub fn marker_files(&self) -> [PathBuf; 2] {
        [FORMAT, DATABASE].map(|name| self.member_dir().join(name))
    }

    /// Where [`Engine::open`](super::Engine::open) finds the state.
    pub fn state_dir(&self) -> PathBuf {
        self.state_dir.clone()
    }

    /// The folder for snapshots that are being sent.
    pub fn outgoing_dir(&self) -> PathBuf {
        self.state_dir.with_file_name(OUTGOING)
    }

    /// The folder for snapshots that are being received.
    pub fn incoming_dir(&self) -> PathBuf {
        self.state_dir.with_file_name(INCOMING)
    }

    /// The folder with the state directories, and any snapshots that are being sent or received.
    pub fn snap_dir(&self) -> PathBuf {
        self.state_dir.with_file_name("")
    }

    /// This file exists while the member has a NOSPACE alarm that it raised itself.
    pub fn alarm_file(&self) -> PathBuf {
        self.state_dir.with_file_name(ALARM)
    }

    /// This file exists if the member has found that its data differs from that of a
    /// peer running etcd.
    pub fn diverged_file(&self) -> PathBuf {
        self.state_dir.with_file_name(DIVERGED)
    }

    /// The raft log's folder, given the value of `--wal-dir`.
    pub fn wal_dir(&self, option: Option<&Path>) -> PathBuf {
        let dir = self.pinned_wal_dir.as_deref().or(option);
        dir.map_or_else(|| self.member_dir().join(WAL), Path::to_path_buf)
    }

    /// Makes the paths of the log, and of all that the server writes in `snap/`, follow their
    /// folders when these are moved. The folders stay open until the process exits.
    pub(crate) fn pin(&mut self, wal_dir: Option<&Path>) -> Result<(), OpenError> {
        let wal_dir = self.wal_dir(wal_dir);
        create_dir_durably(&wal_dir).map_err(at(&wal_dir))?;
        match (pinned::pin(&self.snap_dir()), pinned::pin(&wal_dir)) {
            (Ok(snap_dir), Ok(wal_dir)) => {
                self.state_dir = snap_dir.join("state");
                self.pinned_wal_dir = Some(wal_dir);
            }
            (Err(error), _) | (_, Err(error)) => tracing::warn!(
                %error,
                "cannot reach the data directory through /proc; mount /proc, or never move or \
                 replace the directory before this server has exited"
            ),
        }
        Ok(())
    }
}

/// Opens or creates a data directory for a tool that changes the state but not the log.
pub fn open_data_dir(path: &Path) -> Result<DataDir, OpenError> {
    LockedDir::new(path)?.open_state()
}

/// Opens an existing data directory of any format for reading, and locks it so that no server can
/// start on it.
pub(crate) fn look_into(path: &Path) -> Result<DataDir, OpenError> {
    fs::metadata(path).map_err(at(path))?;
    let root = LockedDir::new(path)?;
    if root.content != DirContent::Stele {
        return Err(refused(path, "not a data directory"));
    }
    let (state_dir, locked) = match read_format(path)? {
        Some(..FORMAT_VERSION) => (path.join("state"), path.join(upgrade::LOCK)),
        _ if upgrade::is_half_moved(path)? || replacement::is_half_switched(path)? => {
            let problem = "its conversion was interrupted; start the server to complete it";
            return Err(refused(path, problem));
        }
        _ => (path.join(MEMBER).join(STATE), etcd_database(path)),
    };
    Ok(DataDir {
        state_dir,
        pinned_wal_dir: None,
        reserves: MemberReserves::default(),
        // A copied directory may lack the lock file.
        _lock: exists(&locked)?.then(|| lock(path, &locked)).transpose()?,
        root,
    })
}

/// Creates the missing parts of a member's folder. [`FORMAT`] is written first, so that a folder
/// left by a crash is never mistaken for etcd's.
fn create_layout(member: &Path) -> io::Result<()> {
    create_dir_durably(member)?;
    if format_in(&member.join(FORMAT)).ok().flatten().is_none() {
        write_format(member)?;
    }
    create_dir_durably(&member.join(SNAP))?;
    if !member.join(DATABASE).try_exists()? || is_blank(&member.join(DATABASE)) {
        write_durably(&member.join(DATABASE), PLACEHOLDER)?;
    }
    create_dir_durably(&member.join(WAL))
}

fn is_blank(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|file| file.len() == 0)
}

/// The version that a file [`FORMAT`] names, or `None` if its text is garbled.
fn format_in(file: &Path) -> io::Result<Option<u32>> {
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let version = text.trim_end().strip_prefix(FORMAT_PREFIX);
    Ok(version.and_then(|version| version.parse().ok()))
}

fn write_format(dir: &Path) -> io::Result<()> {
    let text = format!("{FORMAT_PREFIX}{FORMAT_VERSION}\n");
    write_durably(&dir.join(FORMAT), &text)
}

/// The version in the file [`FORMAT`] of `dir`, if there is such a file.
fn read_format(dir: &Path) -> Result<Option<u32>, OpenError> {
    let file = dir.join(FORMAT);
    if !exists(&file)? {
        return Ok(None);
    }
    let problem = match format_in(&file).map_err(at(&file))? {
        Some(version @ 1..=FORMAT_VERSION) => return Ok(Some(version)),
        Some(version) => format!(
            "written in format {version}, this version of stele reads formats 1 to \
             {FORMAT_VERSION}; use the release that wrote it, or a later one"
        ),
        // Only format 3 has the state in `snap/`, and later ones keep the form of this file.
        None if dir.ends_with(MEMBER) && has_state(parent_of(dir))? => return Ok(Some(3)),
        None => format!("the file {FORMAT} is not one that stele writes"),
    };
    Err(refused(dir, problem))
}
