//! The records of a result whose large values have not been read yet.
//!
//! Each such record is held as a *stub*: the record without its value. The stub gives the length of
//! the whole record, so the server can start sending a long response before it has read the values.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::select::RangeProgress;
use super::values::Values;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::rows::record;
use crate::state::storage::Snapshot;

/// Records and stubs in result order. Like a [`View`](crate::state::mvcc::View), this pins a
/// RocksDB snapshot, so it should not be held for long while waiting for a client.
pub struct Unread {
    snapshot: Arc<Snapshot>,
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
    pub(in crate::state::mvcc) fn new(snapshot: Arc<Snapshot>, stored: Vec<Bytes>) -> Unread {
        Unread {
            snapshot,
            stored: stored.into(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    /// The encoded size of each whole record.
    pub fn lens(&self) -> impl Iterator<Item = usize> {
        self.stored.iter().map(|stored| record::whole_len(stored))
    }

    pub(crate) fn size(&self) -> RangeProgress {
        let sizes = self.stored.iter().map(|stored| RangeProgress::of(stored));
        sizes.fold(RangeProgress::NONE, RangeProgress::plus)
    }

    /// Whether any record has a large value.
    pub fn has_large(&self) -> bool {
        self.stored.iter().any(|stored| record::is_stub(stored))
    }

    /// Reads, visits and removes up to `count` records. They evict nothing from the caches.
    pub fn visit(&mut self, count: usize, visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        let next: Vec<_> = self.stored.drain(..count.min(self.stored.len())).collect();
        let values = Values::of(self.snapshot.columns().bulk());
        Ok(values.visit_all(&next, &mut |_, record| visit(record))?)
    }

    /// Reads all remaining records.
    pub fn read_all(self) -> Result<Vec<Bytes>, ReadError> {
        Ok(Values::of(self.snapshot.columns()).resolve_all(self.stored.into())?)
    }
}
