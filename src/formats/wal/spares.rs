//! Keeps the files of trimmed segments, to reuse them for new segments.
//!
//! Deleting a file frees its blocks. On a file system that is mounted with `discard`, that can delay
//! a sync of the log by tens of milliseconds. A *spare* keeps its space, but reads as zeros, like
//! a newly allocated file. Some kernels discard its blocks all the same.
//!
//! A spare is trusted only by the process that made it. Any other may be half zeroed, or may be a
//! copy that was made while the file came into use.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::disk::Directory;
use super::error::WalError;
use super::segment::SegmentId;

/// A flush trims four or five segments.
const MAX_SPARES: usize = 6;

/// etcd and its tools ignore a file whose name ends in `.tmp`.
const SUFFIX: &str = ".spare.tmp";

#[derive(Default)]
pub(super) struct Spares {
    /// The names of the spares that are ready.
    names: Mutex<Vec<String>>,
    /// While this is true, the spares keep their names.
    pub(super) is_held: AtomicBool,
}

impl Spares {
    /// Makes a trimmed segment a spare, or else deletes it.
    pub(super) fn add(&self, dir: &dyn Directory, id: SegmentId) -> io::Result<()> {
        let name = id.name();
        if self.names.lock().len() >= MAX_SPARES || !dir.is_reusable(&name)? {
            return dir.remove(&name);
        }
        let spare = format!("{:016x}{SUFFIX}", id.sequence);
        dir.rename(&name, &spare)?;
        // Otherwise a crash could leave zeros under the segment's name.
        dir.sync()?;
        let file = dir.lock(&spare)?;
        if !file.zero()? {
            return dir.remove(&spare);
        }
        // Otherwise a crash could bring old records back after the end of a new segment.
        file.sync()?;
        // Closing the file later would release the lock that the writer takes on it.
        drop(file);
        self.names.lock().push(spare);
        Ok(())
    }

    pub(super) fn take(&self) -> Option<String> {
        self.names.lock().pop_if(|_| !self.is_held.load(Relaxed))
    }

    /// A full disk stops the writes that would use the spares up, so they must be deleted.
    pub(super) fn remove_unless_reusable(&self, dir: &dyn Directory) -> Result<(), WalError> {
        let oldest = self.names.lock().first().cloned();
        match oldest.map(|name| dir.is_reusable(&name)) {
            None | Some(Ok(true)) => Ok(()),
            // After an error too: the file may just have come into use, and no spare is needed.
            Some(_) => self.remove_all(dir),
        }
    }

    /// Deletes the spares that are ready.
    pub(super) fn remove_all(&self, dir: &dyn Directory) -> Result<(), WalError> {
        let names = std::mem::take(&mut *self.names.lock());
        names.iter().try_for_each(|name| remove(dir, name))
    }
}

/// Deletes the spares of an earlier process.
pub(super) fn remove_stale(dir: &dyn Directory) -> Result<(), WalError> {
    let names = dir.list().map_err(WalError::io("list", dir.path()))?;
    let mut spares = names.iter().filter(|name| name.ends_with(SUFFIX));
    spares.try_for_each(|name| remove(dir, name))
}

fn remove(dir: &dyn Directory, name: &str) -> Result<(), WalError> {
    match dir.remove(name) {
        // An operator may take a temporary file for garbage.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(WalError::io("purge", dir.path().join(name))),
    }
}

#[cfg(test)]
mod tests {
    use crate::formats::wal::Losses;
    use crate::state::log_id::LogId;
    use std::fs::{self, File};
    use std::os::unix::fs::MetadataExt as _;
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::formats::wal::tests::{OWNER, state};
    use crate::formats::wal::{Entry, SegmentFile as _, Wal, WalSettings};

    fn settings(dir: &Path) -> WalSettings {
        WalSettings {
            segment_bytes: 4096,
            ..WalSettings::on_disk(dir)
        }
    }

    fn append(log: &Wal, bytes: usize) -> Entry {
        let entry = Entry {
            index: log.last_index() + 1,
            term: 1,
            data: vec![1; bytes].into(),
            ..Entry::default()
        };
        log.persist(None, std::slice::from_ref(&entry), None)
            .unwrap();
        entry
    }

