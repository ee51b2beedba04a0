//! The replicated half of leases: which leases exist, and which keys are attached to them.
//!
//! Owns the `lease/` and `attach/` rows of the meta column and their copy in memory. It is
//! deterministic: the same commands produce the same rows on every member. A row and its copy
//! change together, in the batch of the command being applied. The lessor decides when a lease
//! expires, and the machine deletes the keys of a revoked lease.
//!
//! | row | value (each number is 8 bytes, big-endian) |
//! |---|---|
//! | `lease/` id | granted TTL in seconds; with a checkpoint, remaining seconds, term, sequence |
//! | `attach/` id key | empty |
//!
//! Attachments have their own rows, so startup can load them without reading the keys. etcd scans
//! every key to rebuild its attachments (LEA-10).

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound::{Included, Unbounded};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::attachments::Attachments;
use crate::state::storage::{Bounds, Column, Engine, Lookup, MetaRows, StorageError, keys};

/// The longest TTL that can be granted, about 285 years (LEA-2).
pub(crate) const MAX_TTL_SECONDS: i64 = 9_000_000_000;

const LEASE_PREFIX: &[u8] = b"lease/";
const ATTACH_PREFIX: &[u8] = b"attach/";
const ID_LEN: usize = 8;

/// With at least this many keys, a lease's attachments are removed by one range deletion.
const MANY_KEYS: usize = if cfg!(test) { 3 } else { 1000 };

/// So are fewer keys with this total size. Deleting each would copy it into the commit's batch.
const MANY_KEY_BYTES: usize = 1 << 20;

/// Why a lease was not granted. Every member reaches the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum GrantError {
    #[error("lease already exists")]
    Exists,
    #[error("too large lease TTL")]
    TtlTooLarge,
}

/// A lease's remaining time, as measured by the leader of `term`. The checkpoint with the highest
/// term and sequence number wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// 0 means the full TTL.
    pub remaining_seconds: i64,
    pub term: u64,
    pub sequence: u64,
}

/// A change of the set of leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    Granted(GrantedLease),
    Revoked {
        id: i64,
    },
    /// The lease's remaining time was recorded. 0 means the full TTL.
    Checkpointed {
        id: i64,
        remaining_seconds: i64,
        sequence: u64,
    },
}

/// A newly granted lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantedLease {
    pub id: i64,
    pub ttl_seconds: i64,
    /// Term of the entry that granted the lease.
    pub term: u64,
}

/// A lease's stored times, from which the lessor computes its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseTime {
    pub id: i64,
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The remaining time in the last checkpoint. 0 means the full TTL.
    pub remaining_seconds: i64,
}

/// All leases and their keys. Owned by the machine.
///
/// Invariants: a key is attached to at most one lease (LEA-8), and that lease exists.
#[derive(Debug, Default)]
pub(crate) struct LeaseTable {
    leases: HashMap<i64, StoredLease>,
    key_count: usize,
    /// Has the same ids as `leases`.
    attachments: Arc<Attachments>,
}

#[derive(Debug, Default)]
struct StoredLease {
    ttl_seconds: i64,
    checkpoint: Option<Checkpoint>,
}

impl LeaseTable {
    /// Loads the table from the committed state.
    ///
    /// # Errors
    /// Reports a malformed row as corruption.
    pub(crate) fn open(state: &impl Lookup) -> Result<LeaseTable, StorageError> {
        let mut table = LeaseTable::open_without_keys(state)?;
        for &id in table.leases.keys() {
            table.attachments.add_lease(id);
        }
        for (row, _) in state.scan_prefix(Column::Meta, ATTACH_PREFIX)? {
            let (id, key) = split_row(&row, ATTACH_PREFIX)?;
            let key = Bytes::copy_from_slice(key);
            let inserted = table.attachments.change(id, |keys| keys.insert(key));
            inserted.ok_or_else(|| corrupt(&row, "the lease does not exist"))?;
            table.key_count += 1;
        }
        table.attachments.mark_committed();
        Ok(table)
    }

