//! Computes HashKV of a snapshot file. It equals a server's hash of the same data (MNT-20, MNT-21).

use super::file::{FileError, SnapshotFile, row_error};
use super::fingerprint::{ByHash, Fingerprint, Fingerprints};
use super::schema;
use crate::bolt::Entry;
use crate::mvcc::{ChangeKey, HashKv, ReadError};
use std::collections::HashSet;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum HashError {
    #[error(transparent)]
    File(#[from] FileError),
    /// The file does not have the revision.
    #[error(transparent)]
    Revision(#[from] ReadError),
}

/// The hash at `revision`, or at the latest for 0. Reads the file twice and uses about 60 bytes of
/// memory per key.
pub fn hash_kv(file: &SnapshotFile, revision: i64) -> Result<HashKv, HashError> {
    let (last, compacted) = (file.revision(), file.compacted_revision);
    if revision > 0 && revision < compacted {
        return Err(ReadError::Compacted.into());
    }
    if revision > last {
        return Err(ReadError::FutureRevision.into());
    }
    let hash_revision = if revision == 0 { last } else { revision };
    let newest = newest_puts(file, hash_revision)?;
    let is_any_live = !newest.is_empty();
    let kept: HashSet<(i64, u32)> = newest.into_values().collect();
    let mut hash = crc32c::crc32c(schema::KEY);
    visit(file, hash_revision, |entry, (main, sub), is_tombstone| {
        let is_replaced = main <= compacted && is_any_live && !kept.contains(&(main, sub));
        let is_left_out = is_replaced || is_tombstone && main == compacted;
        if !is_left_out {
            hash = crc32c::crc32c_append(hash, entry.key);
            hash = crc32c::crc32c_append(hash, entry.value);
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

/// Maps each key that is live at `revision` to the revision of its last put.
pub(super) fn newest_puts(
    file: &SnapshotFile,
    revision: i64,
) -> Result<ByHash<Fingerprint, (i64, u32)>, FileError> {
    let fingerprints = Fingerprints::default();
    let mut newest = ByHash::default();
    visit(file, revision, |entry, at, is_tombstone| {
        let key = fingerprints.of_change(entry.key, entry.value)?;
        if is_tombstone {
            newest.remove(&key);
        } else {
            newest.insert(key, at);
        }
        Ok(())
    })?;
    Ok(newest)
}

/// Visits each change up to `revision`, with its main and sub revision and its tombstone flag.
fn visit(
    file: &SnapshotFile,
    revision: i64,
    mut visit: impl FnMut(Entry<'_>, (i64, u32), bool) -> Result<(), &'static str>,
) -> Result<(), FileError> {
    let mut cursor = file.reader.bucket(schema::KEY);
    while let Some(entry) = cursor.next_entry()? {
        let visited = ChangeKey::parse(entry.key).and_then(|(main, sub, is_tombstone)| {
            match main <= revision {
                true => visit(entry, (main, sub), is_tombstone).map(|()| true),
                false => Ok(false),
            }
        });
        match visited {
            Ok(true) => {}
            Ok(false) => break,
            Err(problem) => return Err(row_error(schema::KEY, entry.key, problem)),
        }
    }
    Ok(())
}
