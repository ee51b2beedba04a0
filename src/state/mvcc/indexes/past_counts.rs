//! Caches the key counts of a few old revisions.
//!
//! Every page of a list reports how many keys are left at the revision of the first page. To get
//! the counts at that revision, the later changes are undone in a copy of the count index, at about
//! half a microsecond per change. The result is kept for the next pages, and for lists at nearby
//! revisions.

use parking_lot::Mutex;

use super::counts::Counts;

/// Shared by all readers. The counts of a revision never change, even if a snapshot is installed.
#[derive(Default)]
pub(crate) struct PastCounts {
    /// Oldest first.
    kept: Mutex<Vec<Counts>>,
}

impl PastCounts {
    /// Cached counts share most of their memory with the current index. Each entry usually needs a
    /// few kilobytes of its own. If all blocks have changed since it was cached, it needs as much
    /// as a whole index.
    const MAX_KEPT: usize = 8;

    /// Returns the counts whose revision is closest to `revision`. The candidates are the cached
    /// counts and the argument `current`. Evicts the counts of compacted revisions, because the log
    /// rows needed to adjust them are gone.
    pub(crate) fn nearest(
        &self,
        revision: i64,
        current: &Counts,
        compacted_revision: i64,
    ) -> Counts {
        let mut kept = self.kept.lock();
        kept.retain(|counts| counts.revision() >= compacted_revision);
        let distance = |counts: &Counts| counts.revision().abs_diff(revision);
        kept.iter()
            .min_by_key(|counts| distance(counts))
            .filter(|counts| distance(counts) < distance(current))
            .unwrap_or(current)
            .clone()
    }

    pub(crate) fn keep(&self, counts: Counts) {
        let mut kept = self.kept.lock();
        kept.retain(|earlier| earlier.revision() != counts.revision());
        if kept.len() == PastCounts::MAX_KEPT {
            kept.remove(0);
        }
        kept.push(counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_uncompacted_counts_are_returned() {
        let past = PastCounts::default();
        let nearest = |revision, compacted_revision| {
            past.nearest(revision, &Counts::empty(100), compacted_revision)
                .revision()
        };
        assert_eq!(nearest(5, -1), 100);
        for revision in [10, 20, 30, 40, 50, 60, 70, 80, 30, 90] {
            past.keep(Counts::empty(revision));
        }
        // Revision 30 was cached twice but takes one slot. Caching revision 90 evicted revision 10.
        assert_eq!(nearest(10, -1), 20);
        assert_eq!(nearest(33, -1), 30);
        assert_eq!(nearest(96, -1), 100);
        assert_eq!(nearest(94, -1), 90);
        assert_eq!(nearest(33, 31), 40);
        past.keep(Counts::empty(95));
        assert_eq!(nearest(20, -1), 40, "compacted counts are dropped");
    }
}
