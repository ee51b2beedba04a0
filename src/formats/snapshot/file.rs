//! Opens and validates an etcd database.
//!
//! The file is either a saved snapshot, which ends in a checksum, or the `member/snap/db` of a
//! stopped etcd, which has no checksum. Opening a [`SnapshotFile`] reads every page and row.

use std::fs::{File, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use aws_lc_rs::digest::{self, SHA256};
use rustc_hash::FxHashMap;
use serde::Serialize;
use thiserror::Error;

use super::schema;
use crate::formats::bolt::{self, BoltReader, ReadAt};
use crate::state::mvcc::{ChangeKey, FoundChange};

/// Why a file is refused.
#[derive(Debug, Error)]
pub enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] bolt::Error),
    #[error(
        "the file is in use by a running etcd; stop etcd first, or use `etcdctl snapshot save`"
    )]
    InUse,
    #[error(
        "this file is stele's placeholder for etcd's member/snap/db. It holds no data, so a copy of \
         it is no backup. Take a backup with `etcdctl snapshot save FILE` or `stele snapshot save \
         FILE` while the member runs, or copy the whole data directory"
    )]
    Placeholder,
    #[error("snapshot missing hash but --skip-hash-check=false")]
    NoChecksum,
    #[error("expected sha256 [{expected}], got [{found}]")]
    Checksum { expected: String, found: String },
    #[error("not an etcd database: this bbolt file has no bucket \"key\"")]
    Foreign,
    #[error("bucket {bucket:?}, key {key:?}: {problem}")]
    Row {
        bucket: String,
        key: String,
        problem: String,
    },
}

/// The result of parsing one row. [`visit_rows`] adds the bucket and the key to an error.
pub(super) type RowResult<T> = Result<T, Box<dyn std::error::Error>>;

/// The highest revision accepted. No real store reaches it, and it leaves a margin against
/// overflow.
const MAX_REVISION: i64 = i64::MAX / 2;

/// The largest record accepted. The limit is larger than any request, but small enough that a
/// record and its predecessor fit into one row of the store's log column.
const MAX_RECORD_BYTES: usize = 1 << 30;

/// How the file `member/snap/db` begins in a data directory of stele.
const PLACEHOLDER_START: &[u8] = b"This member belongs to stele";

/// The length of the SHA-256 checksum at the end of a saved snapshot.
pub(crate) const CHECKSUM_LEN: usize = 32;

/// The fields of `etcdutl snapshot status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SnapshotStatus {
    /// CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    /// The last revision that changed a key.
    pub revision: i64,
    #[serde(rename = "totalKey")]
    pub keys: usize,
    /// The size of the database, without the trailing checksum.
    #[serde(rename = "totalSize")]
    pub bytes: u64,
    /// The storage version. Empty before etcd 3.6.
    pub version: String,
}

/// An etcd database that has been validated.
pub struct SnapshotFile {
    pub(super) reader: BoltReader,
    has_checksum: bool,
    survey: Survey,
}

