//! The range of keys that a permission covers, in a form that can be compared and sorted.

/// The end of a range. An open end sorts after every key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PermittedEnd {
    /// An exclusive bound.
    Before(Box<[u8]>),
    Open,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PermittedRange {
    pub(super) start: Box<[u8]>,
    pub(super) end: PermittedEnd,
}

impl PermittedRange {
    pub(super) fn of(key: &[u8], range_end: &[u8]) -> PermittedRange {
        let end = match range_end {
            // The smallest key greater than `key`.
            [] => PermittedEnd::Before([key, &[0]].concat().into()),
            [0] => PermittedEnd::Open,
            end => PermittedEnd::Before(end.into()),
        };
        PermittedRange {
            start: key.into(),
            end,
        }
    }
}
