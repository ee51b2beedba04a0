//! The entry point for readers of the key space. A *view* is a consistent read that is backed by a
//! RocksDB snapshot.

use std::borrow::Cow;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;

use super::indexes::size::Size;
use super::indexes::usage::UsageReader;
use super::reading::select::{self, OnProgress};
use super::reading::values::Values;
use super::revision::FIRST_MAIN;
use super::rows::record::{self, current_row};
use super::shared::Shared;
use super::whole_store::hash;
use super::whole_store::scan::Changes;
use super::writing::key_state::KeyState;
use super::{HashKv, KeyRange, RangeResult, ReadError, View, Writer};
use crate::proto::etcdserverpb::{PutRequest, RangeRequest};
use crate::proto::space::{
    ChildrenRequest, ChildrenResponse, QuotaStatus, Usage, UsageResponse, WriteRate,
};
use crate::state::storage::{
    Batch, Bounds, Column, Engine, EngineStats, RewriteError, RewriteScope, StorageError, keys,
};

/// About the disk space that a key's revisions, lease and framing take.
const ROW_OVERHEAD_BYTES: u64 = 48;

/// More than the disk space that a deletion's rows and index entries take for a key of usual
/// length, besides the copy of its record.
const DELETION_OVERHEAD_BYTES: u64 = 160;

/// The result of [`Store::deletion_size`].
#[derive(Debug, Clone, Copy, Default)]
pub struct DeletionSize {
    pub keys: u64,
    /// The total length of the keys and their values.
    pub bytes: u64,
    /// An estimate of the disk space that the deletion needs.
    pub written_bytes: u64,
}

/// A handle for reading, cheap to clone and usable from any thread. Reads see only whole commits.
/// Reads of keys never wait for a commit.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

impl Store {
    /// Opens the key space in an engine. If the engine is empty, creates a key space at revision 1
    /// (REV-1).
    pub fn open(engine: Arc<Engine>) -> Result<(Store, Writer), StorageError> {
        create_if_empty(&engine)?;
        let write = |batch| engine.write(batch);
        let writer = Writer::open(engine.generation(), Arc::clone(&engine), Some(&write))?;
        let shared = writer.shared();
        Ok((Store { shared }, writer))
    }

    /// Opens the key space without writing to the engine.
    pub fn open_read_only(engine: Arc<Engine>) -> Result<Store, StorageError> {
        let shared = Writer::open(engine.generation(), engine, None)?.shared();
        Ok(Store { shared })
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// The revision of the last commit, or 1 in a new store. It is never lower than a revision that
    /// a view has already reported.
    pub fn revision(&self) -> i64 {
        let published = self.shared.load().revision;
        published.max(self.shared.viewed_revision())
    }

    /// -1 when nothing was ever compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.shared.load().compacted_revision
    }

    /// The revision of the last compaction whose rows have all been removed, or -1 if there is
    /// none.
    pub fn compaction_finished_revision(&self) -> i64 {
        self.shared.finished_revision()
    }

    /// The number of live keys.
    pub fn keys_total(&self) -> i64 {
        self.shared.load().counts.total().keys
    }

    /// The number of live keys in a range, less up to 200 at its edges. Reads no row.
    pub(crate) fn approximate_count(&self, range: &KeyRange<'_>) -> usize {
        let whole = self.shared.load().counts.whole_blocks(range);
        whole.map_or(0, |whole| whole.size.keys as usize)
    }

    /// Whether queries for sizes would have to wait for the commit of a very large deletion.
    pub fn is_committing_sweep(&self) -> bool {
        self.shared.sweep_commit.is_locked_exclusive()
    }

    /// The total length of the live keys and their values.
    pub fn key_value_bytes(&self) -> u64 {
        self.shared.load().counts.total().bytes as u64
    }

    /// The exact size of a prefix.
    pub fn usage(&self, prefix: &[u8]) -> Result<Usage, StorageError> {
        Ok(self.measure(prefix)?.usage.unwrap_or_default())
    }

    /// Like [`Store::usage`], but also returns the store's revision and compacted revision at the
    /// time of the measurement.
    pub fn measure(&self, prefix: &[u8]) -> Result<UsageResponse, StorageError> {
        UsageReader::run(&self.shared, |reader| reader.usage(prefix))
    }

    /// Like [`Store::measure`], but returns `None` instead of waiting or working for long.
    pub fn measure_if_quick(&self, prefix: &[u8]) -> Result<Option<UsageResponse>, StorageError> {
        UsageReader::run_if_quick(&self.shared, |reader| reader.usage(prefix))
    }

    /// One page of a prefix's children with their exact sizes. The `growth` fields are left unset.
    pub fn children(&self, request: &ChildrenRequest) -> Result<ChildrenResponse, StorageError> {
        UsageReader::run(&self.shared, |reader| reader.children(request))
    }

