//! Writes batches on a background thread while the caller builds the next ones.

use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread::{self, JoinHandle};

use crate::state::storage::{Batch, Engine, StorageError};

/// One queued batch is enough to keep the thread busy.
const WAITING: usize = 1;

/// Writes batches in order. Dropping it without [`WriteBehind::finish`] still writes them all.
pub(crate) struct WriteBehind {
    engine: Arc<Engine>,
    /// The thread is started when the first batch is queued.
    thread: Option<Writing>,
}

/// The background thread and its queue. The thread exits when a write fails.
struct Writing {
    batches: SyncSender<Batch>,
    end: JoinHandle<Result<(), StorageError>>,
}

impl WriteBehind {
    pub(crate) fn new(engine: &Arc<Engine>) -> WriteBehind {
        WriteBehind {
            engine: Arc::clone(engine),
            thread: None,
        }
    }

    /// Queues a batch.
    ///
    /// # Errors
    /// May return the error of an earlier batch.
    pub(crate) fn write(&mut self, batch: Batch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return Ok(());
        }
        if self.thread.is_none() {
            self.thread = Writing::begin(&self.engine);
        }
        let Some(writing) = &self.thread else {
            return self.engine.write(batch);
        };
        match writing.batches.send(batch) {
            Ok(()) => Ok(()),
            Err(_) => self.finish(),
        }
    }

    /// Returns when everything is written.
    pub(crate) fn finish(&mut self) -> Result<(), StorageError> {
        let Some(Writing { batches, end }) = self.thread.take() else {
            return Ok(());
        };
        drop(batches);
        end.join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for WriteBehind {
    fn drop(&mut self) {
        // After a failed write the engine refuses all writes, so the next commit reports the error.
        let _ = self.finish();
    }
}

impl Writing {
    /// Returns `None` if no thread can be spawned.
    fn begin(engine: &Arc<Engine>) -> Option<Writing> {
        let (batches, waiting) = mpsc::sync_channel(WAITING);
        let engine = Arc::clone(engine);
        let write = move || {
            waiting
                .into_iter()
                .try_for_each(|batch| engine.write(batch))
        };
        let thread = thread::Builder::new().name("stele-sweep".into());
        let end = thread.spawn(write).ok()?;
        Some(Writing { batches, end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::{Column, Lookup as _, Settings};

    const ROWS: u32 = 100;

    fn write_rows(behind: &mut WriteBehind) -> Result<(), StorageError> {
        for row in 0..ROWS {
            let mut batch = Batch::new();
            batch.put(Column::Meta, b"last", &row.to_be_bytes());
            batch.put(Column::Meta, &row.to_be_bytes(), b"");
            behind.write(batch)?;
        }
        behind.finish()
    }

    #[test]
    fn batches_are_written_in_order_and_errors_come_back() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let engine = Arc::new(engine);
        write_rows(&mut WriteBehind::new(&engine)).unwrap();
        let last = engine.get(Column::Meta, b"last").unwrap().unwrap();
        assert_eq!(last[..], (ROWS - 1).to_be_bytes());
        let written = engine.scan_prefix(Column::Meta, b"\0").unwrap();
        assert_eq!(written.len(), ROWS as usize);

        engine.flush().unwrap();
        drop(engine);
        let closed = Engine::open_read_only(dir.path(), &Settings::default()).unwrap();
        write_rows(&mut WriteBehind::new(&Arc::new(closed))).unwrap_err();
    }
}
