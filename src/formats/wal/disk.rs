//! The file operations that the log needs, and their implementation on a real disk.
//!
//! `tests/sim` implements them on a disk that can lose power.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fail::fail_point;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, fcntl_lock};
use rustix::io::{Errno, retry_on_intr};

use crate::state::storage::data_dir::{create_dir_durably, sync_dir};
use crate::state::storage::{ROOMY_BYTES, free_bytes};

/// The directory of a log. Creating, renaming or removing a file is durable after
/// [`Directory::sync`].
pub trait Directory: Send + Sync {
    /// The directory's path, for use in error and log messages.
    fn path(&self) -> &Path;
    /// Lists the file names. The list is empty if the directory does not exist.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>>;
    /// Opens a file for reading and writing, and locks it. Fails with `WouldBlock` if another
    /// process holds the lock.
    fn lock(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>>;
    /// Creates or empties a file, and locks it. Creates the directory if necessary.
    fn create(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Whether an obsolete file may be kept and overwritten.
    fn is_reusable(&self, _name: &str) -> io::Result<bool> {
        Ok(false)
    }
    fn sync(&self) -> io::Result<()>;
}

/// An open file. Its content and size are durable after [`SegmentFile::sync`].
pub trait SegmentFile: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// Reads exactly `length` bytes.
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Grows the file with zeros, and reserves their space.
    fn allocate(&self, size: u64) -> io::Result<()>;
    fn truncate(&self, size: u64) -> io::Result<()>;
    /// Makes the whole file read as zeros, without writing them. Returns false if it cannot.
    fn zero(&self) -> io::Result<bool> {
        Ok(false)
    }
    fn sync(&self) -> io::Result<()>;
}

/// A real directory. It is created with mode 0700, and its files with 0600.
pub(crate) struct DiskDirectory(pub PathBuf);

impl DiskDirectory {
    /// Opens a file with a POSIX lock, because `flock` would not exclude etcd. Closing any
    /// descriptor of the file releases the lock, so the caller must not open the file again.
    fn open_locked(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        let file = options.read(true).write(true).open(self.0.join(name))?;
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(Errno::ACCESS | Errno::AGAIN) => Err(io::ErrorKind::WouldBlock.into()),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl Directory for DiskDirectory {
    fn path(&self) -> &Path {
        &self.0
    }

    fn list(&self) -> io::Result<Vec<String>> {
        match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            files => files?
                .map(|file| Ok(file?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(Arc::new(File::open(self.0.join(name))?))
    }

    fn lock(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(Arc::new(self.open_locked(name, &mut OpenOptions::new())?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        create_dir_durably(&self.0)?;
        let mut options = OpenOptions::new();
        let file = self.open_locked(name, options.create(true).truncate(false).mode(0o600))?;
        file.set_len(0)?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }

    /// A second link to the file may belong to a backup.
    fn is_reusable(&self, name: &str) -> io::Result<bool> {
        let links = fs::metadata(self.0.join(name))?.nlink();
        Ok(links == 1 && free_bytes(&self.0) >= ROOMY_BYTES)
    }

    fn sync(&self) -> io::Result<()> {
        sync_dir(&self.0)
    }
}

impl SegmentFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        match retry_on_intr(|| fallocate(self, FallocateFlags::empty(), 0, size)) {
            Err(Errno::OPNOTSUPP) => self.set_len(size),
            allocated => Ok(allocated?),
        }
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn zero(&self) -> io::Result<bool> {
        let size = self.size()?;
        // File systems refuse this with several codes. A broken disk fails the log's next write.
        Ok(retry_on_intr(|| fallocate(self, FallocateFlags::ZERO_RANGE, 0, size)).is_ok())
    }

    fn sync(&self) -> io::Result<()> {
        fail_point!("wal_sync", |_| Err(Errno::IO.into()));
        self.sync_data()
    }
}
