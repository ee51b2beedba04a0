//! Filling an empty state: rows go into files that RocksDB takes over as they
//! are, past its memtables.
//!
//! The files of a column do not overlap, so they lie on the last level from the
//! beginning and nothing has to be compacted later. Rows that come in order are
//! written at once. Others are sorted in runs, files of our own beside the state,
//! and merged in the end.
//!
//! Sorting, compressing and syncing are done by threads, while the caller goes on.

use super::runs::{self, RunReader};
use super::{Column, Engine, StorageError, options};
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};

/// Rows of a file, keys included: what is in memory of a column at most, and by each
/// builder. In tests a few rows fill several files.
const FILE_BYTES: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };

/// Files whose rows are in memory. To make more at a time is of no use: to bring the rows
/// takes a third of the work.
const BUILDERS: usize = 2;

/// Files that are being made or synced. The disk takes a while, and no memory of ours.
const FILES_UNDER_WAY: usize = 8;

/// How much faster than by default LZ4 looks for repetitions: a fifth of the work is
/// left out, and files are a hundredth larger.
const LZ4_ACCELERATION: i32 = 4;

/// zlib's, as by default; the call wants it.
const WINDOW_BITS: i32 = -14;

/// Takes the rows of all columns.
pub(crate) struct Bulk<'e> {
    engine: &'e Engine,
    /// Those whose rows come in the order of their keys.
    ordered: &'static [Column],
    columns: [RowBuffer; Column::ALL.len()],
    builders: VecDeque<JoinHandle<Result<Built, StorageError>>>,
    /// One for each builder that may begin, and where they come back to.
    turns: Receiver<()>,
    turns_back: SyncSender<()>,
    tables: Vec<(Column, PathBuf)>,
    runs: Vec<(Column, PathBuf)>,
    /// To name the next file.
    files: usize,
}

/// Allows to have the rows of a file in memory.
struct Turn(SyncSender<()>);

impl Drop for Turn {
    fn drop(&mut self) {
        // Nobody waits for it when the work was given up.
        let _ = self.0.send(());
    }
}

/// What a thread has made.
enum Built {
    Table(Column, PathBuf),
    Run(Column, PathBuf),
}

/// Rows in memory, in the order in which they came or sorted.
#[derive(Default)]
struct RowBuffer {
    bytes: Vec<u8>,
    rows: Vec<RowPlace>,
}

/// Where a row lies in the bytes: its key, and its value behind that.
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
            // Growing piece by piece copies most rows, and leaves memory behind.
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

    /// Keys and values.
    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.rows.iter().map(|row| {
            let row_bytes = &self.bytes[row.start..][..(row.key_len + row.value_len) as usize];
            row_bytes.split_at(row.key_len as usize)
        })
    }
}

impl<'e> Bulk<'e> {
    /// No key may come twice. Those of the columns in `ordered` must ascend.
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

    /// The same of a row whose value `fill` appends to what it is given.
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

    /// Hands over everything, which is durable then.
    pub(crate) fn finish(mut self) -> Result<(), StorageError> {
        for column in Column::ALL {
            // What fits memory needs no run.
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

    /// Has the rows of a column, which are in order, made a table of RocksDB's.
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

    /// Has the rows of a column sorted and put aside.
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

    /// Makes tables of the runs of a column.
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

    /// Does a piece of work on a thread, once there is one to spare.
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

    /// Until at most `left` are at work.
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

    /// On the same file system as the state, so that a file need not be copied.
    fn path(&mut self, column: Column, kind: &str) -> PathBuf {
        let name = format!("{}-{}.{kind}", column.name(), self.files);
        self.files += 1;
        self.engine.generation().db.path().join(name)
    }
}

impl Drop for Bulk<'_> {
    /// Whoever gives up can remove the directory: nobody writes to it any more.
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
