//! Whether this member is behind the others in receiving and storing the log.
//!
//! **A member is behind once it has lacked a [timed](EntryTimer) entry for an election timeout, and until
//! it gets one in half that time.** A majority has each committed entry, so it is never behind.

use super::EntryTimer;

#[derive(Default)]
pub(in crate::cluster::consensus::replica) struct LogLag {
    timer: EntryTimer,
    is_behind: bool,
}

impl LogLag {
    /// `held` is the last entry that this member has made durable or has applied.
    pub(super) fn tick(&mut self, held: u64, committed: u64, election_ticks: u64) {
        if let Some(waited) = self.timer.tick(held, committed) {
            // During a long wait, the others may have written as much again.
            self.is_behind &= 2 * waited >= election_ticks && held < committed;
        }
        if self.timer.ticks() >= election_ticks {
            self.is_behind = true;
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }
}