impl SnapshotFile {
    /// Opens a file and reads all of it. A checksum, if present, must match.
    pub fn open(path: &Path, needs_checksum: bool) -> Result<SnapshotFile, FileError> {
        let file = File::open(path)?;
        let mut start = [0; PLACEHOLDER_START.len()];
        // A file that cannot be read here is refused below.
        if file.read_exact_at(&mut start, 0).is_ok() && start == PLACEHOLDER_START {
            return Err(FileError::Placeholder);
        }
        let has_checksum = ends_in_checksum(&file)?;
        if needs_checksum && !has_checksum {
            return Err(FileError::NoChecksum);
        }
        // Take the same lock as bbolt. Continue without it if the file system has no locks.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(FileError::InUse);
        }
        SnapshotFile::read(&(Arc::new(file) as _), has_checksum)
    }

    /// Like [`SnapshotFile::open`], for a snapshot that is not in a plain file. Needs a checksum.
    pub(crate) fn of_source(source: impl ReadAt + 'static) -> Result<SnapshotFile, FileError> {
        if !ends_in_checksum(&source)? {
            return Err(FileError::NoChecksum);
        }
        SnapshotFile::read(&(Arc::new(source) as _), true)
    }

    fn read(source: &Arc<dyn ReadAt>, has_checksum: bool) -> Result<SnapshotFile, FileError> {
        // Checksum and validation take about equally long, so they run in parallel.
        let mut opened = thread::scope(|scope| {
            let start =
                || thread::Builder::new().spawn_scoped(scope, || verify_checksum(&**source));
            let checking = has_checksum.then(start).transpose()?;
            let opened = SnapshotFile::validate(source.clone());
            // Report a wrong checksum first, because it explains any other error.
            if let Some(checking) = checking {
                checking.join().expect("hashing does not panic")?;
            }
            opened
        })?;
        opened.has_checksum = has_checksum;
        Ok(opened)
    }

    /// Reads a database that the caller has locked. Ignores any checksum.
    pub fn of_locked(database: &File) -> Result<SnapshotFile, FileError> {
        SnapshotFile::validate(Arc::new(database.try_clone()?))
    }

    fn validate(source: Arc<dyn ReadAt>) -> Result<SnapshotFile, FileError> {
        let reader = BoltReader::of(source)?;
        Ok(SnapshotFile {
            survey: Survey::of(&reader)?,
            has_checksum: false,
            reader,
        })
    }

    /// Returns the file's status. This reads the whole history again to count the keys.
    pub fn status(&self) -> Result<SnapshotStatus, FileError> {
        Ok(SnapshotStatus {
            hash: self.survey.hash,
            revision: self.survey.revision,
            // As in etcdutl, the empty row that `--bump-revision` writes counts as a key.
            keys: self.newest_puts(i64::MAX)?.count(),
            bytes: self.reader.byte_size(),
            version: self.survey.version.clone(),
        })
    }

    /// The number of puts and deletions in the history.
    pub fn changes(&self) -> u64 {
        self.survey.changes
    }

    /// The store's revision. It can be higher than the revision of the last change, after a
    /// compaction that removed all changes or a restore with `--bump-revision`.
    pub fn revision(&self) -> i64 {
        self.survey.revision.max(self.compacted_revision()).max(1)
    }

    /// The compacted revision, or -1 if there is none. As in etcd, this includes a compaction that
    /// has not finished. If the file also lacks revisions above the compacted one, the highest
    /// missing revision is returned instead.
    pub fn compacted_revision(&self) -> i64 {
        // etcdutl always compacts to the revision of its bump row.
        let compacted = self.survey.compacted.max(self.survey.bumped).unwrap_or(-1);
        // Revision 1 is the empty store and never has a row, so it does not count as missing.
        match self.survey.last_missing {
            missing if missing > compacted.max(1) => missing,
            _ => compacted,
        }
    }

    /// The revision of the latest empty row that a restore with `--bump-revision` has written.
    /// etcd's next compaction removes the earlier ones, and its hashes already leave them out.
    pub fn bumped_revision(&self) -> Option<i64> {
        self.survey.bumped
    }

    /// The revision of a store that is restored with `--bump-revision amount`. etcdutl counts from
    /// the file's last row, which can be older than the file's revision. So does this method,
    /// unless the revision would then not rise.
    pub(crate) fn revision_bumped_by(&self, amount: i64) -> i64 {
        match self.survey.revision + amount {
            bumped if bumped > self.revision() => bumped,
            _ => self.revision() + amount,
        }
    }

    /// The `--bump-revision` that gives `revision`, which must be above the file's.
    pub(crate) fn bump_to(&self, revision: i64) -> i64 {
        assert!(revision > self.revision(), "a bump raises the revision");
        revision - self.survey.revision
    }

    /// Whether a valid checksum follows the database.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// Visits the history in the order of revisions.
    pub fn visit(&self, mut visit: impl FnMut(&FoundChange<'_>)) -> Result<(), FileError> {
        visit_rows(&self.reader, schema::KEY, |key, record| {
            if !is_bump_row(record) {
                visit(&FoundChange::parse(key, record)?);
            }
            Ok(())
        })
    }

    pub(super) fn keys_estimate(&self) -> usize {
        self.survey.keys_estimate
    }

    /// For each key that is live at `revision`, the main and sub revision of its last put.
    pub(super) fn newest_puts(
        &self,
        revision: i64,
    ) -> Result<impl Iterator<Item = (i64, u32)>, FileError> {
        // To save memory, identify each key by two hashes. Different keys practically never have
        // both hashes in common, and the random seeds protect against crafted files.
        let hashers = [RandomState::new(), RandomState::new()];
        let mut newest = FxHashMap::default();
        visit_rows(&self.reader, schema::KEY, |key, record| {
            let (main, sub, is_tombstone) = ChangeKey::parse(key)?;
            if main > revision {
                return Ok(());
            }
            let user_key = match is_bump_row(record) {
                true => b"",
                false => FoundChange::parse(key, record)?.user_key,
            };
            let hashes = hashers.each_ref().map(|hasher| hasher.hash_one(user_key));
            match is_tombstone {
                true => newest.remove(&hashes),
                false => newest.insert(hashes, (main, sub)),
            };
            Ok(())
        })?;
        Ok(newest.into_values())
    }
}

/// A database's size is a multiple of 512, so 32 extra bytes must be the checksum.
fn ends_in_checksum(file: &dyn ReadAt) -> io::Result<bool> {
    Ok(file.byte_size()? % 512 == CHECKSUM_LEN as u64)
}

