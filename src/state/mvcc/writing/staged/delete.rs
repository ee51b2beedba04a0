//! Deletes a range or a set of keys.
//!
//! Once a command has staged as much as it may, its further deletions go to a
//! [sweep](crate::state::mvcc::writing::sweep), which writes them to RocksDB before the commit.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::{Previous, Staged};
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::{KeyRange, RangeEnd};
use crate::state::mvcc::rows::record;
use crate::state::mvcc::writing::key_state::KeyState;
use crate::state::mvcc::writing::sweep::{Sweep, SweepBuilder};
use crate::state::storage::{Column, StorageError, keys};

/// A deletion reads keys in chunks of this many, which usually take about 100 KB.
const CHUNK_KEYS: usize = if cfg!(test) { 3 } else { 1024 };

/// Ends a chunk of long keys.
const CHUNK_BYTES: usize = 1 << 20;

/// The start, or the exclusive end, of a range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RangeBound {
    Key(Bytes),
    /// After all keys.
    End,
}

impl Staged<'_> {
    /// Deletes the live keys of a range in one revision (DEL-3, DEL-7). Passes each deleted
    /// key-value pair to `visit`, in key order. Returns the number of deleted keys.
    pub fn delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        mut visit: impl FnMut(Previous),
    ) -> Result<i64, StorageError> {
        let (range, first_sub) = (KeyRange::new(key, range_end), self.next.sub);
        if range.is_single() {
            let state = self.state(key)?;
            self.delete(Bytes::copy_from_slice(key), &state, None, &mut visit)?;
        } else if !range.is_empty() {
            // Skip what is already deleted, or a repeated range would walk over its keys each time.
            let bounds = bounds_of(&range);
            let parts: Vec<_> = self.emptied.gaps(&bounds).collect();
            for part in parts {
                self.delete_part(&part, &mut visit)?;
            }
            self.emptied.insert(bounds);
        }
        Ok(i64::from(self.next.sub - first_sub))
    }

    /// Deletes each key in the set `doomed` that is live, in key order and in one revision.
    pub fn delete_keys(&mut self, mut doomed: BTreeSet<Bytes>) -> Result<(), StorageError> {
        while !self.is_full()
            && let Some(key) = doomed.pop_first()
        {
            let state = self.state(&key)?;
            self.delete(key, &state, None, drop)?;
        }
        let (Some(first), Some(last)) = (doomed.first().cloned(), doomed.last().cloned()) else {
            return Ok(());
        };
        // The set holds the keys of a lease, which are usually adjacent. So scan their range, and
        // switch to single look-ups once the scan has skipped more keys than it has deleted.
        let mut sweep = self.begin_sweep();
        let (mut from, end) = (first.to_vec(), keys::successor(&last));
        let (mut deleted, mut others) = (0_u64, 0);
        while others <= deleted
            && let Some(chunk) = self.next_chunk(&KeyRange::new(&first, &end), &mut from)?
        {
            for (key, state) in chunk {
                if doomed.contains(&key) {
                    deleted += 1;
                    self.delete(key, &state, Some(&mut sweep), drop)?;
                } else {
                    others += 1;
                }
            }
        }
        if others == 0 {
            return self.end_sweep(sweep, |swept| swept.add_range(first..end.into()));
        }
        for key in doomed.range(Bytes::from(from)..) {
            self.delete(key.clone(), &self.state(key)?, Some(&mut sweep), drop)?;
        }
        self.end_sweep(sweep, |swept| swept.add_keys(doomed))
    }

    /// Must be called before `key` is put.
    pub(super) fn mark_live(&mut self, key: &[u8]) {
        if !self.emptied.is_empty() {
            self.emptied.remove(bounds_of(&KeyRange::new(key, b"")));
        }
    }

    fn delete_part(
        &mut self,
        part: &Range<RangeBound>,
        visit: &mut impl FnMut(Previous),
    ) -> Result<(), StorageError> {
        let RangeBound::Key(start) = &part.start else {
            unreachable!("a part is not empty");
        };
        let end = match &part.end {
            RangeBound::Key(end) => RangeEnd::Before(end),
            RangeBound::End => RangeEnd::Open,
        };
        let range = KeyRange { start, end };
        let mut from = start.to_vec();
        let mut sweep = None;
        while let Some(chunk) = self.next_chunk(&range, &mut from)? {
            if sweep.is_none() && self.is_full() {
                let first = Bytes::copy_from_slice(&chunk[0].0);
                sweep = Some((self.begin_sweep(), first));
            }
            for (key, state) in chunk {
                let sweep = sweep.as_mut().map(|(sweep, _)| sweep);
                self.delete(key, &state, sweep, &mut *visit)?;
            }
        }
        match sweep {
            Some((sweep, first)) => {
                self.end_sweep(sweep, |swept| swept.add_range(first..from.into()))
            }
            None => Ok(()),
        }
    }

    /// Reads the next live keys of a range and moves `from` past them.
    fn next_chunk(
        &self,
        range: &KeyRange<'_>,
        from: &mut Vec<u8>,
    ) -> Result<Option<Vec<(Bytes, KeyState)>>, StorageError> {
        let (mut buffer, mut chunk) = (Buffer::default(), Vec::new());
        let mut source = self.source(range);
        source.start(from, None);
        let mut bytes = 0;
        while chunk.len() < CHUNK_KEYS
            && bytes < CHUNK_BYTES
            && let Some(row) = source.next_row()?
        {
            bytes += row.stored.len();
            let state = match self.pending.state_of(row.key) {
                Some(state) => state.with_before(&self.committed.generation)?,
                None => KeyState::live(row.key, row.sub, buffer.copy(row.stored))?,
            };
            chunk.push((buffer.copy(row.key), state));
        }
        let Some((last, _)) = chunk.last() else {
            return Ok(None);
        };
        *from = keys::successor(last);
        Ok(Some(chunk))
    }

    /// Deletes a key if it is live. A key with staged changes is deleted in memory, even during a
    /// sweep.
    fn delete(
        &mut self,
        key: Bytes,
        state: &KeyState,
        sweep: Option<&mut SweepBuilder>,
        visit: impl FnOnce(Previous),
    ) -> Result<(), StorageError> {
        let Some(stored) = state.stored().cloned() else {
            return Ok(());
        };
        let fields = record::parse_in(Column::Current, &key, &stored)?;
        let (lease, size) = (fields.lease, Size::of(&fields));
        match sweep {
            Some(sweep) if self.pending.state_of(&key).is_none() => {
                self.events = None;
                let (at, growth) = (self.take_revision(), Size::ZERO - size);
                self.quotas.note(&mut self.quota_growth, &key, growth);
                sweep.delete(&self.committed.counts, &key, state, size, at)?;
            }
            _ => self.change(state, size, &record::tombstone(key.clone(), self.next.main))?,
        }
        visit(Previous { key, lease, stored });
        Ok(())
    }

    fn begin_sweep(&mut self) -> SweepBuilder {
        let sizes = self.pending.take_swept_sizes(&self.mark);
        SweepBuilder::new(&self.shared.engine, sizes)
    }

    /// `add_keys` tells the command's sweep which keys `builder` has deleted.
    fn end_sweep(
        &mut self,
        builder: SweepBuilder,
        add_keys: impl FnOnce(&mut Sweep),
    ) -> Result<(), StorageError> {
        let sizes = builder.finish()?;
        if sizes.log_bytes > 0 {
            let sweep = self.pending.sweep_since(&self.mark);
            sweep.sizes = sizes;
            add_keys(sweep);
        }
        Ok(())
    }
}

fn bounds_of(range: &KeyRange<'_>) -> Range<RangeBound> {
    let bound = |key: &[u8]| RangeBound::Key(Bytes::copy_from_slice(key));
    let end = range.upper_bound();
    bound(range.start)..end.as_deref().map_or(RangeBound::End, bound)
}
