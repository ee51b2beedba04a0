//! Sorts any number of rows by revision in bounded memory.
//!
//! Whenever the buffer is full, it is appended as a sorted run to one unnamed temporary file.
//! Reading merges the runs. A run stores the fixed-size heads of all its rows first and then their
//! values, so a reader that needs only the heads skips most of the file.
//!
//! Backups use the sorter, and must work even if the volume is nearly full or read-only. Without a
//! temporary file, the sorter keeps only the lowest revisions that fit in memory. Once those rows
//! have been read, the caller supplies all rows again for the next pass. That takes one pass per
//! full buffer, but no disk space.

use super::StorageError;
use super::disk::{SPARE_BYTES, free_bytes};
use bytes::Buf as _;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size of a run: small enough to be sorted in the processor's cache.
const RUN_BYTES: usize = if cfg!(test) { 200 } else { 8 << 20 };

/// The buffer size if no temporary file can be written. A larger buffer needs fewer passes.
const PASS_BYTES: usize = 4 * RUN_BYTES;

/// A merge divides [`RUN_BYTES`] among its read buffers, and clamps each buffer to these limits.
const MIN_IO_BYTES: usize = if cfg!(test) { 30 } else { 2 << 10 };
const MAX_IO_BYTES: usize = 128 << 10;

/// The encoded size of a head: main (8 bytes), sub (4), summary (8) and value length (4).
const HEAD_LEN: usize = 24;

/// The part of a row that can be read without its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowHead {
    pub(crate) main: i64,
    pub(crate) sub: u32,
    /// Any number that the caller wants to keep with the row.
    pub(crate) summary: u64,
}

impl RowHead {
    /// The revision as one number, which is compared without a branch.
    fn order(&self) -> u128 {
        (self.main as u128) << 64 | u128::from(self.sub)
    }
}

/// Collects rows in any order. No revision may occur twice.
pub(crate) struct Sorter {
    /// Rows below this revision are ignored, because an earlier pass returned them.
    from: u128,
    /// The buffer: each row's head and its place in `values`.
    rows: Vec<(RowHead, Range<u32>)>,
    values: Vec<u8>,
    can_spill: bool,
    sorted: Sorted,
}

/// Sorted rows, which can be read any number of times.
pub(crate) struct Sorted {
    dir: PathBuf,
    file: Option<File>,
    /// Where the heads and the values of each run are in the file.
    runs: Vec<[Range<u64>; 2]>,
    /// The heads and the values of the last run, which stays in memory.
    last_run: [Vec<u8>; 2],
    /// Rows at or above this revision did not fit and need another pass.
    until: Option<u128>,
}

impl Sorter {
    pub(super) fn new(dir: &Path) -> Sorter {
        Sorter {
            from: 0,
            rows: Vec::new(),
            values: Vec::new(),
            can_spill: true,
            sorted: Sorted {
                dir: dir.to_path_buf(),
                file: None,
                runs: Vec::new(),
                last_run: Default::default(),
                until: None,
            },
        }
    }

    pub(crate) fn push(&mut self, head: RowHead, value: &[u8]) {
        let order = head.order();
        if order < self.from || self.sorted.until.is_some_and(|until| order >= until) {
            return;
        }
        self.values.extend_from_slice(value);
        let end = u32::try_from(self.values.len()).expect("a row is smaller than 2 GiB");
        self.rows.push((head, end - value.len() as u32..end));
        let bytes = self.values.len() + size_of_val(self.rows.as_slice());
        if !self.can_spill {
            // Each pass must keep at least one row to make progress.
            if bytes >= PASS_BYTES && self.rows.len() > 1 {
                self.drop_highest();
            }
        } else if bytes >= RUN_BYTES
            && let Err(error) = self.spill()
        {
            self.can_spill = false;
            if self.from == 0 {
                let dir = self.sorted.dir.display();
                tracing::info!(%error, %dir, "no temporary file; sorting in several slower passes");
            }
        }
    }

