//! Checks an etcd database before anything is made from it.
//!
//! The file is a saved snapshot, which ends in a checksum, or the `member/snap/db` of a
//! stopped etcd, which does not. Opening a [`SnapshotFile`] reads every page and row.

use super::hash::newest_puts;
use super::schema;
use crate::bolt::{self, Reader};
use crate::mvcc::{ChangeKey, FoundChange};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::path::Path;
use std::thread;
use thiserror::Error;

/// Why a file is refused.
#[derive(Debug, Error)]
pub enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] bolt::Error),
    #[error("an etcd that runs writes to it: stop it first, or save a snapshot of it")]
    InUse,
    #[error("snapshot missing hash but --skip-hash-check=false")]
    NoChecksum,
    #[error("expected sha256 {expected:?}, got {found:?}")]
    Checksum { expected: Checksum, found: Checksum },
    #[error("a bbolt database, but not etcd's: there is no bucket \"key\"")]
    Foreign,
    #[error("bucket {bucket:?}, key {key:?}: {problem}")]
    Row {
        bucket: String,
        key: String,
        problem: String,
    },
}

/// A SHA-256, shown as etcd shows it: `[1 2 3 ...]`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Checksum([u8; CHECKSUM_LEN]);

/// No store reaches this revision, and adding to it cannot overflow.
const MAX_REVISION: i64 = i64::MAX / 2;

/// No server takes a request of that size, and a row of ours has room for two records.
const MAX_RECORD_BYTES: usize = 1 << 30;

/// Bytes of a SHA-256, which follows a saved database.
pub const CHECKSUM_LEN: usize = 32;

impl std::fmt::Debug for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bytes: Vec<String> = self.0.iter().map(u8::to_string).collect();
        write!(f, "[{}]", bytes.join(" "))
    }
}

/// The fields of `etcdutl snapshot status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    /// The last one that changed a key.
    pub revision: i64,
    #[serde(rename = "totalKey")]
    pub keys: usize,
    /// Without a checksum behind it.
    #[serde(rename = "totalSize")]
    pub bytes: u64,
    /// Of the schema; empty before etcd 3.6.
    pub version: String,
}

/// An etcd database that is whole.
pub struct SnapshotFile {
    pub(super) reader: Reader,
    has_checksum: bool,
    hash: u32,
    /// Of the last change.
    revision: i64,
    version: String,
    pub(super) compacted_revision: i64,
    pub(super) changes: u64,
    pub(super) keys_estimate: usize,
}

impl SnapshotFile {
    /// Opens a file and reads all of it. A checksum, if present, must match.
    ///
    /// # Errors
    /// Without a checksum only if `needs_checksum`.
    pub fn open(path: &Path, needs_checksum: bool) -> Result<SnapshotFile, FileError> {
        let mut file = File::open(path)?;
        let has_checksum = has_checksum(&file)?;
        if needs_checksum && !has_checksum {
            return Err(FileError::NoChecksum);
        }
        let database = File::open(path)?;
        // As bbolt does. A file system without locks is accepted.
        if let Err(TryLockError::WouldBlock) = database.try_lock_shared() {
            return Err(FileError::InUse);
        }
        let reader = Reader::open(database);
        // Both read everything once and take equally long.
        let (checked, survey) = thread::scope(|scope| {
            let checking = scope.spawn(|| match has_checksum {
                true => check_sum(&mut file),
                false => Ok(()),
            });
            let survey = reader.as_ref().ok().map(Survey::of);
            let checked = checking.join();
            (
                checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                survey,
            )
        });
        // A file that was changed may have any other fault because of that.
        checked?;
        let reader = reader?;
        let survey = survey.expect("what could be opened was surveyed")?;
        Ok(SnapshotFile::new(reader, survey, has_checksum))
    }

    /// Reads etcd's own database, which the caller has locked.
    pub fn of_locked(database: &File) -> Result<SnapshotFile, FileError> {
        let reader = Reader::open(database.try_clone()?)?;
        let survey = Survey::of(&reader)?;
        Ok(SnapshotFile::new(reader, survey, false))
    }

    fn new(reader: Reader, survey: Survey, has_checksum: bool) -> SnapshotFile {
        SnapshotFile {
            compacted_revision: survey.compacted_revision(),
            hash: survey.hash,
            revision: survey.revision,
            version: survey.version,
            changes: survey.changes,
            keys_estimate: survey.keys_estimate,
            reader,
            has_checksum,
        }
    }

    /// Reads the history once more, to count the keys.
    pub fn status(&self) -> Result<Status, FileError> {
        Ok(Status {
            hash: self.hash,
            revision: self.revision,
            // The row of `--bump-revision` counts as a key, as in etcdutl.
            keys: newest_puts(self, i64::MAX)?.len(),
            bytes: self.reader.byte_size(),
            version: self.version.clone(),
        })
    }

    /// The number of puts and deletions in the history.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// -1 if nothing was ever compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }

