//! Sorts the records of a range. With a limit, only the best records are in memory at any time.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::rows::record;
use crate::state::storage::{Column, StorageError};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Sort {
    pub(super) target: SortTarget,
    pub(super) is_descending: bool,
}

/// The best records so far. Ties stay in the order in which they were offered (RNG-16).
pub(super) struct Ranking {
    sort: Sort,
    /// `None` keeps all records.
    capacity: Option<usize>,
    /// The worst record is at the top.
    kept: BinaryHeap<Ranked>,
    offered: usize,
    buffer: Buffer,
    /// The total size of the kept records, including large values.
    pub(super) bytes: usize,
    /// The memory that the kept records use.
    pub(super) held_bytes: usize,
}

struct Ranked {
    record: Bytes,
    /// The sort key is `number` or `text`, and the other one is the same in all records.
    number: i64,
    text: Bytes,
    position: usize,
    sort: Sort,
}

impl Ranking {
    pub(super) fn new(sort: Sort, capacity: Option<usize>) -> Ranking {
        Ranking {
            sort,
            capacity,
            kept: BinaryHeap::new(),
            offered: 0,
            buffer: Buffer::default(),
            bytes: 0,
            held_bytes: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.kept.len()
    }

    /// Keeps a record or stub if it is among the best.
    pub(super) fn offer(&mut self, content: &[u8]) -> Result<(), StorageError> {
        let key = self.sort.key_of(content)?;
        self.offered += 1;
        if self.capacity == Some(self.kept.len()) {
            let is_better = |worst: &Ranked| self.sort.compare(key, worst.key()).is_lt();
            if !self.kept.peek().is_some_and(is_better) {
                return Ok(());
            }
            self.drop_worst();
        }
        let record = match self.capacity {
            // In a shared buffer, a kept record would hold on to the memory of dropped ones.
            Some(_) => Bytes::copy_from_slice(content),
            None => self.buffer.copy(content),
        };
        let (number, text) = self.sort.key_of(&record)?;
        let text = record.slice_ref(text);
        self.bytes += record::whole_len(&record);
        self.held_bytes += record.len() + size_of::<Ranked>();
        self.kept.push(Ranked {
            record,
            number,
            text,
            position: self.offered,
            sort: self.sort,
        });
        Ok(())
    }

    /// The kept records, the best one first.
    pub(super) fn into_records(self) -> Vec<Bytes> {
        let mut kept = self.kept.into_vec();
        kept.sort_unstable();
        kept.into_iter().map(|ranked| ranked.record).collect()
    }

    fn drop_worst(&mut self) {
        if let Some(worst) = self.kept.pop() {
            self.bytes -= record::whole_len(&worst.record);
            self.held_bytes -= worst.record.len() + size_of::<Ranked>();
        }
    }
}

impl Sort {
    fn key_of(self, stored: &[u8]) -> Result<(i64, &[u8]), StorageError> {
        let key = record::key_of(stored).unwrap_or_default();
        let fields = record::parse_in(Column::Current, key, stored)?;
        Ok(match self.target {
            SortTarget::Key => (0, fields.key),
            SortTarget::Value => (0, fields.value),
            SortTarget::Version => (fields.version, &[]),
            SortTarget::Create => (fields.create_revision, &[]),
            SortTarget::Mod => (fields.mod_revision, &[]),
        })
    }

    /// `Less` means that `one` comes first in the result.
    fn compare(self, one: (i64, &[u8]), other: (i64, &[u8])) -> Ordering {
        match self.is_descending {
            true => other.cmp(&one),
            false => one.cmp(&other),
        }
    }
}

impl Ranked {
    fn key(&self) -> (i64, &[u8]) {
        (self.number, &self.text)
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        let by_key = self.sort.compare(self.key(), other.key());
        by_key.then(self.position.cmp(&other.position))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.position == other.position
    }
}

impl Eq for Ranked {}
