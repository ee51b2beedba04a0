//! Deletes a range or a set of keys.
//!
//! The first [`SWEEP_AFTER`] changes of a command are staged in memory. Further deletions go to a
//! [sweep](crate::state::mvcc::writing::sweep), which writes them to RocksDB before the commit.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Previous, Staged};
use crate::state::mvcc::KeyRange;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::rows::record;
use crate::state::mvcc::writing::key_state::KeyState;
use crate::state::mvcc::writing::sweep::{SWEEP_AFTER, SweepBuilder, SweptKeys};
use crate::state::storage::{Column, StorageError, keys};

/// A deletion reads keys in chunks of this many, which take about 100 KB.
const CHUNK_KEYS: usize = if cfg!(test) { 3 } else { 1024 };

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
            let mut from = key.to_vec();
            let (mut sweep, mut last) = (None, Bytes::new());
            while let Some(chunk) = self.next_chunk(&range, &mut from)? {
                if sweep.is_none() && self.must_sweep() {
                    let first = Bytes::copy_from_slice(&chunk[0].0);
                    sweep = Some((SweepBuilder::new(&self.shared.engine), first));
                }
                last = Bytes::copy_from_slice(&chunk[chunk.len() - 1].0);
                for (key, state) in chunk {
                    let sweep = sweep.as_mut().map(|(sweep, _)| sweep);
                    self.delete(key, &state, sweep, &mut visit)?;
                }
            }
            if let Some((sweep, first)) = sweep {
                self.end_sweep(sweep, SweptKeys::Range { first, last })?;
            }
        }
        Ok(i64::from(self.next.sub - first_sub))
    }

    /// Deletes each key in the set `doomed` that is live, in key order and in one revision.
    pub fn delete_keys(&mut self, mut doomed: BTreeSet<Bytes>) -> Result<(), StorageError> {
        while !self.must_sweep()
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
        let mut sweep = SweepBuilder::new(&self.shared.engine);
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
            return self.end_sweep(sweep, SweptKeys::Range { first, last });
        }
        for key in doomed.range(Bytes::from(from)..) {
            self.delete(key.clone(), &self.state(key)?, Some(&mut sweep), drop)?;
        }
        self.end_sweep(sweep, SweptKeys::Set(doomed))
    }

    fn must_sweep(&self) -> bool {
        self.next.sub as usize >= SWEEP_AFTER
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
        while chunk.len() < CHUNK_KEYS
            && let Some(row) = source.next_row()?
        {
            let state = match self.pending.state_of(row.key) {
                Some(state) => state.clone(),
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

    fn end_sweep(&mut self, sweep: SweepBuilder, keys: SweptKeys) -> Result<(), StorageError> {
        if let Some(sweep) = sweep.finish(keys)? {
            self.pending.add_sweep(sweep);
        }
        Ok(())
    }
}
