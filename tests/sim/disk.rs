//! A simulated disk under the real raft log.
//!
//! The process sees its file operations at once. The disk carries them out later, in order, so a
//! crash can happen between any two operations. A power loss also undoes some unsynced changes:
//! each sector, file size and file name randomly ends up in its old or its new state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use stele::internals::wal::{Directory, SegmentFile, WalSettings};

const SECTOR_BYTES: usize = 512;

/// A directory that outlives its member's process. Clones share it.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Layers>>);

#[derive(Default)]
struct Layers {
    /// The files as the process sees them: `cached` with the pending operations applied.
    visible: Files,
    pending: Vec<Operation>,
    /// The files in the page cache, which survive a kill.
    cached: Files,
    /// The synced files, which survive a power loss.
    durable: Files,
    /// If set, this many operations succeed and the next one fails.
    failure_in: Option<u32>,
}

#[derive(Clone, Default)]
struct Files {
    names: BTreeMap<String, Inode>,
    contents: Vec<Vec<u8>>,
}

type Inode = usize;

enum Operation {
    Create(String, Inode),
    Rename(String, String),
    Remove(String),
    SyncNames,
    Write(Inode, usize, Vec<u8>),
    Truncate(Inode, usize),
    Sync(Inode),
}

impl Disk {
    /// Segments are small, so that a run creates and deletes many of them.
    pub fn wal_settings(&self) -> WalSettings {
        WalSettings {
            dir: Arc::new(self.clone()),
            segment_bytes: 8 << 10,
            unsafe_no_fsync: false,
        }
    }

    /// Carries out all pending operations.
    pub fn complete(&self) {
        self.0.lock().complete();
    }

    /// Makes sure that the next crash loses all pending operations.
    pub fn lose_pending(&self) {
        self.0.lock().pending.clear();
    }

    /// Kills the process, and in two of three cases cuts the power. Returns how many
    /// operations never reached the disk.
    pub fn crash(&self, rng: &mut StdRng) -> usize {
        let mut layers = self.0.lock();
        let reached = rng.random_range(0..=layers.pending.len());
        let lost = layers.pending.split_off(reached).len();
        layers.complete();
        if rng.random_ratio(2, 3) {
            layers.lose_power(rng);
        }
        layers.visible = layers.cached.clone();
        layers.failure_in = None;
        lost
    }

    /// Lets this many operations succeed, and fails the next one as a full disk would. A failing
    /// write stops about halfway, at a sector boundary.
    pub fn fail_after(&self, operations: u32) {
        self.0.lock().failure_in = Some(operations);
    }

    /// Cuts the last segment of a stopped member, so that at least one written byte is lost.
    pub fn truncate_log(&self, rng: &mut StdRng) {
        let layers = self.0.lock();
        let Files { names, contents } = &layers.visible;
        let last = names.iter().rfind(|(name, _)| name.ends_with(".wal"));
        let inode = *last.expect("the member has started").1;
        let end = contents[inode].iter().rposition(|byte| *byte != 0);
        let end = end.expect("a segment has a header");
        drop(layers);
        // Prefer small losses, which the store cannot reveal. Records begin at multiples of 8.
        let max_lost = [end, end.min(100)][rng.random_range(0..2)];
        let size = end - rng.random_range(0..=max_lost);
        let size = size - size % [1, 8][rng.random_range(0..2)];
        self.submit(Operation::Truncate(inode, size)).unwrap();
        self.submit(Operation::Sync(inode)).unwrap();
        self.complete();
    }

    fn submit(&self, mut operation: Operation) -> io::Result<()> {
        let mut layers = self.0.lock();
        let mut outcome = Ok(());
        if layers.failure_in.take_if(|left| *left == 0).is_some() {
            outcome = Err(io::ErrorKind::StorageFull.into());
            match &mut operation {
                Operation::Write(_, offset, bytes) => {
                    let middle = *offset + bytes.len() / 2;
                    bytes.truncate(middle.next_multiple_of(SECTOR_BYTES) - *offset);
                }
                _ => return outcome,
            }
        }
        layers.failure_in = layers.failure_in.map(|left| left - 1);
        layers.visible.apply(&operation);
        layers.pending.push(operation);
        outcome
    }
}

impl Layers {
    fn complete(&mut self) {
        for operation in self.pending.drain(..) {
            self.cached.apply(&operation);
            match operation {
                Operation::Create(..) => self.durable.contents.push(Vec::new()),
                Operation::SyncNames => self.durable.names.clone_from(&self.cached.names),
                Operation::Sync(inode) => {
                    self.durable.contents[inode].clone_from(&self.cached.contents[inode]);
                }
                _ => {}
            }
        }
    }

    fn lose_power(&mut self, rng: &mut StdRng) {
        let (old, new) = (&mut self.durable, &self.cached);
        let names: BTreeSet<_> = old.names.keys().chain(new.names.keys()).cloned().collect();
        for name in names.into_iter().filter(|_| rng.random()) {
            match new.names.get(&name) {
                Some(inode) => old.names.insert(name, *inode),
                None => old.names.remove(&name),
            };
        }
        for (old, new) in old
            .contents
            .iter_mut()
            .zip(&new.contents)
            .filter(|(old, new)| old != new)
        {
            if rng.random() {
                old.resize(new.len(), 0);
            }
            let sectors = old.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
            for (old, new) in sectors.filter(|_| rng.random()) {
                let length = old.len().min(new.len());
                old[..length].copy_from_slice(&new[..length]);
            }
        }
        self.cached = self.durable.clone();
    }
}

impl Files {
    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Create(name, inode) => {
                self.names.insert(name.clone(), *inode);
                self.contents.push(Vec::new());
            }
            Operation::Rename(from, to) => {
                let inode = self.names.remove(from).expect("the file exists");
                self.names.insert(to.clone(), inode);
            }
            Operation::Remove(name) => {
                self.names.remove(name).expect("the file exists");
            }
            Operation::Write(inode, offset, bytes) => {
                let (content, end) = (&mut self.contents[*inode], offset + bytes.len());
                content.resize(content.len().max(end), 0);
                content[*offset..end].copy_from_slice(bytes);
            }
            Operation::Truncate(inode, size) => self.contents[*inode].resize(*size, 0),
            Operation::SyncNames | Operation::Sync(_) => {}
        }
    }
}

impl Directory for Disk {
    fn path(&self) -> &Path {
        Path::new("simulated")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().visible.names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        let inode = *self
            .0
            .lock()
            .visible
            .names
            .get(name)
            .ok_or(io::ErrorKind::NotFound)?;
        let disk = self.clone();
        Ok(Arc::new(OpenFile { disk, inode }))
    }

    fn lock(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        self.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn SegmentFile>> {
        let inode = self.0.lock().visible.contents.len();
        self.submit(Operation::Create(name.to_owned(), inode))?;
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.submit(Operation::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.submit(Operation::Remove(name.to_owned()))
    }

    fn sync(&self) -> io::Result<()> {
        self.submit(Operation::SyncNames)
    }
}

struct OpenFile {
    disk: Disk,
    inode: Inode,
}

impl SegmentFile for OpenFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.0.lock().visible.contents[self.inode].len() as u64)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        Ok(self.disk.0.lock().visible.contents[self.inode][offset as usize..][..length].to_vec())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.submit(Operation::Write(
            self.inode,
            offset as usize,
            bytes.to_vec(),
        ))
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.truncate(size)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.disk
            .submit(Operation::Truncate(self.inode, size as usize))
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.submit(Operation::Sync(self.inode))
    }
}
