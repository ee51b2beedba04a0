//! Sorted runs of a bulk load: temporary files of rows, and their merge.
//!
//! A row is the length of its key (4 bytes), the length of its value (4), the key and the
//! value. The files are never synced.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;

use crate::state::storage::StorageError;

/// The read buffer of one run. Merging 2 GB takes about a hundred runs and 6 MB of buffers.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) fn write<'r>(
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

/// Visits the rows of all runs in key order, and deletes the files. No run may be empty.
pub(super) fn merge(
    paths: &[PathBuf],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut files = Vec::new();
    // The next key and value of each run, with the run's index.
    let mut heads = BinaryHeap::new();
    for (run, path) in paths.iter().enumerate() {
        let failed = |error| StorageError::files(path, &error);
        let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(path).map_err(failed)?);
        fs::remove_file(path).map_err(failed)?;
        let mut row = [Vec::new(), Vec::new()];
        read_row(&mut file, &mut row).map_err(failed)?;
        heads.push(Reverse((row, run)));
        files.push(file);
    }
    while let Some(mut head) = heads.peek_mut() {
        let Reverse((row, run)) = &mut *head;
        visit(&row[0], &row[1])?;
        let has_more = read_row(&mut files[*run], row);
        if !has_more.map_err(|error| StorageError::files(&paths[*run], &error))? {
            PeekMut::pop(head);
        }
    }
    Ok(())
}

/// Reads the next key and value. Returns false at the end of the file.
fn read_row(file: &mut BufReader<File>, row: &mut [Vec<u8>; 2]) -> io::Result<bool> {
    if file.fill_buf()?.is_empty() {
        return Ok(false);
    }
    let mut lens = [[0; 4]; 2];
    file.read_exact(lens.as_flattened_mut())?;
    for (part, len) in row.iter_mut().zip(lens) {
        part.resize(u32::from_le_bytes(len) as usize, 0);
        file.read_exact(part)?;
    }
    Ok(true)
}
