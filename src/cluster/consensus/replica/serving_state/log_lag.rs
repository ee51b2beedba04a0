//! Whether this member is behind the others in receiving and storing the log.
//!
//! One entry is timed at a time: the last committed one, from when the previous one arrived. **A
//! member is behind once it has lacked such an entry for an election timeout, and until it gets one
//! in half that time.** Under heavy writes a log nearly always lacks the newest entry, but never the same
//! one for long. A majority has each committed entry, so it is never behind.

#[derive(Default)]
pub(in crate::cluster::consensus::replica) struct LogLag {
    /// The entry whose wait is measured.
    index: u64,
    ticks: u64,
    is_behind: bool,
}

impl LogLag {
    /// `held` is the last entry that this member has made durable or has applied.
    pub(super) fn tick(&mut self, held: u64, committed: u64, election_ticks: u64) {
        if held >= self.index {
            // During a long wait, the others may have written as much again.
            self.is_behind &= 2 * self.ticks >= election_ticks && held < committed;
            self.index = committed;
            self.ticks = 0;
        }

        if held < self.index {
            self.ticks += 1;
        }
        if self.ticks >= election_ticks {
            self.is_behind = true;
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }
}
