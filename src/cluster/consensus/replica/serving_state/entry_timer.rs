//! Measures how long this member needs to get to a committed entry.
//!
//! One entry is timed at a time: the last committed one, from when the member reached the previous one.
//! Under heavy writes a member nearly always lacks the newest entry, but never the same one for long.

#[derive(Default)]
pub(in crate::cluster::consensus::replica) struct EntryTimer {
    /// The entry whose wait is measured.
    index: u64,
    ticks: u64,
}

impl EntryTimer {
    /// Returns the whole wait of the timed entry, if the member has now reached that entry.
    pub(in crate::cluster::consensus::replica) fn tick(
        &mut self,
        reached: u64,
        committed: u64,
    ) -> Option<u64> {
        let mut ended_wait = None;
        if reached >= self.index {
            ended_wait = Some(self.ticks);
            self.index = committed;
            self.ticks = 0;
        }

        if reached < self.index {
            self.ticks += 1;
        }
        ended_wait
    }

    /// For how long the timed entry has waited so far.
    pub(in crate::cluster::consensus::replica) fn ticks(&self) -> u64 {
        self.ticks
    }
}
