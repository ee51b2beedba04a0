//! Bulk-loads rows into an empty state. The load writes SST files and ingests them, bypassing the
//! memtables.
//!
//! A column's files do not overlap, so they go directly to the last level and need no compaction.
//! Sorted input is written at once. Other rows are sorted into temporary *runs* and merged at the
//! end.
//!
//! Background threads, the *builders*, sort, compress and sync while the caller supplies more rows.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::runs;
use crate::state::storage::{Column, Engine, StorageError, options};

/// The size of the keys and values in one file. This also bounds the buffer of each column and each
/// builder. Tests use a small size to get several files.
const FILE_BYTES: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };

/// The number of files that are built concurrently. Supplying the rows is a third of the total
/// work, so the caller cannot keep more than two builders busy.
const BUILDERS: usize = 2;

/// Limit on files that are being built or synced. It is higher than [`BUILDERS`], because a file
/// that is only being synced holds no rows in memory.
const MAX_UNFINISHED_FILES: usize = 8;

/// Compared with LZ4's default acceleration, this saves 20% of the work and makes files 1% larger.
const LZ4_ACCELERATION: i32 = 4;

/// This is zlib's default. LZ4 ignores it, but RocksDB's API requires a value.
const WINDOW_BITS: i32 = -14;

/// A bulk load of all columns.
pub(crate) struct Bulk<'e> {
    engine: &'e Engine,
    /// The columns whose rows arrive sorted by key.
    ordered: &'static [Column],
    columns: [ColumnLoad; Column::ALL.len()],
    builders: VecDeque<JoinHandle<Result<(), StorageError>>>,
    /// A semaphore for builders: receive to acquire a permit, and send to release it.
    permits: Receiver<()>,
    permit_sender: SyncSender<()>,
    /// A counter for file names.
    files: usize,
}

/// A permit to keep one file's rows in memory.
struct BuilderPermit(SyncSender<()>);

impl Drop for BuilderPermit {
    fn drop(&mut self) {
        // Sending fails only if the load was abandoned.
        let _ = self.0.send(());
    }
}

/// A column's buffer and its files, including those that are still being written.
#[derive(Default)]
struct ColumnLoad {
    buffer: RowBuffer,
    tables: Vec<PathBuf>,
    runs: Vec<PathBuf>,
}

/// Buffered rows, in insertion order until they are sorted.
#[derive(Default)]
struct RowBuffer {
    bytes: Vec<u8>,
    rows: Vec<RowPosition>,
}

/// A row's position in the buffer. The value follows the key.
#[derive(Clone, Copy)]
struct RowPosition {
    start: usize,
    key_len: u32,
    value_len: u32,
}

impl RowBuffer {
    /// Adds a row; `fill` writes its value.
    fn push(&mut self, key: &[u8], fill: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.is_empty() {
            // Reserve the whole buffer at once. Growing it would copy the rows and fragment memory.
            self.bytes.reserve(FILE_BYTES + FILE_BYTES / 8);
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        fill(&mut self.bytes);
        let len = |len| u32::try_from(len).expect("a row is smaller than 4 GiB");
        self.rows.push(RowPosition {
            start,
            key_len: len(key.len()),
            value_len: len(self.bytes.len() - start - key.len()),
        });
    }

    fn sort(&mut self) {
        let RowBuffer { bytes, rows } = self;
        rows.sort_unstable_by_key(|row| &bytes[row.start..][..row.key_len as usize]);
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.rows.iter().map(|row| {
            let row_bytes = &self.bytes[row.start..][..(row.key_len + row.value_len) as usize];
            row_bytes.split_at(row.key_len as usize)
        })
    }
}

impl<'e> Bulk<'e> {
    /// Keys must be unique within a column, and must ascend in the `ordered` columns.
    pub(crate) fn new(engine: &'e Engine, ordered: &'static [Column]) -> Bulk<'e> {
        let (permit_sender, permits) = mpsc::sync_channel(BUILDERS);
        for _ in 0..BUILDERS {
            permit_sender.send(()).expect("the receiver exists");
        }
        Bulk {
            engine,
            ordered,
            columns: Default::default(),
            builders: VecDeque::new(),
            permits,
            permit_sender,
            files: 0,
        }
    }

    /// Adds a row whose value is the concatenation of `parts`. The row becomes readable after
    /// [`Bulk::finish`].
    pub(crate) fn put(
        &mut self,
        column: Column,
        key: &[u8],
        parts: &[&[u8]],
    ) -> Result<(), StorageError> {
        self.put_with(column, key, |value| {
            for part in parts {
                value.extend_from_slice(part);
            }
        })
    }

    /// Like `put`, but `fill` appends the value to the given buffer.
    pub(crate) fn put_with(
        &mut self,
        column: Column,
        key: &[u8],
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), StorageError> {
        let rows = &mut self.columns[column as usize].buffer;
        rows.push(key, fill);
        if rows.bytes.len() < FILE_BYTES {
            return Ok(());
        }
        if self.ordered.contains(&column) {
            self.begin_table(column)
        } else {
            self.begin_run(column)
        }
    }

