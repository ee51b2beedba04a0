//! Remembers *gaps*: key ranges of `Current` in which a read found only dead rows.
//!
//! A queue leaves a tombstone for each item, just where the next read begins. Only a merge removes
//! tombstones, and it rewrites the keys around them too. A read that knows the gap jumps over it, so
//! the merge can wait. Reads add gaps, and a put cuts its key out of them before it becomes visible.
//! Gaps are only in memory, and forgetting one is always safe.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use parking_lot::Mutex;

use crate::state::storage::keys;

/// Room for about 10,000 gaps. Beyond it all are forgotten, and reads find the useful ones again.
const MAX_GAP_BYTES: usize = 2 << 20;

/// Room for about 10,000 keys. A read adds no gap if more were put since its snapshot.
const MAX_PUT_BYTES: usize = 1 << 20;

/// The memory that a key takes in addition to its length.
const KEY_OVERHEAD_BYTES: usize = 56;

/// The sequence number of a put that is being written.
const UNFINISHED: u64 = u64::MAX;

/// The start, or the exclusive end, of a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::state::storage) enum Edge {
    Key(Vec<u8>),
    /// After all keys.
    End,
}

impl Edge {
    fn bytes(&self) -> usize {
        match self {
            Edge::Key(key) => KEY_OVERHEAD_BYTES + key.len(),
            Edge::End => KEY_OVERHEAD_BYTES,
        }
    }
}

#[derive(Default)]
pub(in crate::state::storage) struct Gaps {
    /// Held during a write, so that all unfinished puts belong to it. Readers never wait for it.
    writing: Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// By their start. They do not overlap, and none is empty.
    gaps: BTreeMap<Edge, Gap>,
    gap_bytes: usize,
    /// The latest puts, oldest first, each with a sequence number at which it is visible.
    puts: VecDeque<(u64, Edge)>,
    put_bytes: usize,
    /// `puts` has every put that a snapshot with this sequence number lacks.
    complete_since: u64,
}

struct Gap {
    end: Edge,
    /// No snapshot with this sequence number or a higher one has a row in the gap.
    since: u64,
}

impl Gaps {
    /// Runs `write`, which puts `keys`. It returns its outcome and the latest sequence number.
    pub(in crate::state::storage) fn while_putting<'k, T>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        write: impl FnOnce() -> (T, u64),
    ) -> T {
        let mut keys = keys.peekable();
        if keys.peek().is_none() {
            return write().0;
        }
        let _writing = self.writing.lock();
        let mut known = self.known.lock();
        let finished = known.puts.len();
        for key in keys.map(|key| Edge::Key(key.to_vec())) {
            known.cut(&key);
            known.put_bytes += key.bytes();
            known.puts.push_back((UNFINISHED, key));
        }
        drop(known);
        let (outcome, sequence) = write();
        let mut known = self.known.lock();
        for put in known.puts.range_mut(finished..) {
            put.0 = sequence;
        }
        while known.put_bytes > MAX_PUT_BYTES
            && let Some((sequence, key)) = known.puts.pop_front()
        {
            known.put_bytes -= key.bytes();
            known.complete_since = known.complete_since.max(sequence);
        }
        outcome
    }

    /// Must be called when rows up to `sequence` were added without [`Gaps::while_putting`].
    pub(in crate::state::storage) fn forget(&self, sequence: u64) {
        let mut known = self.known.lock();
        known.clear();
        known.complete_since = sequence;
    }

    /// The first part of `from..to` in which the snapshot at `sequence` may have rows.
    pub(in crate::state::storage) fn first_unknown(
        &self,
        from: &Edge,
        to: &Edge,
        sequence: u64,
    ) -> Option<(Edge, Edge)> {
        self.known.lock().first_unknown(from, to, sequence)
    }

    /// Records that the snapshot at `sequence` has no row in `from..to`. Adjacent gaps are joined only
    /// if the snapshot at `oldest` can still use the result.
    pub(in crate::state::storage) fn add(
        &self,
        from: &Edge,
        to: &Edge,
        sequence: u64,
        oldest: u64,
    ) {
        let mut known = self.known.lock();
        if sequence < known.complete_since || from >= to {
            return;
        }
        let mut at = from.clone();
        while let Some((start, end)) = known.first_unknown(&at, to, u64::MAX) {
            at.clone_from(&end);
            known.insert(start, end, sequence);
        }
        let later = known.puts.iter().rev().take_while(|put| put.0 > sequence);
        let later = later
            .map(|put| &put.1)
            .filter(|key| (from..to).contains(key));
        let later: Vec<_> = later.cloned().collect();
        for key in &later {
            known.cut(key);
        }
        known.join(from, to, oldest);
    }
}

