//! Sorts any number of rows by revision in bounded memory.
//!
//! Whenever the buffer is full it is written as a sorted [run](super::runs) to one
//! unnamed temporary file. Reading merges the runs.
//!
//! A backup must also work on a volume that is nearly full or read-only. There the
//! sorter keeps only the lowest revisions and asks for all rows again when these have
//! been read. That takes one pass for each bufferful, but no disk space.

use super::StorageError;
use super::keys::{self, REVISION_LEN};
use super::runs::{self, Merge, RunReader};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size of a run. A sort needs about twice this much memory.
const BUFFER_BYTES: usize = if cfg!(test) { 200 } else { 32 << 20 };

/// No run is written to a volume with less free space: a member stops if its log or
/// its flushes find the disk full.
const MIN_FREE_BYTES: u64 = if cfg!(test) { 1 } else { 512 << 20 };

/// A revision, as [`keys::log`] encodes it.
type SortKey = [u8; REVISION_LEN];

const FIRST: SortKey = [0; REVISION_LEN];

/// Collects rows in any order. No revision may occur twice.
pub(crate) struct Sorter {
    /// Lower revisions were read in an earlier pass.
    from: SortKey,
    /// The buffer: each row's key and its place in `values`.
    rows: Vec<(SortKey, Range<usize>)>,
    values: Vec<u8>,
    sorted: Sorted,
}

/// Sorted rows, which can be read any number of times.
pub(crate) struct Sorted {
    dir: PathBuf,
    file: Option<File>,
    /// Where each run is in the file.
    runs: Vec<Range<u64>>,
    /// The last run stays in memory.
    last_run: Vec<u8>,
    /// Rows from this revision on found no room and need another pass.
    until: Option<SortKey>,
}

impl Sorter {
    pub(super) fn new(dir: &Path) -> Sorter {
        Sorter {
            from: FIRST,
            rows: Vec::new(),
            values: Vec::new(),
            sorted: Sorted {
                dir: dir.to_path_buf(),
                file: None,
                runs: Vec::new(),
                last_run: Vec::new(),
                until: None,
            },
        }
    }

    /// Adds a row whose value is the concatenation of `parts`.
    pub(crate) fn push(&mut self, key: SortKey, parts: &[&[u8]]) {
        if key < self.from || self.sorted.until.is_some_and(|until| key >= until) {
            return;
        }
        let start = self.values.len();
        for part in parts {
            self.values.extend_from_slice(part);
        }
        self.rows.push((key, start..self.values.len()));
        let bytes = self.values.len() + size_of_val(self.rows.as_slice());
        // Each pass must keep one row at least.
        if bytes < BUFFER_BYTES || self.rows.len() < 2 {
            return;
        }
        self.sort();
        if self.sorted.until.is_some() {
            self.drop_highest();
        } else if let Err(error) = self.spill() {
            if self.from == FIRST {
                let dir = self.sorted.dir.display();
                tracing::info!(%error, %dir, "no temporary file; sorting in several slower passes");
            }
            self.drop_highest();
        }
    }

    pub(crate) fn finish(mut self) -> Sorted {
        self.sort();
        let mut last_run = Vec::new();
        runs::write(&mut last_run, self.buffered()).expect("a vector grows as needed");
        Sorted {
            last_run,
            ..self.sorted
        }
    }

    fn sort(&mut self) {
        // Numbers are compared faster than bytes.
        self.rows
            .sort_unstable_by_key(|(key, _)| keys::parse_revision(key));
    }

    fn buffered(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let rows = self.rows.iter();
        rows.map(|(key, place)| (&key[..], &self.values[place.clone()]))
    }