    /// Ingests all rows. They are durable on return.
    pub(crate) fn finish(mut self) -> Result<(), StorageError> {
        for column in Column::ALL {
            // A column without runs has nothing to merge; its buffer is sorted in memory.
            if !self.columns[column as usize].runs.is_empty() {
                self.begin_run(column)?;
                self.wait_for_builders(0)?;
                self.merge(column)?;
            }
            self.columns[column as usize].buffer.sort();
            self.begin_table(column)?;
        }
        self.wait_for_builders(0)?;
        let mut moving = IngestExternalFileOptions::default();
        let generation = self.engine.generation();
        // RocksDB moves an ingested file by hard-linking it, which not every volume supports.
        let can_move = generation.has_hard_links();
        moving.set_move_files(can_move);
        for column in Column::ALL {
            let (db, paths) = (&generation.db, self.columns[column as usize].tables.clone());
            if !paths.is_empty() {
                db.ingest_external_file_cf_opts(generation.handle(column), &moving, paths)?;
                generation.gaps.forget(db.latest_sequence_number());
            }
        }
        if !can_move {
            for path in self.columns.iter().flat_map(|column| &column.tables) {
                fs::remove_file(path).map_err(|error| StorageError::files(path, &error))?;
            }
        }
        Ok(())
    }

    /// Starts writing a column's buffer, which must be sorted, to an SST file.
    fn begin_table(&mut self, column: Column) -> Result<(), StorageError> {
        let rows = std::mem::take(&mut self.columns[column as usize].buffer);
        if rows.rows.is_empty() {
            return Ok(());
        }
        let path = self.path(column, "table");
        let mut options = options::column(column, &self.engine.memory)?;
        options.set_compression_options(WINDOW_BITS, -LZ4_ACCELERATION, 0, 0);
        self.columns[column as usize].tables.push(path.clone());
        self.build(move |permit| {
            let mut writer = SstFileWriter::create(&options);
            writer.open(path)?;
            for (key, value) in rows.iter() {
                writer.put(key, value)?;
            }
            // Release the permit, so that the next file can be built while this one is synced.
            drop((rows, permit));
            Ok(writer.finish()?)
        })
    }

    /// Starts sorting a column's buffer into a run file.
    fn begin_run(&mut self, column: Column) -> Result<(), StorageError> {
        let mut rows = std::mem::take(&mut self.columns[column as usize].buffer);
        if rows.rows.is_empty() {
            return Ok(());
        }
        let path = self.path(column, "run");
        self.columns[column as usize].runs.push(path.clone());
        self.build(move |_permit| {
            rows.sort();
            let written = File::create(&path).and_then(|file| runs::write(file, rows.iter()));
            written.map_err(|error| StorageError::files(&path, &error))
        })
    }

    /// Merges a column's runs into SST files.
    fn merge(&mut self, column: Column) -> Result<(), StorageError> {
        let paths = std::mem::take(&mut self.columns[column as usize].runs);
        runs::merge(&paths, |key, value| {
            let rows = &mut self.columns[column as usize].buffer;
            rows.push(key, |row| row.extend_from_slice(value));
            if rows.bytes.len() >= FILE_BYTES {
                self.begin_table(column)?;
            }
            Ok(())
        })
    }

    /// Waits for a permit and runs `work` on a new thread.
    fn build(
        &mut self,
        work: impl FnOnce(BuilderPermit) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), StorageError> {
        self.wait_for_builders(MAX_UNFINISHED_FILES - 1)?;
        self.permits.recv().expect("`self` has a sender");
        let permit = BuilderPermit(self.permit_sender.clone());
        let builder = thread::Builder::new().spawn(move || work(permit));
        let failed = |error| StorageError::files(self.engine.generation().db.path(), &error);
        self.builders.push_back(builder.map_err(failed)?);
        Ok(())
    }

    /// Joins builder threads, oldest first. `left` is the number that may keep running.
    fn wait_for_builders(&mut self, left: usize) -> Result<(), StorageError> {
        while self.builders.len() > left {
            let outcome = self.builders.pop_front().expect("not empty").join();
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(())
    }

    /// A new path in the state's directory, so that ingesting the file needs no copy.
    fn path(&mut self, column: Column, kind: &str) -> PathBuf {
        let name = format!("{}-{}.{kind}", column.name(), self.files);
        self.files += 1;
        self.engine.generation().db.path().join(name)
    }
}

impl Drop for Bulk<'_> {
    /// Joins the builders, so that the caller can safely remove the directory after a failure.
    fn drop(&mut self) {
        for builder in self.builders.drain(..) {
            // Ignore the error. If any builders are left here, the load has already failed.
            let _ = builder.join();
        }
    }
}
