//! The index that finds the watchers of a key. Watchers are identified by slot numbers.
//!
//! Most watchers watch one key or one prefix. Single keys go into a hash table, where an event
//! costs one probe, and intervals go into [`Spans`]. The hub has an index of all watchers, and the
//! catch-up thread builds a small one for each group.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::messages::CreateError;
use super::spans::{KeySpan, SpanEnd, Spans};
use crate::state::mvcc::{KeyRange, RangeEnd};

/// The keys a watcher watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WatchRange {
    Single(Bytes),
    Span(KeySpan),
}

impl WatchRange {
    /// Converts the range of a create request. An empty key means the key `\0` (WAT-5, WAT-6).
    pub(super) fn new(key: Bytes, range_end: Bytes) -> Result<WatchRange, CreateError> {
        let start = if key.is_empty() {
            Bytes::from_static(b"\0")
        } else {
            key
        };
        let range = KeyRange::new(&start, &range_end);
        if range.is_empty() {
            return Err(CreateError::EmptyRange);
        }
        let end = match range.end {
            RangeEnd::Single => return Ok(WatchRange::Single(start)),
            // This range contains one key, and single keys are cheaper to look up.
            RangeEnd::Before(end) if is_successor(end, &start) => {
                return Ok(WatchRange::Single(start));
            }
            RangeEnd::Before(_) => SpanEnd::Before(range_end),
            RangeEnd::Open => SpanEnd::Open,
        };
        Ok(WatchRange::Span(KeySpan { start, end }))
    }

    /// Converts back to the `key` and `range_end` of a request.
    pub(super) fn request(&self) -> (&[u8], &[u8]) {
        match self {
            WatchRange::Single(key) => (key, b""),
            WatchRange::Span(span) => match &span.end {
                SpanEnd::Before(end) => (&span.start, end),
                SpanEnd::Open => (&span.start, b"\0"),
            },
        }
    }
}

/// Whether `next` is the smallest key greater than `key`.
fn is_successor(next: &[u8], key: &[u8]) -> bool {
    next.strip_prefix(key).is_some_and(|rest| rest == b"\0")
}

/// Maps a key to the slots whose range contains it.
#[derive(Default)]
pub(super) struct WatcherIndex {
    keys: HashMap<Bytes, BTreeSet<u32>>,
    spans: Spans,
}

impl WatcherIndex {
    pub(super) fn insert(&mut self, range: &WatchRange, slot: u32) {
        match range {
            WatchRange::Single(key) => {
                self.keys.entry(key.clone()).or_default().insert(slot);
            }
            WatchRange::Span(span) => self.spans.insert(span, slot),
        }
    }

    pub(super) fn remove(&mut self, range: &WatchRange, slot: u32) {
        match range {
            WatchRange::Single(key) => {
                if let Some(slots) = self.keys.get_mut(key) {
                    slots.remove(&slot);
                    if slots.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
            WatchRange::Span(span) => self.spans.remove(span, slot),
        }
    }

    /// Calls `visit` once for each slot whose range contains `key`.
    pub(super) fn visit(&self, key: &[u8], mut visit: impl FnMut(u32)) {
        if let Some(slots) = self.keys.get(key) {
            slots.iter().for_each(|slot| visit(*slot));
        }
        self.spans.visit(key, &mut visit);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.spans.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(key: &[u8], end: &[u8]) -> Result<WatchRange, CreateError> {
        WatchRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(end))
    }

    fn found(ranges: &WatcherIndex, key: &[u8]) -> Vec<u32> {
        let mut slots = Vec::new();
        ranges.visit(key, |slot| slots.push(slot));
        slots.sort_unstable();
        slots
    }

    /// The reference implementation, without an index.
    fn holds(range: &WatchRange, key: &[u8]) -> bool {
        let (start, end) = range.request();
        KeyRange::new(start, end).contains(key)
    }

    #[test]
    fn reads_the_wire_forms() {
        let single = |key: &'static [u8]| Ok(WatchRange::Single(Bytes::from_static(key)));
        assert_eq!(range(b"", b""), single(b"\0"));
        assert_eq!(range(b"a", b""), single(b"a"));
        assert_eq!(range(b"a", b"a\0"), single(b"a"));
        let everything = range(b"", b"\0").unwrap();
        assert_eq!(everything.request(), (&b"\0"[..], &b"\0"[..]));
        assert_eq!(range(b"a", b"a"), Err(CreateError::EmptyRange));
        assert_eq!(range(b"b", b"a"), Err(CreateError::EmptyRange));
        assert_eq!(range(b"", b"\0\0"), single(b"\0"));
    }

    #[test]
    fn ten_thousand_keys_and_one_shared_prefix() {
        let mut ranges = WatcherIndex::default();
        for slot in 0..10_000 {
            let key = format!("k/{slot:05}");
            ranges.insert(&range(key.as_bytes(), b"").unwrap(), slot);
        }
        let prefix = range(b"k/", b"k0").unwrap();
        for slot in 10_000..11_000 {
            ranges.insert(&prefix, slot);
        }
        assert_eq!(found(&ranges, b"k/00042").len(), 1_001);
        assert_eq!(found(&ranges, b"l"), Vec::<u32>::new());
        for slot in 10_000..11_000 {
            ranges.remove(&prefix, slot);
        }
        assert_eq!(found(&ranges, b"k/00042"), vec![42]);
        assert!(ranges.spans.is_empty());
    }

    proptest! {
        /// Adds and removes random ranges, and compares each lookup with a linear scan.
        #[test]
        fn agrees_with_brute_force(
            steps in prop::collection::vec(
                (prop::collection::vec(0u8..3, 0..4), prop::collection::vec(0u8..3, 0..4), 0u32..40, any::<bool>()),
                1..200,
            ),
            probes in prop::collection::vec(prop::collection::vec(0u8..3, 1..5), 1..30),
        ) {
            let mut ranges = WatcherIndex::default();
            let mut model: Vec<(u32, WatchRange)> = Vec::new();
            for (key, end, slot, adds) in steps {
                let Ok(range) = range(&key, &end) else { continue };
                if adds && !model.iter().any(|(taken, _)| *taken == slot) {
                    ranges.insert(&range, slot);
                    model.push((slot, range));
                } else if !adds && !model.is_empty() {
                    let (slot, range) = model.swap_remove(slot as usize % model.len());
                    ranges.remove(&range, slot);
                }
                for probe in &probes {
                    let mut expected: Vec<u32> = model
                        .iter()
                        .filter(|(_, range)| holds(range, probe))
                        .map(|(slot, _)| *slot)
                        .collect();
                    expected.sort_unstable();
                    prop_assert_eq!(found(&ranges, probe), expected);
                }
            }
            for (slot, range) in model {
                ranges.remove(&range, slot);
            }
            prop_assert!(ranges.is_empty());
        }
    }
}