    /// Whether a checksum, which was right, follows the database.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// Visits the history in the order of revisions.
    pub fn visit(&self, mut visit: impl FnMut(&FoundChange<'_>)) -> Result<(), FileError> {
        let mut cursor = self.reader.bucket(schema::KEY);
        while let Some(entry) = cursor.next_entry()? {
            if is_raised_revision(entry.value) {
                continue;
            }
            let found = FoundChange::parse(entry.key, entry.value)
                .map_err(|problem| row_error(schema::KEY, entry.key, problem))?;
            visit(&found);
        }
        Ok(())
    }

    /// The store's revision: after a compaction that left nothing, and after a
    /// restore that raised it, more than the last change's.
    pub fn revision(&self) -> i64 {
        self.revision.max(self.compacted_revision).max(1)
    }
}

/// A database consists of pages, and no page is as small as a checksum.
fn has_checksum(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.len() % 512 == CHECKSUM_LEN as u64)
}

/// Compares a file with the checksum at its end.
fn check_sum(file: &mut File) -> Result<(), FileError> {
    let len = file.metadata()?.len();
    let mut hasher = Sha256::new();
    let mut content = io::BufReader::with_capacity(1 << 20, &mut *file);
    io::copy(
        &mut content.by_ref().take(len - CHECKSUM_LEN as u64),
        &mut hasher,
    )?;
    let mut expected = [0; CHECKSUM_LEN];
    content.read_exact(&mut expected)?;
    let found: [u8; CHECKSUM_LEN] = hasher.finalize().into();
    if found == expected {
        return Ok(());
    }
    Err(FileError::Checksum {
        expected: Checksum(expected),
        found: Checksum(found),
    })
}

/// The result of one pass over the file.
#[derive(Default)]
struct Survey {
    hash: u32,
    changes: u64,
    revision: i64,
    /// The position of the last change within its revision.
    sub: u32,
    /// From here on no revision is missing.
    whole_from: i64,
    compact_scheduled: Option<i64>,
    compact_finished: Option<i64>,
    version: String,
    /// Creations minus deletions.
    keys_estimate: usize,
}

impl Survey {
    fn of(reader: &Reader) -> Result<Survey, FileError> {
        if !reader.names().any(|name| name == schema::KEY) {
            return Err(FileError::Foreign);
        }
        let mut survey = Survey::default();
        for name in reader.names() {
            survey.read(reader, name)?;
        }
        Ok(survey)
    }

    fn read(&mut self, reader: &Reader, bucket: &[u8]) -> Result<(), FileError> {
        self.hash = crc32c::crc32c_append(self.hash, bucket);
        let mut cursor = reader.bucket(bucket);
        while let Some(entry) = cursor.next_entry()? {
            self.hash = crc32c::crc32c_append(self.hash, entry.key);
            self.hash = crc32c::crc32c_append(self.hash, entry.value);
            let checked = match bucket {
                schema::KEY => self.add_change(entry.key, entry.value),
                schema::META => self.add_meta(entry.key, entry.value),
                _ => Ok(()),
            };
            checked.map_err(|problem| row_error(bucket, entry.key, problem))?;
        }
        Ok(())
    }

    fn add_change(&mut self, key: &[u8], record: &[u8]) -> Result<(), &'static str> {
        let (main, sub, is_tombstone) = ChangeKey::parse(key)?;
        if main > MAX_REVISION {
            return Err("no store has such a revision");
        }
        if record.len() > MAX_RECORD_BYTES {
            return Err("no store has a record of that size");
        }
        if main == self.revision && sub == self.sub && self.changes > 0 {
            return Err("a revision has two changes in one place");
        }
        self.changes += 1;
        if main > self.revision + 1 {
            self.whole_from = main;
            // A compaction leaves one change for each key.
            self.keys_estimate = self.changes as usize;
        } else if is_tombstone {
            self.keys_estimate = self.keys_estimate.saturating_sub(1);
        }
        (self.revision, self.sub) = (main, sub);
        if !is_raised_revision(record) {
            let found = FoundChange::parse(key, record)?;
            self.keys_estimate += usize::from(found.version == 1);
        }
        Ok(())
    }

    fn add_meta(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        match name {
            schema::COMPACT_SCHEDULED => self.compact_scheduled = Some(compacted(value)?),
            schema::COMPACT_FINISHED => self.compact_finished = Some(compacted(value)?),
            schema::STORAGE_VERSION_NAME => {
                self.version = String::from_utf8_lossy(value).into_owned();
            }
            _ => {}
        }
        Ok(())
    }

    /// -1 if nothing was compacted. An unfinished compaction counts, as when etcd starts.
    /// If later revisions are missing, the history begins after them.
    fn compacted_revision(&self) -> i64 {
        let compacted = self.compact_scheduled.max(self.compact_finished);
        let compacted = compacted.unwrap_or(-1);
        // Revision 1 is the empty store.
        let first = compacted.max(1) + 1;
        if self.whole_from > first {
            self.whole_from - 1
        } else {
            compacted
        }
    }
}

/// etcd raises the revision of a restored store (`--bump-revision`) by an entry
/// without a record.
pub(super) fn is_raised_revision(record: &[u8]) -> bool {
    record.is_empty()
}

fn compacted(value: &[u8]) -> Result<i64, &'static str> {
    let revision = value.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    let revision = revision.filter(|revision| (-1..=MAX_REVISION).contains(revision));
    revision.ok_or("not a revision")
}

pub(super) fn row_error(bucket: &[u8], key: &[u8], problem: impl Into<String>) -> FileError {
    FileError::Row {
        bucket: bucket.escape_ascii().to_string(),
        key: key.escape_ascii().to_string(),
        problem: problem.into(),
    }
}
