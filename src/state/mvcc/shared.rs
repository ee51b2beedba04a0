//! The state that the writer shares with readers.
//!
//! A *generation* is one open RocksDB instance; installing a raft snapshot opens a new one. A
//! *view* is a consistent read of the store. A *sweep* is the part of a very large deletion that is
//! written to RocksDB before the deletion commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::RwLock;

use super::indexes::counted_ranges::CountedRanges;
use super::indexes::counts::Counts;
use super::indexes::history_sizes::HistorySizes;
use super::indexes::key_cache::KeyCache;
use super::indexes::large_events::LargeEvents;
use super::indexes::past_counts::PastCounts;
use super::revision::NEVER_COMPACTED;
use super::writing::quotas::Quotas;
use crate::state::storage::{Engine, Generation};

/// Each store has one `Shared`. [`Committed`] is replaced atomically by each commit, and when a
/// raft snapshot is installed.
pub(super) struct Shared {
    /// Used only for size queries and writes. Reads use the generation in [`Committed`].
    pub(super) engine: Arc<Engine>,
    committed: ArcSwap<Committed>,
    pub(super) past_counts: PastCounts,
    pub(super) counted_ranges: CountedRanges,
    /// Write-locked while a sweep is committed. Size queries wait on this lock until the indexes
    /// are updated. Otherwise a query would have to read the whole deletion from the log.
    pub(super) sweep_commit: RwLock<()>,
    pub(super) large_events: LargeEvents,
    removed_revision: AtomicI64,
    finished_revision: AtomicI64,
    /// The highest revision that a view has seen in RocksDB before the writer published it.
    viewed_revision: AtomicI64,
    /// See [`Store::previous_wanted`](super::Store::previous_wanted).
    previous_wanted: Arc<AtomicUsize>,
}

/// The state as of the last commit. Its fields are consistent with each other, even while a
/// snapshot is being installed.
#[derive(Clone)]
pub(super) struct Committed {
    /// The data in RocksDB may be newer than `revision`, because a commit writes its batch before
    /// it publishes the new revision.
    pub(super) generation: Arc<Generation>,
    pub(super) revision: i64,
    /// A snapshot of `generation` with this sequence number is at `revision`. [`Shared::publish`]
    /// sets it.
    pub(super) sequence: u64,
    pub(super) compacted_revision: i64,
    pub(super) counts: Counts,
    pub(super) history: Arc<HistorySizes>,
    pub(super) quotas: Quotas,
    /// Each generation has its own cache.
    pub(super) key_cache: Arc<KeyCache>,
}

impl Shared {
    pub(super) fn new(engine: Arc<Engine>, committed: Committed) -> Shared {
        Shared {
            engine,
            removed_revision: AtomicI64::new(committed.compacted_revision),
            large_events: LargeEvents::default(),
            committed: ArcSwap::from_pointee(committed),
            past_counts: PastCounts::default(),
            counted_ranges: CountedRanges::default(),
            sweep_commit: RwLock::default(),
            finished_revision: AtomicI64::new(NEVER_COMPACTED),
            viewed_revision: AtomicI64::new(0),
            previous_wanted: Arc::default(),
        }
    }

    pub(super) fn load(&self) -> Guard<Arc<Committed>> {
        self.committed.load()
    }

    /// Makes `committed` visible to readers. Its changes must already be written to RocksDB, and no
    /// later revision may be. Only the writer can know that.
    pub(super) fn publish(&self, mut committed: Committed) {
        committed.sequence = committed.generation.latest_sequence();
        self.committed.store(Arc::new(committed));
    }

    /// A revision that a view has already seen. No later read may report a lower one.
    pub(super) fn viewed_revision(&self) -> i64 {
        self.viewed_revision.load(Ordering::Acquire)
    }

    pub(super) fn raise_viewed_revision(&self, revision: i64) {
        self.viewed_revision.fetch_max(revision, Ordering::AcqRel);
    }

    pub(super) fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.previous_wanted)
    }

    /// The revision of the last compaction that has begun to remove rows.
    pub(super) fn removed_revision(&self) -> i64 {
        self.removed_revision.load(Ordering::Acquire)
    }

    /// Must be called before readers can miss any row below `revision`.
    pub(super) fn raise_removed_revision(&self, revision: i64) {
        self.removed_revision.fetch_max(revision, Ordering::AcqRel);
    }

    /// The revision of the last compaction whose rows have been removed.
    pub(super) fn finished_revision(&self) -> i64 {
        self.finished_revision.load(Ordering::Acquire)
    }

    pub(super) fn set_finished_revision(&self, revision: i64) {
        self.finished_revision.store(revision, Ordering::Release);
    }
}
