//! The thread that keeps the log short.
//!
//! It flushes the store when the apply thread asks. Entries that were applied before the flush
//! began are then durable without the log (invariant 9 in ARCHITECTURE.md). The drive loop, which
//! runs raft, trims these entries unless a peer needs them. This thread deletes their segments the
//! next time it wakes.
//!
//! A flush writes some tens of megabytes. It blocks neither the apply thread nor log writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::consensus::queues::channel::{Receiver, RecvTimeoutError, Sender};
use crate::consensus::queues::inbox::DriveEvent;
use crate::consensus::shared::SharedState;
use crate::storage::{Engine, StorageError};
use crate::wal::{Wal, WalError};

/// The interval between checks while no flush is requested.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// Files that a compaction has made obsolete are deleted within this many idle checks.
const CHECKS_PER_FILE_DROP: u32 = 4;

/// When writes pause, the store is flushed once its unflushed bytes, multiplied by the number of
/// idle checks in the pause, reach this value. So a full memtable is flushed soon and a smaller one
/// later. At most `LONGEST_PAUSE` checks count, so a memtable below a quarter of this size is not
/// flushed: it does not slow reads, and would only make a small file.
const WORTH_A_FLUSH_BYTES: u64 = 4 << 20;
const LONGEST_PAUSE: u64 = 4;

#[derive(Debug, Error)]
enum TrimFailure {
    #[error("flushing the store: {0}")]
    Flush(#[from] StorageError),
    #[error(transparent)]
    Log(#[from] WalError),
}

pub(super) struct Trimmer {
    pub(super) engine: Arc<Engine>,
    pub(super) log: Arc<Wal>,
    pub(super) requests: Receiver<u64>,
    pub(super) drive: Sender<DriveEvent>,
    pub(super) shared: Arc<SharedState>,
}

/// Detects a pause in writing.
#[derive(Default)]
struct IdleChecks {
    count: u32,
    unflushed_bytes: u64,
    /// Consecutive checks without a write.
    pause: u64,
}

impl IdleChecks {
    fn record(&mut self, unflushed_bytes: u64) {
        self.count = self.count.wrapping_add(1);
        self.pause = if unflushed_bytes == self.unflushed_bytes {
            (self.pause + 1).min(LONGEST_PAUSE)
        } else {
            0
        };
        self.unflushed_bytes = unflushed_bytes;
    }

    fn is_worth_a_flush(&self) -> bool {
        self.unflushed_bytes * self.pause >= WORTH_A_FLUSH_BYTES
    }
}

impl Trimmer {
    /// Runs until the apply thread ends or something fails.
    pub(super) fn run(self) {
        if let Err(failure) = self.serve() {
            self.shared.lifecycle.fail(failure);
        }
    }

    fn serve(&self) -> Result<(), TrimFailure> {
        let mut checks = IdleChecks::default();
        loop {
            let request = self.requests.recv_until(Instant::now() + IDLE_CHECK);
            if !self.engine.is_log_held() {
                self.log.purge()?;
            }
            match request {
                Ok(applied) => self.flush(applied)?,
                Err(RecvTimeoutError::Timeout) => {
                    self.flush_if_useful(&mut checks)?;
                    self.engine.merge_if_listed()?;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Flushes the store even though the apply thread has not asked, for two reasons. First, files
    /// that a compaction has made obsolete are not deleted until a flush. Second, range reads are
    /// slow on a memtable with many versions of its keys, and RocksDB by itself would not flush
    /// that memtable until the next write.
    fn flush_if_useful(&self, checks: &mut IdleChecks) -> Result<(), TrimFailure> {
        checks.record(self.engine.unflushed_bytes());
        let frees_files =
            checks.count.is_multiple_of(CHECKS_PER_FILE_DROP) && self.engine.has_droppable_files();
        if checks.is_worth_a_flush() || frees_files {
            self.engine.flush()?;
        }
        Ok(())
    }

    fn flush(&self, applied: u64) -> Result<(), TrimFailure> {
        self.engine.flush()?;
        tracing::debug!(index = applied, "flushed the store");
        // Sending fails if the drive loop has ended. The log is then trimmed at shutdown or at the
        // next startup.
        let _ = self.drive.send(DriveEvent::Flushed(applied));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_is_unflushed_the_longer_a_pause_must_be() {
        let checks_until_flush = |unflushed_bytes| {
            let mut checks = IdleChecks::default();
            checks.record(unflushed_bytes - 1);
            (0..10).find(|_| {
                checks.record(unflushed_bytes);
                checks.is_worth_a_flush()
            })
        };
        // The first check sees the byte count change, so it does not count as a pause.
        assert_eq!(checks_until_flush(64 << 20), Some(1));
        assert_eq!(checks_until_flush(2 << 20), Some(2));
        assert_eq!(checks_until_flush(1 << 20), Some(4));
        assert_eq!(checks_until_flush((1 << 20) - 1), None);
    }
}