    /// The quotas and their usage, sorted by prefix.
    pub fn quotas(&self) -> Vec<QuotaStatus> {
        self.shared.load().quotas.list()
    }

    /// The write rates, sorted by prefix.
    pub(crate) fn write_rates(&self) -> Vec<WriteRate> {
        self.shared.load().quotas.write_rates()
    }

    pub(crate) fn has_write_rates(&self) -> bool {
        self.shared.load().quotas.has_write_rates()
    }

    /// The write rates of the prefixes that cover `key`.
    pub(crate) fn write_rates_of(&self, key: &[u8]) -> Vec<WriteRate> {
        self.shared.load().quotas.write_rates_of(key)
    }

    pub fn has_quotas(&self) -> bool {
        !self.shared.load().quotas.is_empty()
    }

    /// Whether the puts would exceed a quota if all their keys were new. Reads no keys.
    pub fn may_exceed_quota(&self, puts: &[&PutRequest]) -> bool {
        let quotas = &self.shared.load().quotas;
        if quotas.is_empty() {
            return false;
        }
        let Ok(exceeded) = quotas.check_puts::<Infallible>(puts, |_| Ok(Size::ZERO));
        exceeded.is_some()
    }

    /// The size of the state on disk and in memtables.
    pub fn total_bytes(&self) -> u64 {
        self.shared.engine.total_bytes()
    }

    /// An estimate of [`Store::total_bytes`] without garbage. Compacted rows count as
    /// garbage even before their files are dropped.
    pub fn live_bytes(&self) -> u64 {
        let engine = &self.shared.engine;
        engine.live_bytes(self.compacted_revision().max(0))
    }

    /// Rewrites the store's files without their dead rows, on the caller's thread.
    pub fn rewrite_files(&self, scope: RewriteScope) -> Result<(), RewriteError> {
        let keys = self.keys_total() as u64;
        let current_bytes = self.key_value_bytes() + keys * ROW_OVERHEAD_BYTES;
        self.shared.engine.rewrite(scope, current_bytes)
    }

    /// Measures what deleting these pairs of key and range end would remove, and would write.
    pub fn deletion_size(&self, ranges: &[(Bytes, Bytes)]) -> Result<DeletionSize, StorageError> {
        let (generation, mut size) = (self.shared.engine.generation(), DeletionSize::default());
        for (key, range_end) in ranges {
            let range = KeyRange::new(key, range_end);
            if range.is_empty() {
                continue;
            }
            let ranges = [(key.to_vec(), range_end.to_vec())];
            let usage = UsageReader::run(&self.shared, |reader| reader.measure(&ranges))?[0];
            let (keys, bytes) = (usage.keys as u64, usage.bytes as u64);
            // The history gets a copy of the range's rows of `Current`. They are compressed, and
            // lack the large values.
            let end = range.upper_bound().unwrap_or(Cow::Borrowed(&[u8::MAX; 64]));
            let copied_bytes = bytes.min(generation.range_bytes(Column::Current, key, &end));
            size.keys += keys;
            size.bytes += bytes;
            size.written_bytes += copied_bytes + keys * DELETION_OVERHEAD_BYTES;
        }
        Ok(size)
    }

    /// An upper bound on [`DeletionSize::written_bytes`] for any range, in a store of `total_bytes`.
    pub(crate) fn max_deletion_bytes(&self, total_bytes: u64) -> u64 {
        total_bytes + self.keys_total() as u64 * DELETION_OVERHEAD_BYTES
    }

    /// The most that the deletion of so many keys of usual length would write, whichever they are.
    pub(crate) fn deletion_bytes_of_any(&self, keys: u64) -> u64 {
        let engine = &self.shared.engine;
        let all_rows_bytes = engine
            .generation()
            .range_bytes(Column::Current, &[], &[u8::MAX; 64]);
        // A large value is not copied.
        let largest_rows_bytes = keys.saturating_mul(engine.large_value_bytes() as u64);
        let copied_bytes = largest_rows_bytes
            .min(all_rows_bytes)
            .min(self.key_value_bytes());
        copied_bytes + keys * DELETION_OVERHEAD_BYTES
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.shared.engine
    }

    /// RocksDB's statistics.
    pub fn engine_figures(&self) -> EngineStats {
        self.shared.engine.stats()
    }

    /// Answers a range request. The caller must validate its sort order and target
    /// (RNG-13).
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResult, ReadError> {
        self.range_while(request, &mut |_| ControlFlow::Continue(()))
    }