/// Compares a file with the checksum at its end.
fn verify_checksum(file: &dyn ReadAt) -> Result<(), FileError> {
    let database_len = file.byte_size()? - CHECKSUM_LEN as u64;
    let mut hasher = digest::Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    for offset in (0..database_len).step_by(buffer.len()) {
        buffer.truncate((database_len - offset) as usize);
        file.fill(&mut buffer, offset)?;
        hasher.update(&buffer);
    }
    let mut expected = [0; CHECKSUM_LEN];
    file.fill(&mut expected, database_len)?;
    let mut found = [0; CHECKSUM_LEN];
    found.copy_from_slice(hasher.finish().as_ref());
    if found == expected {
        return Ok(());
    }
    let [expected, found] = [expected, found].map(|sum| sum.map(|byte| byte.to_string()).join(" "));
    Err(FileError::Checksum { expected, found })
}

/// The result of one pass over the file.
#[derive(Default)]
struct Survey {
    hash: u32,
    changes: u64,
    /// The revision of the last change.
    revision: i64,
    /// The position of the last change within its revision.
    sub: u32,
    /// The highest revision that is missing from the history.
    last_missing: i64,
    /// The revision of the last compaction, finished or not.
    compacted: Option<i64>,
    /// The revision of the last bump row.
    bumped: Option<i64>,
    version: String,
    /// An estimate of the number of live keys: creations minus deletions.
    keys_estimate: usize,
}

impl Survey {
    fn of(reader: &BoltReader) -> Result<Survey, FileError> {
        if !reader.names().any(|name| name == schema::KEY) {
            return Err(FileError::Foreign);
        }
        let mut survey = Survey::default();
        for bucket in reader.names() {
            survey.hash = crc32c::crc32c_append(survey.hash, bucket);
            visit_rows(reader, bucket, |key, value| survey.add(bucket, key, value))?;
        }
        Ok(survey)
    }

    fn add(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> RowResult<()> {
        self.hash = crc32c::crc32c_append(self.hash, key);
        self.hash = crc32c::crc32c_append(self.hash, value);
        match (bucket, key) {
            (schema::KEY, _) => self.add_change(key, value)?,
            (schema::META, schema::COMPACT_SCHEDULED | schema::COMPACT_FINISHED) => {
                let revision = value.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
                if !matches!(revision, Some(-1..=MAX_REVISION)) {
                    return Err("invalid revision".into());
                }
                self.compacted = self.compacted.max(revision);
            }
            (schema::META, schema::STORAGE_VERSION_NAME) => {
                self.version = String::from_utf8_lossy(value).into_owned();
            }
            _ => {}
        }
        Ok(())
    }

    fn add_change(&mut self, key: &[u8], record: &[u8]) -> Result<(), &'static str> {
        let (main, sub, is_tombstone) = ChangeKey::parse(key)?;
        if main > MAX_REVISION {
            return Err("the revision is too high");
        }
        if record.len() > MAX_RECORD_BYTES {
            return Err("the record is too large");
        }
        if main == self.revision && sub == self.sub && self.changes > 0 {
            return Err("two changes have the same revision and sub-revision");
        }
        self.changes += 1;
        if main > self.revision + 1 {
            self.last_missing = main - 1;
            // A gap in the revisions means that the history before it was compacted. Compaction
            // leaves one row per key, so each row so far counts as a key.
            self.keys_estimate = self.changes as usize;
        } else if is_tombstone {
            self.keys_estimate = self.keys_estimate.saturating_sub(1);
        }
        (self.revision, self.sub) = (main, sub);
        if !is_bump_row(record) {
            let found = FoundChange::parse(key, record)?;
            self.keys_estimate += usize::from(found.version == 1);
        } else if sub == 0 && !is_tombstone {
            self.bumped = Some(main);
        } else {
            return Err("a change has no record");
        }
        Ok(())
    }
}

/// Whether this is the empty row that etcdutl writes for `--bump-revision`.
pub(super) fn is_bump_row(record: &[u8]) -> bool {
    record.is_empty()
}

/// Calls `visit` with each key and value of a bucket, in order.
pub(super) fn visit_rows(
    reader: &BoltReader,
    bucket: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> RowResult<()>,
) -> Result<(), FileError> {
    let mut cursor = reader.bucket(bucket);
    while let Some(entry) = cursor.next_entry()? {
        visit(entry.key, entry.value).map_err(|problem| row_error(bucket, entry.key, problem))?;
    }
    Ok(())
}

pub(super) fn row_error(bucket: &[u8], key: &[u8], problem: impl ToString) -> FileError {
    FileError::Row {
        bucket: bucket.escape_ascii().to_string(),
        key: key.escape_ascii().to_string(),
        problem: problem.to_string(),
    }
}
