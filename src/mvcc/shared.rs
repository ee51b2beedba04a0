//! What the apply thread tells readers.

use super::counted_ranges::CountedRanges;
use super::counts::Counts;
use super::key_cache::KeyCache;
use super::past_counts::PastCounts;
use super::revision::NEVER_COMPACTED;
use crate::storage::{Engine, Generation};
use arc_swap::{ArcSwap, Guard};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// One per store, shared by the writer and every reader. Readers and the writer
/// take no lock of each other's: a commit replaces the published state as a
/// whole, and so does the install of another member's state.
pub(super) struct Shared {
    /// For its sizes, and for the writer. What is read is read from the
    /// published generation.
    pub(super) engine: Arc<Engine>,
    committed: ArcSwap<Committed>,
    pub(super) past_counts: PastCounts,
    pub(super) counted_ranges: CountedRanges,
    finished_revision: AtomicI64,
    /// Watchers that want previous values. While there are none, large ones are
    /// not read for the events of their successors.
    previous_wanted: Arc<AtomicUsize>,
}

/// The state as of the last commit. One load of it gives a reader what belongs
/// together, also while another state takes this one's place.
#[derive(Clone)]
pub(super) struct Committed {
    /// Shows the revision below, or a later one: a write comes first.
    pub(super) generation: Arc<Generation>,
    pub(super) revision: i64,
    pub(super) compacted_revision: i64,
    pub(super) counts: Counts,
    /// Belongs to the generation.
    pub(super) key_cache: Arc<KeyCache>,
}

impl Shared {
    pub(super) fn new(engine: Arc<Engine>, committed: Committed) -> Shared {
        Shared {
            engine,
            committed: ArcSwap::from_pointee(committed),
            past_counts: PastCounts::default(),
            counted_ranges: CountedRanges::default(),
            finished_revision: AtomicI64::new(NEVER_COMPACTED),
            previous_wanted: Arc::default(),
        }
    }

    pub(super) fn load(&self) -> Guard<Arc<Committed>> {
        self.committed.load()
    }

    /// Only after the write that made it true: what is published can be read.
    pub(super) fn publish(&self, committed: Committed) {
        self.committed.store(Arc::new(committed));
    }

    pub(super) fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.previous_wanted)
    }

    pub(super) fn is_previous_wanted(&self) -> bool {
        self.previous_wanted.load(Ordering::Relaxed) > 0
    }

    /// Up to which revision a compaction has removed what it removes.
    pub(super) fn finished_revision(&self) -> i64 {
        self.finished_revision.load(Ordering::Acquire)
    }

    pub(super) fn set_finished_revision(&self, revision: i64) {
        self.finished_revision.store(revision, Ordering::Release);
    }
}
