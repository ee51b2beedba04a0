//! A place in the raft log.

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

/// Keeps the tables of the unit tests short.
#[cfg(test)]
impl From<(u64, u64)> for LogId {
    fn from((index, term): (u64, u64)) -> LogId {
        LogId { index, term }
    }
}
