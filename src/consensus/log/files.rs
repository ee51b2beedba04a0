//! The file system that raft-engine works on.
//!
//! It differs from the default one in two ways. Files are readable by their
//! owner only, because `--wal-dir` may be a directory that others can enter. And
//! when recovery wants to truncate a file, [`tail`] checks first that no
//! acknowledged write would be lost.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission};

use super::tail;

const FILE_MODE: u32 = 0o600;
const READABLE_BY_ALL: u32 = 0o004;

pub(super) struct LogFiles;

pub(super) struct LogFile {
    handle: Arc<<DefaultFileSystem as FileSystem>::Handle>,
    path: PathBuf,
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = <DefaultFileSystem as FileSystem>::Reader;
    type Writer = <DefaultFileSystem as FileSystem>::Writer;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let mut options = OpenOptions::new();
        options.create(true).append(true).mode(FILE_MODE);
        options.open(&path)?;
        self.open(path, Permission::ReadWrite)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        let path = path.as_ref().to_owned();
        let handle = Arc::new(DefaultFileSystem.open(&path, permission)?);
        // Earlier releases created files with mode 0644, and files are recycled.
        if fs::metadata(&path)?.permissions().mode() & READABLE_BY_ALL != 0
            && let Err(error) = fs::set_permissions(&path, Permissions::from_mode(FILE_MODE))
        {
            // Some volumes have fixed modes; the log works on them all the same.
            tracing::debug!(path = %path.display(), %error, "cannot make a log file private");
        }
        Ok(LogFile { handle, path })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        DefaultFileSystem.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        DefaultFileSystem.rename(from, to)
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Self::Reader> {
        DefaultFileSystem.new_reader(file.handle.clone())
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Self::Writer> {
        DefaultFileSystem.new_writer(file.handle.clone())
    }
}

impl Handle for LogFile {
    /// Only recovery calls this. A writer truncates through the inner handle.
    fn truncate(&self, offset: usize) -> io::Result<()> {
        tail::check(&self.path, offset)?;
        self.handle.truncate(offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        self.handle.file_size()
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.sync()
    }
}