    pub(crate) fn finish(mut self) -> Sorted {
        self.sort();
        let mut heads = Vec::with_capacity(self.rows.len() * HEAD_LEN);
        let mut values = Vec::with_capacity(self.values.len());
        self.write_heads(&mut heads)
            .and_then(|()| self.write_values(&mut values))
            .expect("writing to a vector cannot fail");
        Sorted {
            last_run: [heads, values],
            ..self.sorted
        }
    }

    fn sort(&mut self) {
        self.rows.sort_unstable_by_key(|(head, _)| head.order());
    }

    fn write_heads(&self, out: &mut impl Write) -> io::Result<()> {
        self.rows.iter().try_for_each(|(head, place)| {
            out.write_all(&head.main.to_le_bytes())?;
            out.write_all(&head.sub.to_le_bytes())?;
            out.write_all(&head.summary.to_le_bytes())?;
            out.write_all(&(place.end - place.start).to_le_bytes())
        })
    }

    fn write_values(&self, out: &mut impl Write) -> io::Result<()> {
        self.rows.iter().try_for_each(|(_, place)| {
            out.write_all(&self.values[place.start as usize..place.end as usize])
        })
    }

    /// Moves the buffer to the file. After a failure the buffer and the earlier runs
    /// are intact.
    fn spill(&mut self) -> io::Result<()> {
        if free_bytes(&self.sorted.dir)? < SPARE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.sorted.file.is_none() {
            self.sorted.file = Some(tempfile::tempfile_in(&self.sorted.dir)?);
        }
        self.sort();
        let file = self.sorted.file.as_ref().expect("it was just created");
        let mut file = BufWriter::with_capacity(MAX_IO_BYTES, file);
        self.write_heads(&mut file)?;
        self.write_values(&mut file)?;
        file.flush()?;
        let start = self.sorted.runs.last().map_or(0, |[_, values]| values.end);
        let middle = start + (self.rows.len() * HEAD_LEN) as u64;
        let end = middle + self.values.len() as u64;
        self.sorted.runs.push([start..middle, middle..end]);
        self.rows.clear();
        self.values.clear();
        Ok(())
    }

    /// Discards a quarter of the buffered rows, those with the highest revisions. A later pass
    /// sorts them.
    fn drop_highest(&mut self) {
        self.sort();
        let kept = self.rows.len() * 3 / 4;
        self.sorted.until = Some(self.rows[kept].0.order());
        self.rows.truncate(kept);
        self.rows.sort_unstable_by_key(|(_, place)| place.start);
        let mut end = 0;
        for (_, place) in &mut self.rows {
            let from = place.start as usize..place.end as usize;
            self.values.copy_within(from, end as usize);
            *place = end..end + (place.end - place.start);
            end = place.end;
        }
        self.values.truncate(end as usize);
    }
}

impl Sorted {
    /// Visits every row in order. If `needs_values` is false, the visited values are empty. If the
    /// rows did not fit in one pass, `refill` is called for each further pass, and must push all of
    /// the original rows again.
    pub(crate) fn visit<E: From<StorageError>>(
        &self,
        needs_values: bool,
        mut refill: impl FnMut(&mut Sorter) -> Result<(), E>,
        mut visit: impl FnMut(RowHead, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = self.merge(needs_values, &mut visit)?;
        while let Some(from) = rest {
            let mut sorter = Sorter::new(&self.dir);
            sorter.from = from;
            refill(&mut sorter)?;
            rest = sorter.finish().merge(needs_values, &mut visit)?;
        }
        Ok(())
    }

    /// Visits one pass's rows in order. Returns the revision where the next pass starts, if any.
    fn merge<E: From<StorageError>>(
        &self,
        needs_values: bool,
        visit: &mut impl FnMut(RowHead, &[u8]) -> Result<(), E>,
    ) -> Result<Option<u128>, E> {
        let failed = |error| StorageError::files(&self.dir, &error);
        let io_bytes = (RUN_BYTES / (2 * self.runs.len() + 1)).clamp(MIN_IO_BYTES, MAX_IO_BYTES);
        let in_file = |rest| Section {
            file: self.file.as_ref(),
            rest,
            io_bytes,
            ..Section::default()
        };
        let in_memory = self.last_run.each_ref().map(|bytes| Section {
            rest: 0..bytes.len() as u64,
            buffer: bytes.into(),
            ..Section::default()
        });
        let sections = self.runs.iter().map(|run| run.clone().map(in_file));
        let (mut runs, mut heap) = (Vec::new(), BinaryHeap::new());
        for [mut heads, values] in sections.chain([in_memory]) {
            if let Some(first) = heads.take_head().map_err(failed)? {
                heap.push(Reverse((first.0.order(), runs.len())));
                runs.push((first, heads, values));
            }
        }
        while let Some(mut lowest) = heap.peek_mut()
            && let Reverse((order, index)) = *lowest
            && self.until.is_none_or(|until| order < until)
        {
            let ((head, len), heads, values) = &mut runs[index];
            let value = values.take(if needs_values { *len } else { 0 });
            visit(*head, value.map_err(failed)?)?;
            if let Some(next) = heads.take_head().map_err(failed)? {
                (*head, *len) = next;
                *lowest = Reverse((head.order(), index));
            } else {
                PeekMut::pop(lowest);
            }
        }
        Ok(self.until)
    }
}

/// Reads the heads or the values of one run, without copying them out of its buffer.
#[derive(Default)]
struct Section<'a> {
    /// `None` if the buffer holds the whole section.
    file: Option<&'a File>,
    /// The byte range that has not been consumed yet. In `buffer`, it starts at `position`.
    rest: Range<u64>,
    buffer: Cow<'a, [u8]>,
    position: usize,
    io_bytes: usize,
}

