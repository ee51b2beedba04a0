//! Computes the hash of a snapshot file's keys. The result equals a server's HashKV response for
//! the same data (MNT-20, MNT-21).

use std::collections::HashSet;

use thiserror::Error;

use super::file::{FileError, SnapshotFile, is_bump_row, visit_rows};
use super::schema;
use crate::state::mvcc::{ChangeKey, HashKv, ReadError};

#[derive(Debug, Error)]
pub enum HashError {
    #[error(transparent)]
    File(#[from] FileError),
    /// The file does not have the revision.
    #[error(transparent)]
    Revision(#[from] ReadError),
}

/// Computes the hash up to `revision`; 0 means the latest revision. Reads the file twice and uses
/// about 60 bytes of memory per key.
pub fn hash_kv(file: &SnapshotFile, revision: i64) -> Result<HashKv, HashError> {
    hash_rows(file, revision, true)
}

/// Like [`hash_kv`], but leaves out the row of `--bump-revision`.
pub(super) fn hash_of_keys(file: &SnapshotFile, revision: i64) -> Result<HashKv, HashError> {
    hash_rows(file, revision, false)
}

fn hash_rows(file: &SnapshotFile, revision: i64, with_bump_row: bool) -> Result<HashKv, HashError> {
    let (last, compacted) = (file.revision(), file.compacted_revision());
    if revision > 0 && revision < compacted {
        return Err(ReadError::Compacted.into());
    }
    if revision > last {
        return Err(ReadError::FutureRevision.into());
    }
    let hash_revision = if revision == 0 { last } else { revision };
    let mut kept: HashSet<(i64, u32)> = file.newest_puts(hash_revision)?.collect();
    if let Some(bumped) = file.bumped_revision().filter(|_| !with_bump_row) {
        kept.remove(&(bumped, 0));
    }
    let mut hash = crc32c::crc32c(schema::KEY);
    visit_rows(&file.reader, schema::KEY, |key, record| {
        let (main, sub, is_tombstone) = ChangeKey::parse(key)?;
        let is_replaced = main <= compacted && !kept.is_empty() && !kept.contains(&(main, sub));
        let is_left_out = is_replaced || is_tombstone && main == compacted;
        if main <= hash_revision && !is_left_out && (with_bump_row || !is_bump_row(record)) {
            hash = crc32c::crc32c_append(hash, key);
            hash = crc32c::crc32c_append(hash, record);
        }
        Ok(())
    })?;
    Ok(HashKv {
        hash,
        compact_revision: compacted,
        hash_revision,
        revision: last,
    })
}