    /// Like [`Store::range`], but `on_progress` can stop the read of a list.
    pub fn range_while(
        &self,
        request: &RangeRequest,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<RangeResult, ReadError> {
        if request.revision <= 0
            && request.range_end.is_empty()
            && let Some(result) = self.get(request)?
        {
            return Ok(result);
        }
        self.view()?.range_while(request, on_progress)
    }

    /// The fast path for the latest version of one key: no snapshot and no iterator. Returns `None`
    /// if a concurrent commit may have changed the key, or if a view has already reported a
    /// revision that is not published yet.
    fn get(&self, request: &RangeRequest) -> Result<Option<RangeResult>, ReadError> {
        let committed = self.shared.load();
        let (key, revision) = (&request.key[..], committed.revision);
        if self.shared.viewed_revision() > revision {
            return Ok(None);
        }
        let columns = committed.generation.columns();
        let stored = if let Some((_, stored)) = committed.key_cache.get(key, revision) {
            Some(stored)
        } else if let Some(row) = columns.get(Column::Current, key)? {
            let (at, stored) = current_row::parse_put(key, &row)?;
            if at.main > revision {
                return Ok(None);
            }
            committed.key_cache.offer(key, revision, at, stored);
            Some(Bytes::copy_from_slice(stored))
        } else if current_row::read_revision(columns)? == revision {
            None
        } else {
            // The key may have been deleted after `revision`.
            return Ok(None);
        };
        let values = Values::of(columns);
        let read = || {
            let mut result = select::select_one(stored, request, revision)?;
            for kv in &mut result.kvs {
                *kv = values.resolve(std::mem::take(kv))?;
            }
            Ok(result)
        };
        match read() {
            // The large value may have been replaced and compacted during this read. The caller
            // retries with a view, which reports any real corruption.
            Err(ReadError::Storage(StorageError::Corrupt { .. })) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Reads what the writer reads when it replaces `key`, only to fill the caches. It may fail if
    /// the key changes meanwhile.
    pub(crate) fn prefetch(&self, key: &[u8]) -> Result<(), StorageError> {
        let committed = self.shared.load();
        let stored = match committed.key_cache.get(key, committed.revision) {
            Some((_, stored)) => Some(stored),
            None => KeyState::load(&committed.generation, key)?
                .stored()
                .cloned(),
        };
        let values = Values::of(committed.generation.columns());
        stored.map_or(Ok(()), |stored| values.whole(&stored).map(drop))
    }

    /// The size of a key's record, if the key was recently changed or read. Reads no row.
    pub(crate) fn recent_record_bytes(&self, key: &[u8]) -> Option<usize> {
        let committed = self.shared.load();
        let (_, stored) = committed.key_cache.get(key, committed.revision)?;
        Some(record::whole_len(&stored))
    }

    /// Pins the current state for several reads.
    pub fn view(&self) -> Result<View, ReadError> {
        View::new(&self.shared)
    }

    /// Like [`Store::view`], but later compactions cannot take the view's history away. It even has
    /// the history of a committed compaction that has not begun to remove rows.
    pub(crate) fn view_with_history(&self) -> Result<View, ReadError> {
        View::with_history(&self.shared)
    }

    /// The number of watchers that want previous values, as counted by the watch hub. The store
    /// does not use it.
    pub fn previous_wanted(&self) -> Arc<AtomicUsize> {
        self.shared.previous_wanted()
    }

    /// Pins the changes that etcd's database would hold at this moment.
    pub fn changes(&self) -> Result<Changes, StorageError> {
        Changes::new(&self.shared)
    }

    /// The hash etcd would give for the same history (MNT-19 to MNT-21). Revision 0 means the
    /// current revision. Reads the whole store on the caller's thread.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        self.changes()?.hash_kv(revision)
    }

    /// A hash over the current state. It is comparable between members, but not with etcd's
    /// (MNT-18).
    pub fn hash(&self) -> Result<u32, ReadError> {
        hash::hash(&self.shared)
    }
}

/// Initialises an empty engine. A new store is at revision 1 (REV-1).
fn create_if_empty(engine: &Engine) -> Result<(), StorageError> {
    let generation = engine.generation();
    let revision = generation.columns().get(Column::Current, keys::REVISION)?;
    if revision.is_some() {
        return Ok(());
    }
    for column in [
        Column::Current,
        Column::Log,
        Column::Deleted,
        Column::Values,
    ] {
        let mut rows = generation.rows(column, Bounds::default());
        rows.seek(b"");
        if let Some((key, _)) = rows.row()? {
            return Err(StorageError::corrupt(
                column,
                key,
                "there is a row, but no store revision",
            ));
        }
    }
    let mut batch = Batch::new();
    batch.put(Column::Current, keys::REVISION, &FIRST_MAIN.to_be_bytes());
    engine.write(batch)
}