    /// A log of ten full segments, of which only the last is needed.
    fn trimmed_log(dir: &Path) -> Wal {
        let log = Wal::create(
            &settings(dir),
            OWNER,
            LogId::default(),
            &state(1, 1, 0),
            &[],
        )
        .unwrap();
        (0..10).for_each(|_| _ = append(&log, 5000));
        log.trim(10);
        log
    }

    fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
        let mut files = Vec::from_iter(files.filter(|it| it.to_string_lossy().ends_with(suffix)));
        files.sort();
        files
    }

    /// Not every file system can zero a file, and a nearly full one keeps no spares.
    fn expected_spares(dir: &Path) -> usize {
        fs::write(dir.join("probe"), [1]).unwrap();
        let probe = File::options().write(true).open(dir.join("probe"));
        let is_reusable = settings(dir).dir.is_reusable("probe").unwrap();
        MAX_SPARES * usize::from(is_reusable && probe.unwrap().zero().unwrap())
    }

    #[test]
    fn a_reused_file_has_no_old_records() {
        let root = tempfile::tempdir().unwrap();
        let (dir, log) = (root.path(), trimmed_log(root.path()));
        log.recycle_all_but(0).unwrap();
        let inode = |file: &PathBuf| fs::metadata(file).unwrap().ino();
        let spares = Vec::from_iter(files(dir, SUFFIX).iter().map(inode));
        assert_eq!(spares.len(), expected_spares(dir));

        log.hold_spares(true);
        append(&log, 5000);
        assert_eq!(files(dir, SUFFIX).len(), spares.len());
        log.hold_spares(false);

        let entry = append(&log, 10);
        let segments = files(dir, ".wal");
        assert_eq!(segments.len(), 3);
        assert!(spares.last().is_none_or(|it| *it == inode(&segments[2])));
        drop(log);
        let log = Wal::open(&settings(dir), OWNER.member_id, 10, 0, Losses::Accepted).unwrap();
        assert_eq!(log.unwrap().read(12, 13, u64::MAX).unwrap(), [entry]);
        assert_eq!(files(dir, ".broken").len(), 0);
        assert_eq!(files(dir, SUFFIX).len(), 0, "an earlier process made them");
    }

    #[test]
    fn a_linked_segment_keeps_its_content() {
        let root = tempfile::tempdir().unwrap();
        let (dir, log) = (root.path(), trimmed_log(root.path()));
        let backup = dir.join("backup");
        fs::hard_link(&files(dir, ".wal")[0], &backup).unwrap();
        let content = fs::read(&backup).unwrap();
        log.recycle_all_but(0).unwrap();
        assert_eq!(files(dir, ".wal").len(), 1);
        assert_eq!(fs::read(&backup).unwrap(), content);
    }

    /// A second link has the same effect as a disk that has filled up.
    #[test]
    fn spares_go_when_they_may_no_longer_be_kept() {
        let root = tempfile::tempdir().unwrap();
        let (dir, log) = (root.path(), trimmed_log(root.path()));
        for _ in 0..2 {
            log.recycle_all_but(0).unwrap();
            assert_eq!(files(dir, SUFFIX).len(), expected_spares(dir));
        }
        for spare in files(dir, SUFFIX) {
            fs::hard_link(&spare, spare.with_extension("link")).unwrap();
        }
        log.recycle_all_but(0).unwrap();
        assert_eq!(files(dir, SUFFIX).len(), 0);
    }

    #[test]
    fn spares_may_be_deleted_by_others() {
        let root = tempfile::tempdir().unwrap();
        let (dir, log) = (root.path(), trimmed_log(root.path()));
        log.recycle_all_but(0).unwrap();
        for spare in files(dir, SUFFIX).iter().skip(1) {
            fs::remove_file(spare).unwrap();
        }
        append(&log, 10);
        log.purge().unwrap();
        assert_eq!(files(dir, ".tmp").len(), 0);
    }
}
