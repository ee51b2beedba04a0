//! Sorted runs of a bulk load: temporary files of rows, and their merge.
//!
//! A row is the length of its key (4 bytes), the length of its value (4), the key and the
//! value. The files are never synced.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

/// The read buffer of one run. Merging 2 GB takes about a hundred runs and 6 MB.
const BUFFER_BYTES: usize = 64 << 10;

pub(super) fn write<'r>(
    file: impl Write,
    rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
) -> io::Result<()> {
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
    for (key, value) in rows {
        file.write_all(&(key.len() as u32).to_le_bytes())?;
        file.write_all(&(value.len() as u32).to_le_bytes())?;
        file.write_all(key)?;
        file.write_all(value)?;
    }
    file.flush()
}

/// A cursor in a run.
pub(super) struct RunReader {
    file: BufReader<File>,
    row: Vec<u8>,
    key_len: usize,
}

impl RunReader {
    /// Opens a run at its first row and unlinks its file. The run must not be empty.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        fs::remove_file(path)?;
        let mut reader = RunReader {
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            row: Vec::new(),
            key_len: 0,
        };
        reader.step()?;
        Ok(reader)
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.row[..self.key_len]
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.row[self.key_len..]
    }

    /// Moves to the next row. Returns false at the end.
    fn step(&mut self) -> io::Result<bool> {
        let mut lens = [0; 8];
        if self.file.fill_buf()?.is_empty() {
            return Ok(false);
        }
        self.file.read_exact(&mut lens)?;
        let [key_len, value_len] = [&lens[..4], &lens[4..]]
            .map(|len| u32::from_le_bytes(len.try_into().expect("four bytes")) as usize);
        self.key_len = key_len;
        self.row.resize(key_len + value_len, 0);
        self.file.read_exact(&mut self.row)?;
        Ok(true)
    }
}

/// All rows of several runs in the order of their keys.
#[derive(Default)]
pub(super) struct Merge {
    runs: BinaryHeap<ByKey>,
}

/// Reverses the order, so that the top of the heap has the smallest key.
struct ByKey(RunReader);

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        other.0.key().cmp(self.0.key())
    }
}

impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for ByKey {}

impl Merge {
    pub(super) fn add(&mut self, run: RunReader) {
        self.runs.push(ByKey(run));
    }

    /// The run that is at the smallest key.
    pub(super) fn first(&self) -> Option<&RunReader> {
        self.runs.peek().map(|run| &run.0)
    }

    /// Moves over the smallest key.
    pub(super) fn step(&mut self) -> io::Result<()> {
        if let Some(mut first) = self.runs.peek_mut()
            && !first.0.step()?
        {
            PeekMut::pop(first);
        }
        Ok(())
    }
}