impl Known {
    fn first_unknown(&self, from: &Edge, to: &Edge, sequence: u64) -> Option<(Edge, Edge)> {
        let before = self.gaps.range(..=from).next_back();
        let after = self.gaps.range((Excluded(from), Unbounded));
        let gaps = before.into_iter().chain(after);
        let gaps = gaps.take_while(|(start, _)| *start < to);
        let mut at = from;
        for (start, gap) in gaps.filter(|(_, gap)| gap.since <= sequence) {
            if at < start {
                return Some((at.clone(), start.clone()));
            }
            at = at.max(&gap.end);
        }
        (at < to).then(|| (at.clone(), to.clone()))
    }

    fn cut(&mut self, at: &Edge) {
        if let Some((start, gap)) = self.gaps.range(..=at).next_back()
            && *at < gap.end
            && let Edge::Key(key) = at
        {
            let start = start.clone();
            let Gap { end, since } = self.remove(&start);
            self.insert(start, at.clone(), since);
            self.insert(Edge::Key(keys::successor(key)), end, since);
        }
    }

    /// Joins each gap that starts in `from..=to` with the gap that ends there.
    fn join(&mut self, from: &Edge, to: &Edge, oldest: u64) {
        let old = self
            .gaps
            .range(from..=to)
            .filter(|(_, gap)| gap.since <= oldest);
        let seams: Vec<_> = old.map(|(start, _)| start.clone()).collect();
        for seam in seams {
            if let Some((start, gap)) = self.gaps.range(..&seam).next_back()
                && gap.end == seam
                && gap.since <= oldest
            {
                let start = start.clone();
                let (first, second) = (self.remove(&start), self.remove(&seam));
                self.insert(start, second.end, first.since.max(second.since));
            }
        }
    }

    fn insert(&mut self, start: Edge, end: Edge, since: u64) {
        if start < end {
            self.gap_bytes += start.bytes() + end.bytes();
            let replaced = self.gaps.insert(start, Gap { end, since });
            debug_assert!(replaced.is_none(), "gaps do not overlap");
        }
        if self.gap_bytes > MAX_GAP_BYTES {
            self.clear();
        }
    }

    fn remove(&mut self, start: &Edge) -> Gap {
        let gap = self.gaps.remove(start).expect("the caller found the gap");
        self.gap_bytes -= start.bytes() + gap.end.bytes();
        gap
    }

    fn clear(&mut self) {
        self.gaps.clear();
        self.gap_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &Edge = &Edge::Key(Vec::new());

    fn range(from: &[u8], to: &[u8]) -> (Edge, Edge) {
        (Edge::Key(from.to_vec()), Edge::Key(to.to_vec()))
    }

    #[test]
    fn a_gap_that_is_found_during_a_put_leaves_its_key_out() {
        let gaps = Gaps::default();
        gaps.while_putting([&b"k"[..]].into_iter(), || {
            gaps.add(START, &Edge::End, 5, 5);
            ((), 6)
        });
        let unknown = gaps.first_unknown(START, &Edge::End, 6);
        assert_eq!(unknown, Some(range(b"k", b"k\0")));
    }

    #[test]
    fn a_newer_read_leaves_an_older_one_its_gap() {
        let (gaps, (b, c)) = (Gaps::default(), range(b"b", b"c"));
        gaps.add(START, &b, 1, 1);
        gaps.add(START, &c, 2, 1);
        assert_eq!(gaps.first_unknown(START, &c, 1), Some(range(b"b", b"c")));
        gaps.add(START, &c, 2, 2);
        assert_eq!(gaps.known.lock().gaps.len(), 1);
    }

    #[test]
    fn memory_is_bounded_and_a_read_that_missed_puts_adds_nothing() {
        let gaps = Gaps::default();
        gaps.add(START, &Edge::End, 0, 0);
        for key in 1..=200 {
            gaps.while_putting([&[key; 10_000][..]].into_iter(), || ((), key.into()));
        }
        gaps.add(START, &Edge::End, 0, 0);
        let known = gaps.known.lock();
        assert!(known.puts.len() < 110 && known.gaps.len() < 110);
        let (from, to) = range(&[1], &[2]);
        assert_eq!(known.first_unknown(&from, &to, 200), Some((from, to)));
    }
}
