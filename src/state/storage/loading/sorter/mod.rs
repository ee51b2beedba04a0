//! Sorts any number of rows by revision in bounded memory.
//!
//! Whenever the buffer is full, a thread appends it as a sorted run to one unnamed temporary file.
//! Meanwhile the caller fills a second buffer. Reading merges the runs.
//!
//! Backups use the sorter, and must work even if the volume is nearly full or read-only. Without a
//! temporary file, the sorter keeps only the lowest revisions that fit in memory. Once those rows
//! have been read, the caller supplies all rows again for the next pass. That takes one pass per
//! full buffer, but no disk space.

mod run;

use crate::state::storage::StorageError;
use crate::state::storage::disk::{SPARE_BYTES, free_bytes};
use parking_lot::Mutex;
use run::{RunBuffer, Section};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// The size of a run: small enough to be sorted in the processor's cache.
const RUN_BYTES: usize = if cfg!(test) { 200 } else { 8 << 20 };

/// The buffer size if no temporary file can be written. A larger buffer needs fewer passes.
const PASS_BYTES: usize = 4 * RUN_BYTES;

/// A merge divides [`RUN_BYTES`] among its read buffers, and clamps each buffer to these limits.
const MIN_IO_BYTES: usize = if cfg!(test) { 30 } else { 2 << 10 };
const MAX_IO_BYTES: usize = 128 << 10;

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

/// Where the heads and the values of a run are in the file.
type RunPlace = [Range<u64>; 2];

/// Collects rows in any order. No revision may occur twice.
pub(crate) struct Sorter {
    /// Rows below this revision are ignored, because an earlier pass returned them.
    from: u128,
    filling: RunBuffer,
    /// The rows of the run that is being written. They stay here if the write fails.
    outgoing: Arc<Mutex<RunBuffer>>,
    writing: Option<JoinHandle<io::Result<RunPlace>>>,
    can_spill: bool,
    sorted: Sorted,
}

/// Sorted rows, which can be read any number of times.
pub(crate) struct Sorted {
    dir: PathBuf,
    file: Option<Arc<File>>,
    runs: Vec<RunPlace>,
    /// The heads and the values of the last run, which stays in memory.
    last_run: [Vec<u8>; 2],
    /// Rows at or above this revision did not fit and need another pass.
    until: Option<u128>,
}

impl Sorter {
    pub(crate) fn new(dir: &Path) -> Sorter {
        Sorter {
            from: 0,
            filling: RunBuffer::default(),
            outgoing: Arc::default(),
            writing: None,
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
        self.filling.push(head, value);
        if !self.can_spill {
            if self.filling.byte_size() >= PASS_BYTES {
                self.sorted.until = self.filling.drop_highest().or(self.sorted.until);
            }
        } else if self.filling.byte_size() >= RUN_BYTES
            && let Err(error) = self.spill()
        {
            self.stop_spilling(&error);
        }
    }

    pub(crate) fn finish(mut self) -> Sorted {
        if let Err(error) = self.wait_for_run() {
            self.stop_spilling(&error);
        }
        Sorted {
            last_run: self.filling.into_run(),
            ..self.sorted
        }
    }

    /// Starts a thread that moves the buffer to the file. After a failure the earlier runs are
    /// intact, and all other rows are in one of the two buffers.
    fn spill(&mut self) -> io::Result<()> {
        self.wait_for_run()?;
        let Sorted { dir, file, .. } = &mut self.sorted;
        if free_bytes(dir) < SPARE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match file {
            Some(file) => Arc::clone(file),
            None => Arc::clone(file.insert(tempfile::tempfile_in(dir)?.into())),
        };
        let start = self.sorted.runs.last().map_or(0, |[_, values]| values.end);
        std::mem::swap(&mut self.filling, &mut self.outgoing.lock());
        let outgoing = Arc::clone(&self.outgoing);
        let write = move || move_to_file(&mut outgoing.lock(), &file, start);
        let thread = thread::Builder::new().name("stele-sort".into());
        self.writing = Some(thread.spawn(write)?);
        Ok(())
    }

    fn wait_for_run(&mut self) -> io::Result<()> {
        if let Some(writing) = self.writing.take() {
            let written = writing.join().expect("writing a run does not panic");
            self.sorted.runs.push(written?);
        }
        Ok(())
    }

    fn stop_spilling(&mut self, error: &io::Error) {
        self.can_spill = false;
        let unwritten = std::mem::take(&mut *self.outgoing.lock());
        self.filling.append(&unwritten);
        if self.from == 0 {
            let dir = self.sorted.dir.display();
            tracing::info!(%error, %dir, "no temporary file; sorting in several slower passes");
        }
    }
}

/// Appends the buffer as a run to the file, which ends at `start`. Clears the buffer on success.
fn move_to_file(buffer: &mut RunBuffer, file: &File, start: u64) -> io::Result<RunPlace> {
    let mut file = BufWriter::with_capacity(MAX_IO_BYTES, file);
    let [heads_len, values_len] = buffer.write_run(&mut file)?;
    file.flush()?;
    buffer.clear();
    let middle = start + heads_len;
    Ok([start..middle, middle..middle + values_len])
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
        let in_file = |place| Section::in_file(self.file.as_deref(), place, io_bytes);
        let in_memory = self
            .last_run
            .each_ref()
            .map(|bytes| Section::in_memory(bytes));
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::os::fd::AsRawFd as _;

    fn read_only(file: &File) -> File {
        File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap()
    }

    proptest! {
        #[test]
        fn rows_are_sorted_whenever_the_disk_fails(
            rows in prop::collection::hash_map((0..300i64, 0..3u32), prop::collection::vec(any::<u8>(), 0..220), 0..30),
            fails_at in 0..40usize,
            do_writes_fail: bool,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let rows = rows.into_iter().map(|((main, sub), value)| (RowHead { main, sub, summary: !main as u64 }, value));
            let rows: Vec<_> = rows.collect();
            let mut sorter = Sorter::new(dir.path());
            for (index, (head, value)) in rows.iter().enumerate() {
                if index == fails_at {
                    match &mut sorter.sorted.file {
                        Some(file) if do_writes_fail => *file = Arc::new(read_only(file)),
                        _ => std::fs::remove_dir(dir.path()).unwrap(),
                    }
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
