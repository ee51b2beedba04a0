//! The log writes that the disk has not finished: their size, and what they reveal about the disk.
//!
//! A long sync alone proves nothing, because all disks may be as slow. The disk is *overtaken* if
//! the other members have committed an entry that is no older than the running sync. A majority has
//! then done in less time what this member is still doing.

use std::collections::VecDeque;

use super::writes::LogWrite;

/// Above this size the member takes no more entries. It holds the commands that three members may
/// have in flight.
const MAX_BYTES: usize = 256 << 20;

/// The size of a write without its entries, and of an entry without its data, rounded up.
const WRITE_BYTES: usize = 4096;
const ENTRY_BYTES: usize = 256;

/// A full backlog has at most this many writes, apart from later votes.
pub(in crate::cluster::consensus) const MAX_WRITES: usize = MAX_BYTES / WRITE_BYTES;

/// Invariants: `bytes` is the sum of `writes`, and `sync` is set exactly while there are writes.
#[derive(Default)]
pub(super) struct Backlog {
    writes: VecDeque<Unfinished>,
    bytes: usize,
    sync: Option<RunningSync>,
    last_sync_ticks: u64,
}

struct Unfinished {
    number: u64,
    bytes: usize,
    /// False if the write only carries messages.
    needs_sync: bool,
}

#[derive(Default)]
struct RunningSync {
    ticks: u64,
    /// The first entry that has arrived since the sync began.
    first_new_index: Option<u64>,
    overtaken_ticks: u64,
}

impl Backlog {
    pub(super) fn add(&mut self, write: &LogWrite) {
        let entries = write
            .entries
            .iter()
            .map(|entry| ENTRY_BYTES + entry.data.len());
        let bytes = WRITE_BYTES + entries.sum::<usize>();
        self.writes.push_back(Unfinished {
            number: write.number,
            bytes,
            needs_sync: !write.entries.is_empty() || write.hard_state.is_some(),
        });
        self.bytes += bytes;
        let sync = self.sync.get_or_insert_default();
        let first = write.entries.first().map(|entry| entry.index);
        sync.first_new_index = sync.first_new_index.or(first);
    }

    /// Records that the write with this number is durable, along with all earlier writes.
    pub(super) fn finish(&mut self, number: u64) {
        let count = self.writes.partition_point(|write| write.number <= number);
        let ticks = self.sync_ticks();
        for write in self.writes.drain(..count) {
            self.bytes -= write.bytes;
            if write.needs_sync {
                self.last_sync_ticks = ticks;
            }
        }
        self.sync = (!self.writes.is_empty()).then(RunningSync::default);
    }

    pub(super) fn tick(&mut self, committed: u64) {
        if let Some(sync) = &mut self.sync {
            let is_overtaken = sync.first_new_index.is_some_and(|index| index <= committed);
            sync.ticks += 1;
            sync.overtaken_ticks += u64::from(is_overtaken);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    /// The age of the running sync, or 0.
    pub(super) fn sync_ticks(&self) -> u64 {
        self.sync.as_ref().map_or(0, |sync| sync.ticks)
    }

    pub(super) fn last_sync_ticks(&self) -> u64 {
        self.last_sync_ticks
    }

    /// For how long the running sync has been overtaken, or 0.
    pub(super) fn overtaken_ticks(&self) -> u64 {
        self.sync.as_ref().map_or(0, |sync| sync.overtaken_ticks)
    }
}
