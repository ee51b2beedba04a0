//! Records that were found, but whose large values are still to be read.
//!
//! A long answer need not be in memory before its first byte leaves: how long each
//! record is, its stub says.

use super::ReadError;
use super::record;
use super::values::Values;
use crate::storage::Snapshot;
use bytes::Bytes;
use std::collections::VecDeque;
use std::fmt;

/// The records of an answer, in its order. Keeps the state they were found in, as a
/// [`View`](super::View) does, so it should not wait for a client for long.
pub struct Unread {
    snapshot: Snapshot,
    stored: VecDeque<Bytes>,
}

impl fmt::Debug for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.stored.len();
        f.debug_struct("Unread")
            .field("records", &records)
            .finish_non_exhaustive()
    }
}

impl Unread {
    pub(super) fn new(snapshot: Snapshot, stored: Vec<Bytes>) -> Unread {
        Unread {
            snapshot,
            stored: stored.into(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    /// What each of the records comes to.
    pub fn lens(&self) -> impl Iterator<Item = usize> {
        self.stored.iter().map(|stored| record::whole_len(stored))
    }

    /// Whether a large value is among them.
    pub fn has_large(&self) -> bool {
        self.stored.iter().any(|stored| record::is_stub(stored))
    }

    /// Shows the next records, `count` of them if there are so many, one after the other.
    pub fn visit(&mut self, count: usize, visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        let next = self.take(count);
        let values = Values::of(self.snapshot.columns());
        Ok(values.visit_all(&next, &mut |_, record| visit(record))?)
    }

    /// Returns all that are left.
    pub fn read_all(mut self) -> Result<Vec<Bytes>, ReadError> {
        let rest = self.take(usize::MAX);
        Ok(Values::of(self.snapshot.columns()).resolve_all(rest)?)
    }

    fn take(&mut self, count: usize) -> Vec<Bytes> {
        let count = count.min(self.stored.len());
        self.stored.drain(..count).collect()
    }
}
