//! Small files in which a member remembers things that must outlast its store and its log.
//!
//! A marker file contains its text, and a last line with the text's CRC-32C. Reading a damaged
//! file gives the same result as reading a missing one.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use super::DataDir;
use super::files::{exists, remove_durably, sync_dir, write_beside};
use crate::state::storage::OpenError;

#[derive(Debug, Clone, Copy)]
pub(crate) enum MarkerFile {
    /// Exists once the member has had a log. See [`MarkerFiles::is_original`].
    Origin,
    /// Exists if the log must never be used again. The text says why.
    Forgot,
    /// The member's ids, and its peers' URLs.
    Peers,
    /// The times of the last repairs.
    Repairs,
    /// The scrub's position, and the time at which it continues.
    Scrub,
    /// What the comparisons of the members' hashes have found, and when.
    Compared,
    /// The archive that this member's cluster is known to use.
    Archive,
}

/// The file names, in the order of [`MarkerFile`].
pub(super) const MARKER_FILE_NAMES: [&str; 7] = [
    "origin", "forgot", "peers", "repairs", "scrub", "compared", "archive",
];

/// The marker files of one member. All calls block.
#[derive(Debug, Clone)]
pub(crate) struct MarkerFiles {
    dir: PathBuf,
}

impl DataDir {
    pub(crate) fn markers(&self) -> MarkerFiles {
        MarkerFiles {
            dir: self.snap_dir(),
        }
    }
}

impl MarkerFiles {
    pub(crate) fn exists(&self, marker: MarkerFile) -> Result<bool, OpenError> {
        exists(&self.path(marker))
    }

    pub(crate) fn path(&self, marker: MarkerFile) -> PathBuf {
        self.dir.join(MARKER_FILE_NAMES[marker as usize])
    }

    /// Returns the file's text, or `None` if the file is missing, unreadable or damaged.
    pub(crate) fn read(&self, marker: MarkerFile) -> Option<String> {
        // An I/O error shows damage only if it repeats.
        let read = || fs::read_to_string(self.path(marker));
        let content = read().or_else(|_| read()).ok()?;
        let (text, _) = content.strip_suffix('\n')?.rsplit_once('\n')?;
        (content == with_checksum(text)).then(|| text.to_owned())
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self, marker: MarkerFile, text: &str) -> io::Result<()> {
        let path = self.path(marker);
        fs::rename(write_beside(&path, &with_checksum(text))?, path)?;
        sync_dir(&self.dir)
    }

    pub(crate) fn remove(&self, marker: MarkerFile) -> Result<(), OpenError> {
        remove_durably(&self.path(marker))
    }

    /// Whether these are the very files on which [`MarkerFiles::set_original`] was called, and no copy.
    /// [`MarkerFile::Origin`] names its own inode, which a move keeps and a copy does not.
    pub(crate) fn is_original(&self) -> bool {
        self.origin_inode()
            .is_ok_and(|inode| self.read(MarkerFile::Origin) == Some(inode))
    }

    pub(crate) fn set_original(&self) -> io::Result<()> {
        if self.is_original() {
            return Ok(());
        }
        let path = self.path(MarkerFile::Origin);
        // The inode is known only once the file exists. The second write is in place, to keep it.
        self.write(MarkerFile::Origin, "")?;
        fs::write(&path, with_checksum(&self.origin_inode()?))?;
        fs::File::open(path)?.sync_all()
    }

    /// Inode numbers are reused, so this includes the creation time where the file system has it.
    fn origin_inode(&self) -> io::Result<String> {
        let file = fs::metadata(self.path(MarkerFile::Origin))?;
        let created_at = file
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(format!(
            "{} {}",
            file.ino(),
            created_at.unwrap_or_default().as_nanos()
        ))
    }
}

fn with_checksum(text: &str) -> String {
    format!("{text}\n{:08x}\n", crc32c::crc32c(text.as_bytes()))
}
