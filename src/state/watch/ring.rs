//! An in-memory buffer of the latest revisions.
//!
//! Most watchers fall only slightly behind, and the ring lets them catch up without reading the
//! store. A watcher must get its last few missing revisions under the hub's lock, where I/O is not
//! allowed, so these always come from the ring. The ring is either empty or contains consecutive
//! revisions up to the published one.

use std::collections::VecDeque;
use std::mem::size_of;
use std::sync::Arc;

use crate::state::mvcc::{Event, RevisionEvents};

#[derive(Default)]
pub(super) struct Ring {
    revisions: VecDeque<Arc<RevisionEvents>>,
    bytes: usize,
    limit_revisions: usize,
    limit_bytes: usize,
}

impl Ring {
    pub(super) fn new(limit_revisions: usize, limit_bytes: usize) -> Ring {
        Ring {
            revisions: VecDeque::new(),
            bytes: 0,
            limit_revisions,
            limit_bytes,
        }
    }

    /// Appends a revision and evicts the oldest ones to stay within the limits. A revision that
    /// exceeds the size limit by itself leaves the ring empty.
    pub(super) fn push(&mut self, revision: &RevisionEvents) {
        let is_next = self
            .revisions
            .back()
            .is_none_or(|last| last.revision + 1 == revision.revision);
        if !is_next {
            self.clear();
        }
        self.bytes += footprint(revision);
        self.revisions.push_back(Arc::new(revision.clone()));
        while (self.revisions.len() > self.limit_revisions || self.bytes > self.limit_bytes)
            && let Some(oldest) = self.revisions.pop_front()
        {
            self.bytes -= footprint(&oldest);
        }
    }

    pub(super) fn clear(&mut self) {
        self.revisions.clear();
        self.bytes = 0;
    }

    /// Returns up to `max_revisions` revisions, starting at `from`. Returns `None` instead of an
    /// empty page.
    pub(super) fn page(&self, from: i64, max_revisions: usize) -> Option<Vec<Arc<RevisionEvents>>> {
        let first = self.revisions.front()?.revision;
        let offset = usize::try_from(from.checked_sub(first)?).ok()?;
        let rest = self.revisions.range(offset.min(self.revisions.len())..);
        let page: Vec<_> = rest.take(max_revisions).cloned().collect();
        (!page.is_empty()).then_some(page)
    }
}

/// Bytes that a revision keeps in memory.
fn footprint(revision: &RevisionEvents) -> usize {
    size_of::<RevisionEvents>()
        + revision
            .events
            .iter()
            .map(|event| size_of::<Event>() + event.key.len() + event.encoded.len())
            .sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(revision: i64) -> RevisionEvents {
        RevisionEvents {
            revision,
            events: Vec::new(),
            in_log: None,
        }
    }

    fn held(ring: &Ring, from: i64) -> Option<Vec<i64>> {
        let page = ring.page(from, 100)?;
        Some(page.iter().map(|entry| entry.revision).collect())
    }

    #[test]
    fn keeps_an_unbroken_run_within_its_limits() {
        let mut ring = Ring::new(3, 1 << 20);
        assert_eq!(held(&ring, 1), None);
        for main in 2..=6 {
            ring.push(&revision(main));
        }
        assert_eq!(held(&ring, 3), None);
        assert_eq!(held(&ring, 4), Some(vec![4, 5, 6]));
        assert_eq!(held(&ring, 6), Some(vec![6]));
        assert_eq!(held(&ring, 7), None);
        ring.push(&revision(9));
        assert_eq!(held(&ring, 6), None);
        assert_eq!(held(&ring, 9), Some(vec![9]));
    }

    #[test]
    fn a_revision_beyond_the_limit_empties_it() {
        let mut ring = Ring::new(100, footprint(&revision(2)) - 1);
        ring.push(&revision(2));
        assert_eq!(held(&ring, 2), None);
        ring.push(&revision(3));
        assert_eq!(held(&ring, 3), None);
        assert_eq!(ring.bytes, 0);
    }
}