impl Section<'_> {
    /// The next head and the length of its value.
    #[inline]
    fn take_head(&mut self) -> io::Result<Option<(RowHead, usize)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut bytes = self.take(HEAD_LEN)?;
        let head = RowHead {
            main: bytes.get_i64_le(),
            sub: bytes.get_u32_le(),
            summary: bytes.get_u64_le(),
        };
        Ok(Some((head, bytes.get_u32_le() as usize)))
    }

    #[inline]
    fn take(&mut self, len: usize) -> io::Result<&[u8]> {
        if self.position + len > self.buffer.len() {
            self.fill(len)?;
        }
        self.position += len;
        self.rest.start += len as u64;
        Ok(&self.buffer[self.position - len..self.position])
    }

    #[cold]
    fn fill(&mut self, min_len: usize) -> io::Result<()> {
        let left = (self.rest.end - self.rest.start) as usize;
        let file = self.file.filter(|_| min_len <= left);
        let file = file.ok_or(io::ErrorKind::UnexpectedEof)?;
        let buffer = self.buffer.to_mut();
        buffer.resize(self.io_bytes.clamp(min_len, left), 0);
        buffer.shrink_to(self.io_bytes);
        self.position = 0;
        file.read_exact_at(buffer, self.rest.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn rows_are_sorted_whenever_the_disk_fails(
            rows in prop::collection::hash_map((0..300i64, 0..3u32), prop::collection::vec(any::<u8>(), 0..220), 0..30),
            fails_at in 0..40usize,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let rows = rows.into_iter().map(|((main, sub), value)| (RowHead { main, sub, summary: !main as u64 }, value));
            let rows: Vec<_> = rows.collect();
            let mut sorter = Sorter::new(dir.path());
            for (index, (head, value)) in rows.iter().enumerate() {
                if index == fails_at {
                    std::fs::remove_dir(dir.path()).unwrap();
                }
                sorter.push(*head, value);
            }
            let refill = |sorter: &mut Sorter| {
                assert!(fails_at < rows.len(), "with a disk one pass is enough");
                rows.iter().for_each(|(head, value)| sorter.push(*head, value));
                Ok::<(), StorageError>(())
            };
            let sorted = sorter.finish();
            for needs_values in [false, true] {
                let mut visited = Vec::new();
                let visit = |head, value: &[u8]| {
                    visited.push((head, value.to_vec()));
                    Ok(())
                };
                sorted.visit(needs_values, refill, visit).unwrap();
                let mut expected = rows.clone();
                expected.sort_by_key(|(head, _)| (head.main, head.sub));
                if !needs_values {
                    expected.iter_mut().for_each(|(_, value)| value.clear());
                }
                prop_assert_eq!(visited, expected);
            }
        }
    }
}
