//! The log writes that the disk has not finished: their size, and the age of the running sync.
//!
//! The running sync is *overdue* by as much as it has taken longer than the previous one. So a disk
//! that is always slow is not overdue, and a disk that hangs soon is. Every rule about a bad disk
//! compares [`Backlog::overdue_ticks`] with a threshold. From a quarter of an election timeout on,
//! the disk is *late*.

use std::collections::VecDeque;

use super::writes::LogWrite;

/// Above this size a leader takes no more entries. It holds the commands that three members may have
/// in flight. A follower stops earlier, because its leader keeps the entries for it.
const MAX_BYTES: usize = 256 << 20;

/// The size of a write without its entries, and of an entry without its data, rounded up.
const WRITE_BYTES: usize = 4096;
const ENTRY_BYTES: usize = 256;

/// No sync of more than this many election timeouts counts as usual. Most writes would time out.
const MAX_USUAL_TIMEOUTS: u64 = 3;

/// Invariants: `bytes` is the sum of `writes`, and `sync_ticks` is 0 while there are no writes.
#[derive(Default)]
pub(super) struct Backlog {
    writes: VecDeque<Unfinished>,
    bytes: usize,
    /// The age of the running sync.
    sync_ticks: u64,
    last_sync_ticks: u64,
}

struct Unfinished {
    number: u64,
    bytes: usize,
    /// False if the write only carries messages.
    needs_sync: bool,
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
    }

    /// Records that the write with this number is durable, along with all earlier writes.
    pub(super) fn finish(&mut self, number: u64) {
        let count = self.writes.partition_point(|write| write.number <= number);
        let ticks = std::mem::take(&mut self.sync_ticks);
        for write in self.writes.drain(..count) {
            self.bytes -= write.bytes;
            if write.needs_sync {
                self.last_sync_ticks = ticks;
            }
        }
        debug_assert_eq!(self.writes.is_empty(), self.bytes == 0);
    }

    pub(super) fn tick(&mut self) {
        if !self.writes.is_empty() {
            self.sync_ticks += 1;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    /// The age of the running sync, or 0.
    pub(super) fn sync_ticks(&self) -> u64 {
        self.sync_ticks
    }

    pub(super) fn last_sync_ticks(&self) -> u64 {
        self.last_sync_ticks
    }

    pub(super) fn overdue_ticks(&self, election_ticks: u64) -> u64 {
        let usual = self
            .last_sync_ticks
            .min(MAX_USUAL_TIMEOUTS * election_ticks);
        self.sync_ticks.saturating_sub(usual)
    }
}