    /// Like [`LeaseTable::open`], but does not read the attached keys. Use the result only to list
    /// the [leases](LeaseTable::leases).
    pub(crate) fn open_without_keys(state: &impl Lookup) -> Result<LeaseTable, StorageError> {
        let mut table = LeaseTable::default();
        for (row, value) in state.scan_prefix(Column::Meta, LEASE_PREFIX)? {
            let (id, rest) = split_row(&row, LEASE_PREFIX)?;
            if !rest.is_empty() {
                return Err(corrupt(&row, "unexpected bytes after the lease id"));
            }
            let lease = StoredLease::decode(&value);
            let lease = lease.ok_or_else(|| corrupt(&row, "invalid lease TTL or checkpoint"))?;
            table.leases.insert(id, lease);
        }
        Ok(table)
    }

    /// Adds a lease. The TTL must already be raised to the minimum (LEA-3). That cannot be done
    /// here, because the minimum depends on settings that may differ between members.
    pub(crate) fn grant(
        &mut self,
        rows: &mut impl MetaRows,
        id: i64,
        ttl_seconds: i64,
    ) -> Result<(), GrantError> {
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(GrantError::TtlTooLarge);
        }
        if self.contains(id) {
            return Err(GrantError::Exists);
        }
        let lease = StoredLease {
            ttl_seconds,
            ..StoredLease::default()
        };
        rows.put_meta(&lease_row(id), &lease.encode());
        self.leases.insert(id, lease);
        self.attachments.add_lease(id);
        Ok(())
    }

    /// Stores a checkpoint. Returns false if the lease does not exist or has a newer checkpoint.
    pub(crate) fn checkpoint(
        &mut self,
        rows: &mut impl MetaRows,
        id: i64,
        made: Checkpoint,
    ) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else {
            return false;
        };
        let age = |checkpoint: Checkpoint| (checkpoint.term, checkpoint.sequence);
        if lease.checkpoint.is_some_and(|last| age(last) > age(made)) {
            return false;
        }
        lease.checkpoint = Some(made);
        rows.put_meta(&lease_row(id), &lease.encode());
        true
    }

    /// Lets any later checkpoint replace the stored ones, because a new cluster's terms begin at 1.
    pub(crate) fn reset_terms(self, rows: &mut impl MetaRows) {
        for (id, mut lease) in self.leases {
            if let Some(checkpoint) = &mut lease.checkpoint {
                checkpoint.term = 0;
                checkpoint.sequence = 0;
                rows.put_meta(&lease_row(id), &lease.encode());
            }
        }
    }

    /// Removes a lease and returns its keys, which the caller must delete. Returns `None` if the
    /// lease does not exist.
    pub(crate) fn revoke(&mut self, rows: &mut impl MetaRows, id: i64) -> Option<BTreeSet<Bytes>> {
        let attached_keys = self.attachments.remove_lease(id)?;
        self.leases.remove(&id);
        self.key_count -= attached_keys.len();
        rows.delete_meta(&lease_row(id));
        let key_bytes: usize = attached_keys.iter().map(Bytes::len).sum();
        if attached_keys.len() < MANY_KEYS && key_bytes < MANY_KEY_BYTES {
            for key in &attached_keys {
                rows.delete_meta(&attach_row(id, key));
            }
        } else {
            let attached = attach_row(id, b"");
            let end = keys::prefix_end(&attached).expect("it begins with letters");
            rows.delete_meta_range(&attached, &end);
        }
        Some(attached_keys)
    }

    /// Whether the lease exists. False for 0, which means "no lease".
    pub(crate) fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Moves a key from `old_lease` to `new_lease` after a put. 0 means no lease.
    ///
    /// # Panics
    /// When `new_lease` does not exist: the command should have been refused.
    pub(crate) fn attach(
        &mut self,
        rows: &mut impl MetaRows,
        key: Bytes,
        new_lease: i64,
        old_lease: i64,
    ) {
        if new_lease == old_lease {
            return;
        }
        self.detach(rows, &key, old_lease);
        if new_lease != 0 {
            rows.put_meta(&attach_row(new_lease, &key), b"");
            // Copy the key: it may be a slice that would keep a whole log entry in memory.
            let key = Bytes::copy_from_slice(&key);
            let is_new = self.attachments.change(new_lease, |keys| keys.insert(key));
            if is_new.expect("a put is refused when its lease does not exist") {
                self.key_count += 1;
            }
        }
    }

    /// Detaches a key from its lease, if it is attached. During a revocation this does nothing,
    /// because the lease is removed before its keys are deleted.
    pub(crate) fn detach(&mut self, rows: &mut impl MetaRows, key: &[u8], old_lease: i64) {
        if old_lease != 0
            && self.attachments.change(old_lease, |keys| keys.remove(key)) == Some(true)
        {
            self.key_count -= 1;
            rows.delete_meta(&attach_row(old_lease, key));
        }
    }

    /// The number of keys of all leases.
    pub(crate) fn key_count(&self) -> usize {
        self.key_count
    }

    pub(crate) fn attachments(&self) -> &Arc<Attachments> {
        &self.attachments
    }

    /// All leases, in arbitrary order.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseTime> + '_ {
        self.leases.iter().map(|(&id, lease)| LeaseTime {
            id,
            ttl_seconds: lease.ttl_seconds,
            remaining_seconds: lease.checkpoint.map_or(0, |last| last.remaining_seconds),
        })
    }
}

