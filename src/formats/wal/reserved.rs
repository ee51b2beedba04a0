//! A log directory whose writes draw on the member's disk reserve instead of failing on a full disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::disk::{Directory, SegmentFile};
use super::writer::WalSettings;
use crate::state::storage::SpaceReserve;

impl WalSettings {
    pub(crate) fn with_reserve(self, reserve: Arc<SpaceReserve>) -> WalSettings {
        let dir = Arc::new(Reserved {
            inner: self.dir,
            reserve,
        });
        WalSettings { dir, ..self }
    }
}

struct Reserved<T: ?Sized> {
    inner: Arc<T>,
    reserve: Arc<SpaceReserve>,
}

impl Reserved<dyn Directory> {
    fn wrap(&self, file: Arc<dyn SegmentFile>) -> Arc<dyn SegmentFile> {
        Arc::new(Reserved {
            inner: file,
            reserve: self.reserve.clone(),
        })
    }
}

impl Directory for Reserved<dyn Directory> {
    fn path(&self) -> &Path {
        self.inner.path()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        self.inner.open(name)
    }

    fn lock(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(self.wrap(self.inner.lock(name)?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(self.wrap(self.reserve.with_room(|| self.inner.create(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.reserve.with_room(|| self.inner.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn is_reusable(&self, name: &str) -> io::Result<bool> {
        self.inner.is_reusable(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}

impl SegmentFile for Reserved<dyn SegmentFile> {
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.inner.read(offset, length)
    }

    /// btrfs needs new space even for an overwrite.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.reserve.with_room(|| self.inner.write(offset, bytes))
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.reserve
            .make_room(size.saturating_sub(self.inner.size()?))?;
        self.reserve.with_room(|| self.inner.allocate(size))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.reserve.with_room(|| self.inner.truncate(size))
    }

    fn zero(&self) -> io::Result<bool> {
        self.inner.zero()
    }

    /// Never repeated: a failed sync may have lost data, even if the next one succeeds.
    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}
