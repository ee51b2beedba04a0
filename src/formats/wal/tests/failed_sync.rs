//! Tests the log on a disk whose sync can fail as it does on Linux: the written pages stay readable in
//! the cache, but count as clean, so no later sync brings them to the disk.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{OWNER, entries, read_all, state};
use crate::formats::wal::{Directory, Losses, SegmentFile, Wal, WalSettings};
use crate::state::log_id::LogId;

#[test]
fn a_write_after_a_failed_sync_and_a_restart_survives_a_power_loss() {
    let disk = Disk::default();
    let settings = WalSettings {
        dir: Arc::new(disk.clone()),
        segment_bytes: 4096,
        unsafe_no_fsync: false,
    };
    let restart = || Wal::open(&settings, OWNER.member_id, 0, 0, Losses::Refused);
    let log = Wal::create(&settings, OWNER, LogId::default(), &state(2, 1, 0), &[]).unwrap();

    disk.0.lock().fails_next_sync = true;
    log.persist(None, &entries(1..4, 2), None).unwrap_err();
    drop(log);

    let log = restart().unwrap().unwrap();
    assert_eq!(log.last_index(), 3, "the cache has the failed write");
    log.persist(None, &entries(4..5, 2), None).unwrap();
    drop(log);

    disk.lose_power();
    let log = restart().unwrap().unwrap();
    assert_eq!(read_all(&log), entries(1..5, 2));
}

/// A directory that keeps one segment, and that segment.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<CachedFile>>);

#[derive(Default)]
struct CachedFile {
    name: String,
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// The parts of `cached` that the next sync writes.
    dirty: Vec<Range<usize>>,
    fails_next_sync: bool,
}

impl Disk {
    fn lose_power(&self) {
        let file = &mut *self.0.lock();
        file.cached.clone_from(&file.durable);
        file.dirty.clear();
    }
}

impl Directory for Disk {
    fn path(&self) -> &Path {
        Path::new("wal")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(vec![self.0.lock().name.clone()])
    }

    fn open(&self, _name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(Arc::new(self.clone()))
    }

    fn lock(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        self.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        if self.0.lock().name.is_empty() {
            return self.open(name);
        }
        // This is the copy of a torn segment, which no test reads.
        Ok(Arc::new(Disk::default()))
    }

    fn rename(&self, _from: &str, to: &str) -> io::Result<()> {
        to.clone_into(&mut self.0.lock().name);
        Ok(())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl SegmentFile for Disk {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.lock().cached.len() as u64)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().cached[offset as usize..][..length].to_vec())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let written = offset as usize..offset as usize + bytes.len();
        self.allocate(self.size()?.max(written.end as u64))?;

        let mut file = self.0.lock();
        file.cached[written.clone()].copy_from_slice(bytes);
        file.dirty.push(written);
        Ok(())
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.truncate(size)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let mut file = self.0.lock();
        file.cached.resize(size as usize, 0);
        file.durable.resize(size as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let file = &mut *self.0.lock();
        let dirty = std::mem::take(&mut file.dirty);
        if std::mem::take(&mut file.fails_next_sync) {
            return Err(rustix::io::Errno::IO.into());
        }

        for part in dirty {
            file.durable[part.clone()].copy_from_slice(&file.cached[part]);
        }
        Ok(())
    }
}
