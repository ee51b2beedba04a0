//! Notices that a path leads to another folder than before, as it does after a mount.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::files::{at, create_dir_durably};
use super::{DataDir, LockedDir, SNAP, WAL};
use crate::state::storage::OpenError;

/// The folders of a member, as they were when it looked at them. All calls block.
#[derive(Debug, Clone)]
pub(crate) struct DirLocation(Vec<KnownFolder>);

#[derive(Debug, Clone)]
struct KnownFolder {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl DirLocation {
    /// The first path that now leads to another folder. A path that leads nowhere does not count.
    pub(crate) fn replaced_path(&self) -> Option<&Path> {
        let replaced = self.0.iter().find(|folder| folder.is_replaced());
        replaced.map(|folder| folder.path.as_path())
    }

    /// Whether a path led to another folder at the time of `other`.
    pub(crate) fn differs_from(&self, other: &DirLocation) -> bool {
        self.0.iter().any(|folder| {
            let same_path = other.0.iter().find(|known| known.path == folder.path);
            same_path.is_some_and(|known| !folder.is(known.device, known.inode))
        })
    }

    /// Writes and syncs a file without a name in each folder.
    pub(crate) fn check_writable(&self) -> Result<(), OpenError> {
        for folder in &self.0 {
            write_probe(&folder.path).map_err(at(&folder.path))?;
        }
        Ok(())
    }
}

impl LockedDir {
    /// Creates `wal_dir` if it is missing.
    pub(crate) fn location(&self, wal_dir: Option<&Path>) -> Result<DirLocation, OpenError> {
        let mut folders = vec![self.folder()?];
        if let Some(wal_dir) = wal_dir {
            create_dir_durably(wal_dir).map_err(at(wal_dir))?;
            folders.push(KnownFolder::new(wal_dir, fs::metadata(wal_dir))?);
        }
        Ok(DirLocation(folders))
    }

    fn folder(&self) -> Result<KnownFolder, OpenError> {
        KnownFolder::new(&self.path, self.lock.metadata())
    }
}

impl DataDir {
    /// Creates the log's folder if it is missing.
    pub(crate) fn location(&self, wal_dir: Option<&Path>) -> Result<DirLocation, OpenError> {
        let snap_path = self.member_dir().join(SNAP);
        let wal_path = wal_dir.map_or_else(|| self.member_dir().join(WAL), Path::to_owned);
        create_dir_durably(&self.wal_dir(wal_dir)).map_err(at(&wal_path))?;
        Ok(DirLocation(vec![
            self.root.folder()?,
            KnownFolder::new(&snap_path, fs::metadata(self.snap_dir()))?,
            KnownFolder::new(&wal_path, fs::metadata(self.wal_dir(wal_dir)))?,
        ]))
    }
}

impl KnownFolder {
    fn new(path: &Path, metadata: io::Result<Metadata>) -> Result<KnownFolder, OpenError> {
        let metadata = metadata.map_err(at(path))?;
        Ok(KnownFolder {
            path: path.to_owned(),
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }

    fn is(&self, device: u64, inode: u64) -> bool {
        self.device == device && self.inode == inode
    }

    fn is_replaced(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| !self.is(found.dev(), found.ino()))
    }
}

fn write_probe(dir: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(b"probe")?;
    file.sync_all()
}
