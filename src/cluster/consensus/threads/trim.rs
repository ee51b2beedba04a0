//! The thread that keeps the log short.
//!
//! It flushes the store when the apply thread asks. Entries that were applied before the flush
//! began are then durable without the log (invariant 9 in ARCHITECTURE.md). The drive loop, which
//! runs raft, trims these entries unless a peer needs them. This thread recycles or deletes their
//! segments at once. That can delay a sync of the log by milliseconds. If it came some time after a
//! burst of writes, it would delay the next client.
//!
//! A flush writes some tens of megabytes. It does not block log writes. It blocks the apply
//! thread if that needs RocksDB's mutex during one of its syncs, or if the memtables run out.

use std::sync::Arc;
use std::time::Duration;

use flume::{Receiver, RecvTimeoutError, Sender};
use thiserror::Error;
use tokio::sync::oneshot;

use crate::cluster::consensus::queues::callers::CallerQueues;
use crate::cluster::consensus::queues::inbox::DriveEvent;
use crate::cluster::consensus::shared::SharedState;
use crate::formats::wal::{Wal, WalError};
use crate::state::storage::{Engine, StorageError};

/// The interval between checks while no flush is requested.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// Files that a compaction has made obsolete are deleted within this many idle checks.
const CHECKS_PER_FILE_DROP: u32 = 4;

/// When writes pause, the store is flushed once its unflushed bytes, multiplied by the number of
/// idle checks in the pause, reach this value. So a full memtable is flushed soon and a smaller one
/// later. At most `LONGEST_PAUSE` checks count, so a memtable below a quarter of this size waits for
/// [`MAX_UNFLUSHED_CHECKS`]: it does not slow reads, and would only make a small file.
const WORTH_A_FLUSH_BYTES: u64 = 4 << 20;
const LONGEST_PAUSE: u64 = 4;

/// Any change is flushed after this many checks, which take an hour. Until then, the raft log
/// has its only copy on this disk. Each flush makes new files, so a shorter time would make many.
const MAX_UNFLUSHED_CHECKS: u32 = 7200;

