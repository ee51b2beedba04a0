//! Hashes over the store.
//!
//! HashKV is a checksum over the [changes](super::scan) that etcd's database would hold, in
//! revision order (MNT-20, MNT-21). Like etcd, it leaves out deletions at the compacted revision. A
//! put at or before the compacted revision is also left out if it was later replaced.
//!
//! The remaining puts at or before the compacted revision must be sorted by revision. The CRC of a
//! concatenation can be computed from the CRCs of its parts, so the sorter holds only each put's
//! CRC and length instead of its record.

use super::scan::Changes;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::reading::values::Values;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::etcd_row::{Change, ChangeKey};
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::mvcc::shared::Shared;
use crate::state::storage::{Bounds, Column, RowHead, Sorter, StorageError, keys};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// -1 when nothing was ever compacted.
    pub compact_revision: i64,
    /// The revision that was hashed.
    pub hash_revision: i64,
    /// The store's revision, for the header.
    pub revision: i64,
}

/// The checksum starts with the name of etcd's bucket.
const SEED: &[u8] = b"key";

impl Changes {
    /// Like [`Store::hash_kv`](crate::state::mvcc::Store::hash_kv), for these changes.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        self.hash_kv_paced(revision, &|| Ok(()))
    }

    /// Like [`Changes::hash_kv`], and calls `pace` for each row. `pace` may sleep, or return an error
    /// to end the work.
    pub(crate) fn hash_kv_paced<E: From<ReadError> + From<StorageError>>(
        &self,
        revision: i64,
        pace: &impl Fn() -> Result<(), E>,
    ) -> Result<HashKv, E> {
        let compacted_revision = self.compacted_revision();
        if revision > 0 && revision < compacted_revision {
            return Err(ReadError::Compacted.into());
        }
        if revision > self.revision() {
            return Err(ReadError::FutureRevision.into());
        }
        let hash_revision = match revision {
            0 => self.revision(),
            _ => revision,
        };
        let mut hash = crc32c::crc32c(SEED);
        // As in etcd, a negative revision hashes no changes at all.
        if hash_revision > 0 {
            // MNT-21: if no key is live at `hash_revision`, etcd hashes the last put of every key that
            // was live at the compacted revision.
            if compacted_revision > 0 && !append_survivors(&mut hash, self, hash_revision, pace)? {
                append_survivors(&mut hash, self, compacted_revision, pace)?;
            }
            self.visit_log(hash_revision, &mut |change| {
                hash = append_change(hash, change);
                pace()
            })?;
        }
        Ok(HashKv {
            hash,
            compact_revision: compacted_revision,
            hash_revision,
            revision: self.revision(),
        })
    }
}

/// Extends `hash` with the puts that have survived compaction and are still current at `revision`
/// (see [`Changes::read_survivors`]). Returns whether any key is live at `revision`.
fn append_survivors<E: From<StorageError>>(
    hash: &mut u32,
    changes: &Changes,
    revision: i64,
    pace: &impl Fn() -> Result<(), E>,
) -> Result<bool, E> {
    let fill = |sorter: &mut Sorter| -> Result<bool, E> {
        changes.read_survivors(revision, pace, |at, stored| push(sorter, at, stored))
    };
    let mut sorter = changes.snapshot().sorter();
    let is_any_live = fill(&mut sorter)?;

    let mut values = changes.values();
    let append = |RowHead { main, sub, summary }, stub: &[u8]| {
        if stub.is_empty() {
            *hash = append_crc(*hash, summary as u32, (summary >> 32) as usize);
            return pace();
        }
        let change = Change {
            main,
            sub,
            is_tombstone: false,
            record: values.whole(stub)?,
        };
        *hash = append_change(*hash, change);
        pace()
    };
    let sorted = sorter.finish();
    sorted.visit(true, |sorter| fill(sorter).map(drop), append)?;
    Ok(is_any_live)
}

/// Adds a put to the sorter. A stub (a record whose large value is stored separately) is added as
/// is. A whole record is reduced to its length and CRC.
fn push(sorter: &mut Sorter, Revision { main, sub }: Revision, stored: &[u8]) {
    let head = |summary| RowHead { main, sub, summary };
    // Read large values only after the sort. They are stored in revision order, so the reads are
    // then sequential.
    if record::is_stub(stored) {
        return sorter.push(head(0), stored);
    }
    let key = ChangeKey::new(main, sub, false);
    let crc = crc32c::crc32c_append(crc32c::crc32c(key.as_ref()), stored);
    let len = (key.as_ref().len() + stored.len()) as u64;
    sorter.push(head(len << 32 | u64::from(crc)), &[]);
}

fn append_change(hash: u32, change: Change<'_>) -> u32 {
    let hash = crc32c::crc32c_append(hash, change.key().as_ref());
    crc32c::crc32c_append(hash, change.record)
}

/// Extends `hash` by `len` bytes, given only their CRC. CRCs are linear, so it is enough to feed
/// `len` zero bytes into `hash` and XOR the result with `crc`. `crc32c::crc32c_combine` gives the
/// same result, but builds matrices in every call, which is far slower for short records.
fn append_crc(hash: u32, crc: u32, len: usize) -> u32 {
    static ZEROS: [u8; 2048] = [0; 2048];
    // The `crc32c` crate inverts its input and its output, so undo both inversions.
    let mut shifted = !hash;
    for done in (0..len).step_by(ZEROS.len()) {
        shifted = crc32c::crc32c_append(shifted, &ZEROS[..ZEROS.len().min(len - done)]);
    }
    !shifted ^ crc
}

/// A hash over the store's revision and its current keys and records.
pub(crate) fn hash(shared: &Shared) -> Result<u32, ReadError> {
    let snapshot = shared.load().generation.snapshot();
    let mut rows = snapshot.rows(Column::Current, Bounds::default().bulk());
    let mut hash = 0;
    rows.seek(keys::REVISION);
    while let Some((key, value)) = rows.row()? {
        hash = crc32c::crc32c_append(hash, key);
        if key == keys::REVISION {
            hash = crc32c::crc32c_append(hash, value);
        } else {
            let (sub, stored) = current_row::parse(key, value)?;
            let record = Values::of(snapshot.columns().bulk()).whole(stored)?;
            hash = crc32c::crc32c_append(hash, &sub.to_be_bytes());
            hash = crc32c::crc32c_append(hash, &record);
        }
        rows.step();
    }
    Ok(hash)
}

#[cfg(test)]
mod tests {
    use crc32c::{crc32c, crc32c_append};

    #[test]
    fn appending_a_crc_equals_appending_its_bytes() {
        for len in [0, 1, 2048, 2049, 5000] {
            let (hash, bytes) = (crc32c(b"before"), vec![7; len]);
            let appended = super::append_crc(hash, crc32c(&bytes), len);
            assert_eq!(appended, crc32c_append(hash, &bytes));
        }
    }
}