impl StoredLease {
    fn encode(&self) -> Vec<u8> {
        let mut value = self.ttl_seconds.to_be_bytes().to_vec();
        if let Some(checkpoint) = self.checkpoint {
            value.extend(checkpoint.remaining_seconds.to_be_bytes());
            value.extend(checkpoint.term.to_be_bytes());
            value.extend(checkpoint.sequence.to_be_bytes());
        }
        value
    }

    fn decode(value: &[u8]) -> Option<StoredLease> {
        let (ttl, rest) = value.split_first_chunk()?;
        let checkpoint = match rest.as_chunks() {
            ([], []) => None,
            (&[remaining, term, sequence], []) => Some(Checkpoint {
                remaining_seconds: i64::from_be_bytes(remaining),
                term: u64::from_be_bytes(term),
                sequence: u64::from_be_bytes(sequence),
            }),
            _ => return None,
        };
        Some(StoredLease {
            ttl_seconds: i64::from_be_bytes(*ttl),
            checkpoint,
        })
    }
}

/// Whether the committed state has the lease. Any thread may call this.
pub(crate) fn is_stored(engine: &Engine, id: i64) -> Result<bool, StorageError> {
    Ok(engine.get(Column::Meta, &lease_row(id))?.is_some())
}

/// A lease's keys in the committed state, sorted. Any thread may call this. The result is empty if
/// the lease does not exist.
pub(crate) fn committed_keys(
    engine: &Engine,
    attachments: &Attachments,
    id: i64,
) -> Result<Vec<Bytes>, StorageError> {
    match attachments.list(id) {
        Some(keys) => Ok(keys),
        None => attached_keys(engine, id),
    }
}

/// Like [`committed_keys`], but always reads the rows.
pub(crate) fn attached_keys(engine: &Engine, id: i64) -> Result<Vec<Bytes>, StorageError> {
    let mut bytes = Vec::new();
    let mut places = Vec::new();
    scan_attached(engine, Some(id), |_, key| {
        places.push(bytes.len()..bytes.len() + key.len());
        bytes.extend_from_slice(key);
        ControlFlow::Continue(())
    })?;

    let bytes = Bytes::from(bytes);
    Ok(places.into_iter().map(|key| bytes.slice(key)).collect())
}

/// The first of the [`committed_keys`] at or after `from`.
pub(crate) fn next_committed_key(
    engine: &Engine,
    attachments: &Attachments,
    id: i64,
    from: &[u8],
) -> Result<Option<Vec<u8>>, StorageError> {
    if let Some(keys) = attachments.read().committed(id) {
        let next = keys.range::<[u8], _>((Included(from), Unbounded)).next();
        return Ok(next.map(|key| key.to_vec()));
    }

    let prefix = attach_row(id, b"");
    let end = keys::prefix_end(&prefix).expect("it begins with letters");
    let generation = engine.generation();
    let mut rows = generation.rows(Column::Meta, Bounds::until(end));
    rows.seek(&attach_row(id, from));
    Ok(rows.row()?.map(|(row, _)| row[prefix.len()..].to_vec()))
}