    /// Moves the sorted buffer to the file. After a failure the buffer and the earlier
    /// runs are intact.
    fn spill(&mut self) -> io::Result<()> {
        let volume = rustix::fs::statvfs(&self.sorted.dir)?;
        if volume.f_bavail.saturating_mul(volume.f_frsize) < MIN_FREE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.sorted.file.is_none() {
            self.sorted.file = Some(tempfile::tempfile_in(&self.sorted.dir)?);
        }
        let mut file = self.sorted.file.as_ref().expect("it was just created");
        let start = file.stream_position()?;
        runs::write(file, self.buffered())?;
        self.sorted.runs.push(start..file.stream_position()?);
        self.rows.clear();
        self.values.clear();
        Ok(())
    }

    /// Leaves the highest quarter of the sorted buffer to a later pass.
    fn drop_highest(&mut self) {
        let kept = self.rows.len() * 3 / 4;
        self.sorted.until = Some(self.rows[kept].0);
        self.rows.truncate(kept);
        self.rows.sort_unstable_by_key(|(_, place)| place.start);
        let mut end = 0;
        for (_, place) in &mut self.rows {
            self.values.copy_within(place.clone(), end);
            *place = end..end + place.len();
            end = place.end;
        }
        self.values.truncate(end);
    }
}

impl Sorted {
    /// Visits the key and value of every row, in order. `refill` must push the same
    /// rows again; it is called only if there was no room for all of them.
    pub(crate) fn visit<E: From<StorageError>>(
        &self,
        mut refill: impl FnMut(&mut Sorter) -> Result<(), E>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = self.visit_pass(&mut visit)?;
        while let Some(from) = rest {
            let mut sorter = Sorter::new(&self.dir);
            sorter.from = from;
            refill(&mut sorter)?;
            rest = sorter.finish().visit_pass(&mut visit)?;
        }
        Ok(())
    }

    /// Returns where the next pass starts, if one is needed.
    fn visit_pass<E: From<StorageError>>(
        &self,
        visit: &mut impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Option<SortKey>, E> {
        let failed = |error| StorageError::files(&self.dir, &error);
        let mut merge = Merge::default();
        if let Some(file) = &self.file {
            for rest in self.runs.iter().cloned() {
                merge.add(RunReader::new(FileSection { file, rest }).map_err(failed)?);
            }
        }
        if !self.last_run.is_empty() {
            merge.add(RunReader::new(&self.last_run[..]).map_err(failed)?);
        }
        while let Some(run) = merge.first()
            && self.until.is_none_or(|until| run.key() < &until[..])
        {
            visit(run.key(), run.value())?;
            merge.step().map_err(failed)?;
        }
        Ok(self.until)
    }
}

/// Reads a part of a file, so that all runs share one descriptor.
struct FileSection<'a> {
    file: &'a File,
    rest: Range<u64>,
}

impl Read for FileSection<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = (self.rest.end - self.rest.start).min(buffer.len() as u64);
        let buffer = &mut buffer[..len as usize];
        self.file.read_exact_at(buffer, self.rest.start)?;
        self.rest.start += len;
        Ok(buffer.len())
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
            let rows = rows.into_iter().map(|((main, sub), value)| (keys::log(main, sub), value));
            let mut rows: Vec<_> = rows.collect();
            let mut sorter = Sorter::new(dir.path());
            for (index, (key, value)) in rows.iter().enumerate() {
                if index == fails_at {
                    std::fs::remove_dir(dir.path()).unwrap();
                }
                sorter.push(*key, &[value]);
            }
            let refill = |sorter: &mut Sorter| {
                assert!(fails_at < rows.len(), "with a disk one pass is enough");
                rows.iter().for_each(|(key, value)| sorter.push(*key, &[value]));
                Ok::<(), StorageError>(())
            };
            let mut visited = Vec::new();
            let visit = |key: &[u8], value: &[u8]| {
                visited.push((SortKey::try_from(key).unwrap(), value.to_vec()));
                Ok(())
            };
            sorter.finish().visit(refill, visit).unwrap();
            rows.sort();
            prop_assert_eq!(visited, rows);
        }
    }
}
