//! Caches the number of keys in a range at an old revision, when counting them was expensive.
//!
//! Every page of a list reports how many keys are left. The count index does not help when the
//! revision is very old, or when most keys have been deleted since. In that case the first page
//! reads all keys, and each later page subtracts its own keys from the count kept here.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::state::mvcc::range::KeyRange;

/// The cache size. About this many paginated lists can run concurrently without recounting.
const MAX_KEPT: usize = 128;

/// A range is not cached if its start and end keys exceed this size. That caps the cache at 1 MB.
const MAX_BOUNDS_BYTES: usize = 8 << 10;

/// Shared by all readers. A count at a past revision never changes.
#[derive(Default)]
pub(crate) struct CountedRanges {
    /// Oldest first.
    kept: Mutex<VecDeque<CountedRange>>,
}

#[derive(Clone)]
pub(crate) struct CountedRange {
    revision: i64,
    pub(crate) start: Vec<u8>,
    end: Option<Vec<u8>>,
    pub(crate) keys: i64,
}

impl CountedRanges {
    /// The smallest counted range that contains `range` and has the same end.
    pub(crate) fn containing(&self, revision: i64, range: &KeyRange<'_>) -> Option<CountedRange> {
        let end = range.upper_bound();
        let kept = self.kept.lock();
        kept.iter()
            .filter(|kept| kept.revision == revision && kept.end.as_deref() == end.as_deref())
            .filter(|kept| kept.start.as_slice() <= range.start)
            .max_by_key(|kept| &kept.start)
            .cloned()
    }

    pub(crate) fn keep(&self, revision: i64, range: &KeyRange<'_>, keys: i64) {
        let end = range.upper_bound();
        if range.start.len() + end.as_deref().map_or(0, <[u8]>::len) > MAX_BOUNDS_BYTES {
            return;
        }
        let mut kept = self.kept.lock();
        if kept.len() == MAX_KEPT {
            kept.pop_front();
        }
        kept.push_back(CountedRange {
            revision,
            start: range.start.to_vec(),
            end: end.map(Into::into),
            keys,
        });
    }
}