/// Visits the committed keys attached to `lease`, or to any lease if it is `None`. `visit` gets the
/// lease id and the key, and can return `Break` to stop.
pub(crate) fn scan_attached(
    engine: &Engine,
    lease: Option<i64>,
    mut visit: impl FnMut(i64, &[u8]) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    let prefix = lease.map_or(ATTACH_PREFIX.to_vec(), |id| attach_row(id, b""));
    let end = keys::prefix_end(&prefix).expect("it begins with letters");
    let generation = engine.generation();
    let mut rows = generation.rows(Column::Meta, Bounds::until(end));
    rows.seek(&prefix);
    while let Some((row, _)) = rows.row()? {
        let (id, key) = split_row(row, ATTACH_PREFIX)?;
        if visit(id, key).is_break() {
            break;
        }
        rows.step();
    }
    Ok(())
}

fn lease_row(id: i64) -> Vec<u8> {
    [LEASE_PREFIX, &id.to_be_bytes()].concat()
}

fn attach_row(id: i64, key: &[u8]) -> Vec<u8> {
    [ATTACH_PREFIX, &id.to_be_bytes(), key].concat()
}

/// Splits a row into the lease's id and what follows it.
fn split_row<'a>(row: &'a [u8], prefix: &[u8]) -> Result<(i64, &'a [u8]), StorageError> {
    let rest = row.strip_prefix(prefix).unwrap_or_default();
    let Some((id, rest)) = rest.split_first_chunk::<ID_LEN>() else {
        return Err(corrupt(row, "too short for a lease id"));
    };
    Ok((i64::from_be_bytes(*id), rest))
}

