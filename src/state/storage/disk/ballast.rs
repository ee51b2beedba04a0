//! Disk space and inodes that a member has allocated ahead, so that no other program can take them.
//!
//! The ballast is a folder of *pieces*. A piece is a file of length 0 with 1 MiB allocated to it, so
//! nothing is ever written to it, and a backup has nothing to copy. All calls block.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;

use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use crate::limits::threads;

/// etcd and its tools ignore a name that ends in `.tmp`.
pub(in crate::state::storage) const FOLDER: &str = "reserve.tmp";

pub(super) const PIECE_BYTES: u64 = 1 << 20;

/// A whole reserve then takes as long as 16 allocations, each of which may wait for a network disk.
const GROWING_THREADS: usize = 8;

#[derive(Debug)]
pub(super) struct Ballast {
    folder: PathBuf,
    /// The files' names. Never locked while a piece is created, so the raft log does not wait for a
    /// refill.
    pieces: Mutex<Vec<OsString>>,
}

impl Ballast {
    /// Finds the pieces below `dir`, and creates none.
    pub(super) fn open(dir: &Path) -> io::Result<Ballast> {
        let folder = dir.join(FOLDER);
        let pieces = Mutex::new(pieces_in(&folder)?);
        Ok(Ballast { folder, pieces })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.pieces.lock().len() as u64 * PIECE_BYTES
    }

    /// Forgets the pieces that another program has deleted, and returns how many they were. No piece
    /// may be added meanwhile.
    pub(super) fn forget_deleted(&self) -> io::Result<usize> {
        let found = FxHashSet::from_iter(pieces_in(&self.folder)?);
        let mut pieces = self.pieces.lock();
        let expected = pieces.len();
        pieces.retain(|piece| found.contains(piece));
        Ok(expected - pieces.len())
    }

    /// Adds a piece. Fails with `Unsupported` if the file system cannot allocate ahead.
    pub(super) fn grow(&self) -> io::Result<()> {
        self.create_folder()?;
        self.add_piece(self.unused_names(1).remove(0))
    }

    /// Adds the pieces that are missing from `target_bytes`, as far as that works. The caller must add
    /// the rest with [`Ballast::grow`], which reports why it has not.
    pub(super) fn grow_in_parallel(&self, target_bytes: u64) {
        let missing = (target_bytes.saturating_sub(self.bytes()) / PIECE_BYTES) as usize;
        if missing < GROWING_THREADS || self.create_folder().is_err() {
            return;
        }

        let names = self.unused_names(missing);
        let share = missing.div_ceil(threads::optional(GROWING_THREADS));
        thread::scope(|scope| {
            for names in names.chunks(share) {
                let add = || {
                    names
                        .iter()
                        .try_for_each(|name| self.add_piece(name.clone()))
                };
                if thread::Builder::new().spawn_scoped(scope, add).is_err() {
                    break;
                }
            }
        });
    }

    fn create_folder(&self) -> io::Result<()> {
        if !self.folder.try_exists()? {
            fs::create_dir(&self.folder)?;
        }
        Ok(())
    }

    fn add_piece(&self, name: OsString) -> io::Result<()> {
        let path = self.folder.join(&name);
        let mut options = File::options();
        options.create(true).truncate(false).write(true).mode(0o600);
        let file = options.open(&path)?;
        let mut allocated = allocate(&file, PIECE_BYTES);
        // ZFS reports success, but allocates nothing.
        if allocated.is_ok() && !has_space(&file.metadata()?) {
            allocated = Err(ErrorKind::Unsupported.into());
        }
        match allocated {
            Ok(()) => self.pieces.lock().push(name),
            Err(_) => fs::remove_file(path)?,
        }
        allocated
    }

    /// Deletes a piece. Returns false if there is none.
    pub(super) fn shrink(&self) -> io::Result<bool> {
        loop {
            let Some(name) = self.pieces.lock().pop() else {
                return Ok(false);
            };
            let piece = self.folder.join(name);

            // A backup's hard link would keep the space. Deleting usually frees it too, so that is
            // tried even if this fails.
            let opened = File::options().write(true).open(&piece);
            if let Err(error) = opened.and_then(|file| file.set_len(0)) {
                tracing::debug!(%error, "cannot truncate a piece of the disk reserve");
            }

            // Another program may have deleted the piece, which then frees nothing.
            if unless_missing(fs::remove_file(piece))?.is_some() {
                return Ok(true);
            }
        }
    }

    fn unused_names(&self, count: usize) -> Vec<OsString> {
        let pieces = self.pieces.lock();
        let numbers = (0..pieces.len() + count).rev();
        let names = numbers.map(|number| OsString::from(number.to_string()));
        let unused = names.filter(|name| !pieces.contains(name));
        unused.take(count).collect()
    }
}

/// Reserves space for a file without changing its length.
pub(super) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Err(ErrorKind::Unsupported.into()),
        allocated => Ok(allocated?),
    }
}

/// The pieces of a copied directory have no space, and are left out.
fn pieces_in(folder: &Path) -> io::Result<Vec<OsString>> {
    let mut found = Vec::new();
    for entry in unless_missing(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        if unless_missing(entry.metadata())?.is_some_and(|piece| has_space(&piece)) {
            found.push(entry.file_name());
        }
    }
    Ok(found)
}

fn has_space(piece: &fs::Metadata) -> bool {
    piece.is_file() && piece.blocks() * 512 >= PIECE_BYTES
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pieces_with_space_count_and_the_others_are_reused() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::open(dir.path()).unwrap();
        if let Err(error) = (0..4).try_for_each(|_| ballast.grow()) {
            assert_eq!(error.kind(), ErrorKind::Unsupported);
            return assert_eq!(ballast.bytes(), 0);
        }
        let folder = dir.path().join(FOLDER);
        for name in ["0", "1"] {
            fs::remove_file(folder.join(name)).unwrap();
        }
        fs::write(folder.join("1"), "").unwrap();

        let ballast = Ballast::open(dir.path()).unwrap();
        assert_eq!(ballast.bytes(), 2 * PIECE_BYTES);
        ballast.grow().unwrap();
        ballast.grow().unwrap();
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 4);
        let backup = dir.path().join("backup");
        fs::hard_link(folder.join("2"), &backup).unwrap();
        let shrunk = [(); 5].map(|()| ballast.shrink().unwrap());
        assert_eq!(shrunk, [true, true, true, true, false]);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
        assert!(!has_space(&backup.metadata().unwrap()));

        ballast.grow().unwrap();
        ballast.grow_in_parallel(20 * PIECE_BYTES);
        assert_eq!(ballast.bytes(), 20 * PIECE_BYTES);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 20);

        let next_piece = ballast.pieces.lock().last().cloned().unwrap();
        fs::remove_file(folder.join(next_piece)).unwrap();
        assert!(ballast.shrink().unwrap());
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 18);
    }
}
