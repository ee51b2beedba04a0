//! Bulk-loads an empty state. It writes SST files and ingests them, bypassing the memtables.
//!
//! A column's files do not overlap, so they go directly to the last level and need no compaction.
//! Sorted input is written at once. Other rows are sorted into temporary *runs* and merged at the
//! end.
//!
//! Background threads sort, compress and sync while the caller supplies more rows.

use super::runs::{self, RunReader};
use super::{Column, Engine, StorageError, options};
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};

/// The size of the keys and values in one file. This also bounds the buffer of each column and each
/// builder. Tests use a small size to get several files.
const FILE_BYTES: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };

/// Number of files that are built concurrently. More would not help, because the caller needs a
/// third of the total time to supply the rows.
const BUILDERS: usize = 2;

/// Limit on files that are being built or synced. Syncing is slow but needs none of our memory.
const FILES_UNDER_WAY: usize = 8;

/// Compared with LZ4's default, this saves 20% of the work and makes files 1% larger.
const LZ4_ACCELERATION: i32 = 4;

/// zlib's default. The API requires a value.
const WINDOW_BITS: i32 = -14;

/// A bulk load of all columns.
pub(crate) struct Bulk<'e> {
    engine: &'e Engine,
    /// The columns whose rows arrive sorted by key.
    ordered: &'static [Column],
    columns: [RowBuffer; Column::ALL.len()],
    builders: VecDeque<JoinHandle<Result<Built, StorageError>>>,
    /// A semaphore for builders: receive to acquire a permit, and send to release it.
    turns: Receiver<()>,
    turns_back: SyncSender<()>,
    tables: Vec<(Column, PathBuf)>,
    runs: Vec<(Column, PathBuf)>,
    /// A counter for file names.
    files: usize,
}

/// A permit to keep one file's rows in memory.
struct Turn(SyncSender<()>);

impl Drop for Turn {
    fn drop(&mut self) {
        // Sending fails only if the load was abandoned.
        let _ = self.0.send(());
    }
}

/// A file that a builder has written.
enum Built {
    Table(Column, PathBuf),
    Run(Column, PathBuf),
}

/// Buffered rows, in insertion order until they are sorted.
#[derive(Default)]
struct RowBuffer {
    bytes: Vec<u8>,
    rows: Vec<RowPlace>,
}

/// A row's position in the buffer. The value follows the key.
#[derive(Clone, Copy)]
struct RowPlace {
    start: usize,
    key_len: u32,
    value_len: u32,
}

