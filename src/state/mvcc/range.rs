//! Key ranges: the meaning of `key` and `range_end` in a request (RNG-2 to RNG-7).

use std::borrow::Cow;

use crate::state::storage::{Bounds, keys};

/// The `range_end` that means "no end" (RNG-3).
const OPEN_END: &[u8] = b"\0";

/// A contiguous set of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange<'a> {
    pub start: &'a [u8],
    pub end: RangeEnd<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeEnd<'a> {
    /// Just the start key.
    Single,
    /// The range ends just before this key.
    Before(&'a [u8]),
    /// No end.
    Open,
}

impl<'a> KeyRange<'a> {
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> KeyRange<'a> {
        let end = match range_end {
            [] => RangeEnd::Single,
            OPEN_END => RangeEnd::Open,
            end => RangeEnd::Before(end),
        };
        KeyRange { start: key, end }
    }

    pub fn all() -> KeyRange<'static> {
        KeyRange {
            start: b"\0",
            end: RangeEnd::Open,
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => self.start <= key && key < end,
            RangeEnd::Open => self.start <= key,
        }
    }

    /// Whether the bounds exclude every possible key (RNG-6).
    pub fn is_empty(&self) -> bool {
        matches!(self.end, RangeEnd::Before(end) if end <= self.start)
    }

    pub fn is_single(&self) -> bool {
        self.end == RangeEnd::Single
    }

    /// The first key beyond the range; `None` when there is none.
    pub fn upper_bound(&self) -> Option<Cow<'a, [u8]>> {
        match self.end {
            RangeEnd::Single => Some(Cow::Owned(keys::successor(self.start))),
            RangeEnd::Before(end) => Some(Cow::Borrowed(end)),
            RangeEnd::Open => None,
        }
    }

    pub(super) fn bounds(&self) -> Bounds {
        self.upper_bound().map(Bounds::until).unwrap_or_default()
    }

    /// The bounds of the range's rows in `Deleted`.
    pub(super) fn deleted_bounds(&self) -> Bounds {
        match self.upper_bound() {
            Some(end) => Bounds::until(keys::deleted_by_key(&end)),
            // The rows indexed by user key end where the rows indexed by revision begin.
            None => Bounds::until(keys::DELETED_BY_REVISION),
        }
    }
}

/// The `key` and `range_end` of a request for all keys with a prefix.
pub fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let end = keys::prefix_end(prefix).unwrap_or_else(|| OPEN_END.to_vec());
    (prefix.max(KeyRange::all().start).to_vec(), end)
}

/// Ascending ranges that do not overlap.
pub(super) struct DisjointRanges<'a> {
    starts: Vec<&'a [u8]>,
    ends: Vec<Option<Cow<'a, [u8]>>>,
}

impl<'a> DisjointRanges<'a> {
    pub(super) fn new(ranges: impl Iterator<Item = KeyRange<'a>>) -> Self {
        let (starts, ends) = ranges.map(|it| (it.start, it.upper_bound())).unzip();
        DisjointRanges { starts, ends }
    }

    /// The start and the upper bound of each range.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)> {
        let ends = self.ends.iter().map(Option::as_deref);
        self.starts.iter().copied().zip(ends)
    }

    /// The position of the range that contains `key`.
    pub(super) fn position(&self, key: &[u8]) -> Option<usize> {
        let after = self.starts.partition_point(|start| *start <= key);
        let contains = |at: &usize| self.ends[*at].as_deref().is_none_or(|end| key < end);
        after.checked_sub(1).filter(contains)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(key: &[u8], range_end: &[u8], probe: &[u8]) -> bool {
        KeyRange::new(key, range_end).contains(probe)
    }

    fn is_empty(key: &[u8], range_end: &[u8]) -> bool {
        KeyRange::new(key, range_end).is_empty()
    }

    #[test]
    fn the_three_forms_of_range_end() {
        assert!(covers(b"foo", b"", b"foo") && !covers(b"foo", b"", b"foo\0"));
        assert!(covers(b"foo", b"fop", b"foo/abc") && !covers(b"foo", b"fop", b"fop"));
        assert!(covers(b"foo", b"\0", b"zebra") && !covers(b"foo", b"\0", b"fo"));
        assert!(covers(b"\0", b"\0", b"\0"));
        // RNG-7: only a single zero byte means "no end".
        assert!(!covers(b"foo", b"\0\0", b"foo") && is_empty(b"foo", b"\0\0"));
    }

    #[test]
    fn a_range_is_empty_when_its_end_is_not_after_its_start() {
        assert!(is_empty(b"foo", b"foo") && is_empty(b"foo", b"a"));
        assert!(!is_empty(b"foo", b"") && !is_empty(b"foo", b"\0") && !is_empty(b"foo", b"foo\0"));
    }

    #[test]
    fn upper_bounds_agree_with_contains() {
        for (key, range_end) in [("a", ""), ("a", "\0"), ("a", "c"), ("a\u{1}", "")] {
            let range = KeyRange::new(key.as_bytes(), range_end.as_bytes());
            for probe in ["a", "a\0", "a\u{1}", "a\u{1}\0", "b", "c", "d"] {
                let probe = probe.as_bytes();
                let is_below = range.upper_bound().is_none_or(|end| probe < &end[..]);
                assert_eq!(range.contains(probe), probe >= range.start && is_below);
            }
        }
    }
}
