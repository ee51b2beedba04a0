//! A place in the raft log.
//!
//! Released functions and fields have the pair `(index, term)` in their signatures. They convert
//! from and to [`LogId`] at once, and nothing else uses the pair.

use std::fmt;

/// Identifies an entry of the raft log. Two logs that have an entry with the same id are equal up
/// to that entry. The default, index 0 in term 0, is the place before the first entry.
///
/// Ids are ordered by index, then by term. That is the order of committed entries. It is not the
/// order in which raft compares the logs of candidates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    pub index: u64,
    pub term: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "entry {} of term {}", self.index, self.term)
    }
}

impl From<(u64, u64)> for LogId {
    fn from((index, term): (u64, u64)) -> LogId {
        LogId { index, term }
    }
}

impl From<LogId> for (u64, u64) {
    fn from(id: LogId) -> (u64, u64) {
        (id.index, id.term)
    }
}