impl RowBuffer {
    /// Adds a row; `fill` writes its value.
    fn push(&mut self, key: &[u8], fill: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.is_empty() {
            // Reserve it all at once. Repeated growth would copy the rows and fragment memory.
            self.bytes.reserve(FILE_BYTES + FILE_BYTES / 8);
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        fill(&mut self.bytes);
        let len = |len| u32::try_from(len).expect("a row is smaller than 4 GiB");
        self.rows.push(RowPlace {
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
        let (turns_back, turns) = mpsc::sync_channel(BUILDERS);
        for _ in 0..BUILDERS {
            let _ = turns_back.send(());
        }
        Bulk {
            engine,
            ordered,
            columns: Default::default(),
            builders: VecDeque::new(),
            turns,
            turns_back,
            tables: Vec::new(),
            runs: Vec::new(),
            files: 0,
        }
    }

    /// Adds a row whose value is the concatenation of `parts`. It can be read
    /// after [`Bulk::finish`].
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
        let rows = &mut self.columns[column as usize];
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
            // A column that fits in memory is sorted there.
            let has_runs = !self.ordered.contains(&column) && self.has_runs(column)?;
            if has_runs {
                self.begin_run(column)?;
                self.wait_for_builders(0)?;
                self.merge(column)?;
            }
            self.columns[column as usize].sort();
            self.begin_table(column)?;
        }
        self.wait_for_builders(0)?;
        let mut moving = IngestExternalFileOptions::default();
        let generation = self.engine.generation();
        // RocksDB moves a file by linking it.
        let can_move = generation.has_hard_links();
        moving.set_move_files(can_move);
        for column in Column::ALL {
            let tables = self.tables.iter().filter(|(of, _)| *of == column);
            let paths: Vec<&Path> = tables.map(|(_, path)| path.as_path()).collect();
            if !paths.is_empty() {
                let handle = generation.handle(column);
                generation
                    .db
                    .ingest_external_file_cf_opts(handle, &moving, paths)?;
            }
        }
        if !can_move {
            for (_, path) in &self.tables {
                fs::remove_file(path).map_err(|error| StorageError::files(path, &error))?;
            }
        }
        Ok(())
    }

    fn has_runs(&mut self, column: Column) -> Result<bool, StorageError> {
        self.wait_for_builders(0)?;
        Ok(self.runs.iter().any(|(of, _)| *of == column))
    }

    /// Starts writing a column's buffer, which must be sorted, to an SST file.
    fn begin_table(&mut self, column: Column) -> Result<(), StorageError> {
        let rows = std::mem::take(&mut self.columns[column as usize]);
        if rows.rows.is_empty() {
            return Ok(());
        }
        let path = self.path(column, "table");
        let mut options = options::column(column, &self.engine.memory)?;
        options.set_compression_options(WINDOW_BITS, -LZ4_ACCELERATION, 0, 0);
        self.build(move |turn| {
            build_table(&options, &path, rows, turn)?;
            Ok(Built::Table(column, path))
        })
    }

    /// Starts sorting a column's buffer into a run file.
    fn begin_run(&mut self, column: Column) -> Result<(), StorageError> {
        let mut rows = std::mem::take(&mut self.columns[column as usize]);
        if rows.rows.is_empty() {
            return Ok(());
        }
        let path = self.path(column, "run");
        self.build(move |_turn| {
            rows.sort();
            let written = File::create(&path).and_then(|file| runs::write(file, rows.iter()));
            written.map_err(|error| StorageError::files(&path, &error))?;
            Ok(Built::Run(column, path))
        })
    }

    /// Merges a column's runs into SST files.
    fn merge(&mut self, column: Column) -> Result<(), StorageError> {
        let runs = std::mem::take(&mut self.runs);
        let (of_column, others) = runs.into_iter().partition(|(of, _)| *of == column);
        self.runs = others;
        let paths: Vec<(Column, PathBuf)> = of_column;
        let mut merged = runs::Merge::default();
        for (_, path) in &paths {
            let run = RunReader::open(path).map_err(|error| StorageError::files(path, &error))?;
            merged.add(run);
        }
        let path = &paths[0].1;
        while let Some(run) = merged.first() {
            let rows = &mut self.columns[column as usize];
            rows.push(run.key(), |value| value.extend_from_slice(run.value()));
            if rows.bytes.len() >= FILE_BYTES {
                self.begin_table(column)?;
            }
            merged
                .step()
                .map_err(|error| StorageError::files(path, &error))?;
        }
        Ok(())
    }

    /// Waits for a permit and runs `work` on a new thread.
    fn build(
        &mut self,
        work: impl FnOnce(Turn) -> Result<Built, StorageError> + Send + 'static,
    ) -> Result<(), StorageError> {
        self.wait_for_builders(FILES_UNDER_WAY - 1)?;
        self.turns.recv().expect("we could send one ourselves");
        let turn = Turn(self.turns_back.clone());
        self.builders.push_back(thread::spawn(move || work(turn)));
        Ok(())
    }

    /// Waits until at most `left` builders remain.
    fn wait_for_builders(&mut self, left: usize) -> Result<(), StorageError> {
        while self.builders.len() > left {
            let first = self.builders.pop_front().expect("there are some");
            match first
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?
            {
                Built::Table(column, path) => self.tables.push((column, path)),
                Built::Run(column, path) => self.runs.push((column, path)),
            }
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
            // The caller has another error already.
            let _ = builder.join();
        }
    }
}

fn build_table(
    options: &Options,
    path: &Path,
    rows: RowBuffer,
    turn: Turn,
) -> Result<(), StorageError> {
    let mut writer = SstFileWriter::create(options);
    writer.open(path)?;
    for (key, value) in rows.iter() {
        writer.put(key, value)?;
    }
    // The next file can be made while this one is synced.
    drop((rows, turn));
    Ok(writer.finish()?)
}