fn corrupt(row: &[u8], problem: &str) -> StorageError {
    StorageError::corrupt(Column::Meta, row, problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::MemoryRows;

    #[test]
    fn grant_refuses_a_taken_id_and_an_endless_ttl() {
        let (mut table, mut rows) = (LeaseTable::default(), MemoryRows::default());
        assert_eq!(table.grant(&mut rows, 7, 60), Ok(()));
        assert_eq!(table.grant(&mut rows, 7, 60), Err(GrantError::Exists));
        assert_eq!(table.grant(&mut rows, -7, MAX_TTL_SECONDS), Ok(()));
        let too_long = table.grant(&mut rows, 8, MAX_TTL_SECONDS + 1);
        assert_eq!(too_long, Err(GrantError::TtlTooLarge));
        assert_eq!(rows.0.len(), 2);
        assert!(table.contains(-7) && !table.contains(8) && !table.contains(0));
    }

    #[test]
    fn an_older_checkpoint_is_ignored() {
        let (mut table, mut rows) = (LeaseTable::default(), MemoryRows::default());
        table.grant(&mut rows, 1, 600).unwrap();
        let mut checkpoint = |remaining_seconds, term, sequence| {
            let made = Checkpoint {
                remaining_seconds,
                term,
                sequence,
            };
            let counts = table.checkpoint(&mut rows, 1, made);
            let remaining = table.leases().next().unwrap().remaining_seconds;
            (counts, remaining)
        };
        assert_eq!(checkpoint(300, 2, 7), (true, 300));
        // A renewal clears the checkpoint. An older checkpoint that arrives later is ignored.
        assert_eq!(checkpoint(0, 2, 9), (true, 0));
        assert_eq!(checkpoint(250, 2, 8), (false, 0));
        // A later term wins regardless of the sequence number.
        assert_eq!(checkpoint(200, 3, 1), (true, 200));
        assert_eq!(checkpoint(0, 2, 10), (false, 200));
    }

    #[test]
    fn a_key_is_attached_to_its_last_lease_only() {
        let (mut table, mut rows) = (LeaseTable::default(), MemoryRows::default());
        table.grant(&mut rows, 1, 60).unwrap();
        table.grant(&mut rows, 2, 60).unwrap();
        table.attach(&mut rows, Bytes::from("a"), 1, 0);
        table.attach(&mut rows, Bytes::from("a"), 2, 1);
        table.attach(&mut rows, Bytes::from("b"), 1, 0);
        table.attach(&mut rows, Bytes::from("b"), 0, 1);
        assert_eq!(table.revoke(&mut rows, 1), Some(BTreeSet::new()));
        let keys = table.revoke(&mut rows, 2).unwrap();
        assert_eq!(keys.into_iter().collect::<Vec<_>>(), [Bytes::from("a")]);
        // The machine deletes the key after the lease was removed.
        table.detach(&mut rows, b"a", 2);
        assert_eq!(table.revoke(&mut rows, 2), None);
        assert!(rows.0.is_empty(), "rows left: {:?}", rows.0);
    }

    /// Counts the range deletions, and keeps no rows.
    struct RangeDeletions(usize);

    impl MetaRows for RangeDeletions {
        fn put_meta(&mut self, _: &[u8], _: &[u8]) {}

        fn delete_meta(&mut self, _: &[u8]) {}

        fn delete_meta_range(&mut self, _: &[u8], _: &[u8]) {
            self.0 += 1;
        }
    }

    /// A range deletion for each ordinary lease would slow down all reads of the column.
    #[test]
    fn only_many_or_long_keys_are_detached_by_a_range_deletion() {
        for (keys, key_bytes, expected) in [(1, 1, 0), (MANY_KEYS, 1, 1), (1, MANY_KEY_BYTES, 1)] {
            let (mut table, mut rows) = (LeaseTable::default(), RangeDeletions(0));
            table.grant(&mut rows, 1, 60).unwrap();
            for number in 0..keys {
                table.attach(&mut rows, vec![number as u8; key_bytes].into(), 1, 0);
            }

            table.revoke(&mut rows, 1).unwrap();
            assert_eq!(rows.0, expected, "{keys} keys of {key_bytes} bytes");
        }
    }

    #[test]
    fn reopens_with_leases_and_attachments() {
        let (mut table, mut rows) = (LeaseTable::default(), MemoryRows::default());
        table.grant(&mut rows, 1, 60).unwrap();
        table.grant(&mut rows, -5, 90).unwrap();
        let made = Checkpoint {
            remaining_seconds: 40,
            term: 2,
            sequence: 1,
        };
        assert!(table.checkpoint(&mut rows, -5, made));
        for name in ["b", "a", "\u{0}/\u{ff}"] {
            table.attach(&mut rows, Bytes::from(name), -5, 0);
        }
        let engine = rows.to_engine();

        let mut reopened = LeaseTable::open(&*engine).unwrap();
        let mut leases: Vec<_> = reopened.leases().collect();
        leases.sort_unstable();
        let times = leases
            .iter()
            .map(|l| (l.id, l.ttl_seconds, l.remaining_seconds));
        assert_eq!(times.collect::<Vec<_>>(), [(-5, 90, 40), (1, 60, 0)]);
        let listed = LeaseTable::open_without_keys(&*engine).unwrap();
        assert_eq!(listed.leases().count(), 2);
        assert_eq!(listed.key_count(), 0);
        let expected = [
            Bytes::from("\u{0}/\u{ff}"),
            Bytes::from("a"),
            Bytes::from("b"),
        ];
        assert_eq!(attached_keys(&engine, -5).unwrap(), expected);
        // Without attachments in memory, the rows are read.
        for attachments in [&**reopened.attachments(), &Attachments::default()] {
            assert_eq!(committed_keys(&engine, attachments, -5).unwrap(), expected);
            let next = |id, from| next_committed_key(&engine, attachments, id, from).unwrap();
            assert_eq!(next(-5, b"a"), Some(b"a".to_vec()));
            assert_eq!((next(-5, b"c"), next(1, b"a")), (None, None));
        }
        assert_eq!(attached_keys(&engine, 1).unwrap(), Vec::<Bytes>::new());
        reopened.revoke(&mut rows, 1).unwrap();
        let keys = reopened.revoke(&mut rows, -5).unwrap();
        assert_eq!(keys.into_iter().collect::<Vec<_>>(), expected);
        assert!(rows.0.is_empty());
    }

    #[test]
    fn malformed_rows_are_refused() {
        for (row, value) in [
            (b"lease/short".to_vec(), 1_i64.to_be_bytes().to_vec()),
            (lease_row(1), b"60".to_vec()),
            (attach_row(1, b"orphan"), Vec::new()),
        ] {
            let engine = MemoryRows([(row.clone(), value)].into()).to_engine();
            assert!(LeaseTable::open(&*engine).is_err(), "{row:?}");
        }
    }
}