#[derive(Debug, Error)]
enum TrimFailure {
    #[error("cannot flush the store: {0}")]
    Flush(#[from] StorageError),
    #[error(transparent)]
    Log(#[from] WalError),
}

pub(super) struct Trimmer {
    pub(super) engine: Arc<Engine>,
    pub(super) log: Arc<Wal>,
    pub(super) requests: Receiver<u64>,
    pub(super) drive: Sender<DriveEvent>,
}

/// Detects a pause in writing.
#[derive(Default)]
struct IdleChecks {
    count: u32,
    unflushed_bytes: u64,
    /// Consecutive checks without a write.
    pause: u64,
    /// Checks since the oldest unflushed write.
    age: u32,
}

impl IdleChecks {
    fn record(&mut self, unflushed_bytes: u64) {
        self.count = self.count.wrapping_add(1);
        self.pause = if unflushed_bytes == self.unflushed_bytes {
            (self.pause + 1).min(LONGEST_PAUSE)
        } else {
            0
        };
        let was_flushed = unflushed_bytes == 0 || unflushed_bytes < self.unflushed_bytes;
        self.age = if was_flushed {
            0
        } else {
            self.age.saturating_add(1)
        };
        self.unflushed_bytes = unflushed_bytes;
    }

    fn is_worth_a_flush(&self) -> bool {
        self.unflushed_bytes * self.pause >= WORTH_A_FLUSH_BYTES || self.age >= MAX_UNFLUSHED_CHECKS
    }
}

impl Trimmer {
    /// Runs until the apply thread ends or something fails.
    pub(super) fn run(self, shared: &SharedState) {
        if let Err(failure) = self.serve(&shared.waiting) {
            shared.lifecycle.fail(failure);
        }
    }

    fn serve(&self, callers: &CallerQueues) -> Result<(), TrimFailure> {
        let mut checks = IdleChecks::default();
        loop {
            let is_held = self.engine.is_log_held();
            self.log.hold_spares(is_held);
            if !is_held {
                self.log
                    .recycle_all_but(self.engine.spared_log_segments())?;
            }
            match self.requests.recv_timeout(IDLE_CHECK) {
                Ok(applied) => self.flush_and_trim(applied, callers)?,
                Err(RecvTimeoutError::Timeout) => {
                    self.flush_if_useful(&mut checks)?;
                    self.engine.merge_if_listed()?;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Flushes the store even though the apply thread has not asked, for three reasons. First, files
    /// that a compaction has made obsolete are not deleted until a flush. Second, range reads are
    /// slow on a memtable with many versions of its keys, and RocksDB by itself would not flush
    /// that memtable until the next write. Third, damage to the raft log costs all unflushed writes.
    fn flush_if_useful(&self, checks: &mut IdleChecks) -> Result<(), TrimFailure> {
        checks.record(self.engine.unflushed_bytes());
        let frees_files =
            checks.count.is_multiple_of(CHECKS_PER_FILE_DROP) && self.engine.has_droppable_files();
        let is_due = match frees_files {
            true => self.engine.has_room_to_flush(),
            false => checks.is_worth_a_flush() && self.engine.has_spare_room_to_flush(),
        };
        if is_due {
            self.engine.flush()?;
            checks.age = 0;
        }
        Ok(())
    }

    fn flush_and_trim(&self, applied: u64, callers: &CallerQueues) -> Result<(), TrimFailure> {
        self.engine.flush()?;
        tracing::debug!(index = applied, "flushed the store");
        let (pending, trimmed) = oneshot::channel();
        // Sending fails if the drive loop has ended. The log is then trimmed at shutdown or at the
        // next startup.
        let _ = self.drive.send(DriveEvent::Flushed { applied, pending });
        // An event that is sent while the loop ends may stay in the channel forever.
        if callers.is_closed() {
            return Ok(());
        }
        // The drive loop sends no value. It drops `pending`, which ends this wait with an error.
        let _ = trimmed.blocking_recv();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flume::bounded;

    use super::*;
    use crate::cluster::consensus::tests::fixture::open_engine;
    use crate::formats::wal::tests::{OWNER, state};
    use crate::formats::wal::{Entry, WalSettings};
    use crate::state::log_id::LogId;

    #[test]
    fn trimmed_segments_are_deleted_before_the_next_flush() {
        let dir = tempfile::tempdir().unwrap();
        let settings = WalSettings {
            segment_bytes: 1024,
            ..WalSettings::on_disk(&dir.path().join("wal"))
        };
        let log = Arc::new(
            Wal::create(&settings, OWNER, LogId::default(), &state(1, 1, 0), &[]).unwrap(),
        );
        for index in 1..=3 {
            let entry = Entry {
                index,
                term: 1,
                data: vec![1; 1024].into(),
                ..Entry::default()
            };
            log.persist(None, &[entry], None).unwrap();
        }
        let ((flusher, requests), (drive, events)) = (bounded(2), bounded(1));
        let trimmer = Trimmer {
            engine: open_engine(dir.path()),
            log: log.clone(),
            requests,
            drive,
        };
        assert!(flusher.send(3).is_ok() && flusher.send(3).is_ok());
        drop(flusher);
        let serving = std::thread::spawn(move || trimmer.serve(&CallerQueues::new(1, 1)));
        let mut segments = Vec::new();
        while let Ok(DriveEvent::Flushed { applied, pending }) = events.recv() {
            let names = settings.dir.list().unwrap();
            segments.push(names.iter().filter(|name| name.ends_with(".wal")).count());
            log.trim(applied);
            drop(pending);
        }
        assert_eq!(segments, [3, 1]);
        serving.join().unwrap().unwrap();
    }

    #[test]
    fn a_flush_does_not_wait_for_a_drive_loop_that_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let settings = WalSettings::on_disk(&dir.path().join("wal"));
        let log = Wal::create(&settings, OWNER, LogId::default(), &state(1, 1, 0), &[]).unwrap();
        let ((_flusher, requests), (drive, unread)) = (bounded(1), bounded(1));
        let trimmer = Trimmer {
            engine: open_engine(dir.path()),
            log: Arc::new(log),
            requests,
            drive,
        };
        let callers = CallerQueues::new(1, 1);
        callers.close();

        trimmer.flush_and_trim(3, &callers).unwrap();
        assert_eq!(unread.len(), 1);
    }

    #[test]
    fn a_small_change_is_flushed_after_an_hour() {
        let time_until_flush = |unflushed_bytes: fn(u32) -> u32| {
            let mut checks = IdleChecks::default();
            let count = (1..10_000).find(|count| {
                checks.record(unflushed_bytes(*count).into());
                checks.is_worth_a_flush()
            });
            count.map(|count| (IDLE_CHECK * count).as_secs())
        };
        assert_eq!(time_until_flush(|_| 1), Some(3600));
        assert_eq!(time_until_flush(|count| count), Some(3600), "no pause");
        assert_eq!(time_until_flush(|_| 0), None);
        assert_eq!(
            time_until_flush(|count| 1 + count % 500),
            None,
            "other flushes"
        );
    }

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
