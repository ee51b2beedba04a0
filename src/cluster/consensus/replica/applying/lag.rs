//! Measures for how long committed entries wait until this member has applied them.
//!
//! The cause of the wait does not matter. It may be a store on a slow disk, or a long command.
//!
//! A member *keeps up* if no entry has waited for an election timeout during the last ten. A leader
//! is *behind* while an entry has waited for two. The gap between the two rules keeps the leader in
//! place when all members have the same trouble, although they do not have it at the same moments.

use crate::cluster::consensus::replica::serving_state::EntryTimer;

const BEHIND_TIMEOUTS: u64 = 2;

/// A store that is overloaded stalls once for each flush, which takes about ten syncs.
const KEEPING_UP_TIMEOUTS: u64 = 10;

#[derive(Default)]
pub(in crate::cluster::consensus::replica) struct ApplyLag {
    /// The leader's commit index in its last response to a read. A follower whose window is full gets
    /// no appends, and learns only from these responses that it is behind.
    pub(in crate::cluster::consensus::replica) read_index: u64,
    timer: EntryTimer,
    /// For how many more ticks this member does not count as keeping up.
    doubtful_ticks: u64,
}

impl ApplyLag {
    pub(in crate::cluster::consensus::replica) fn tick(
        &mut self,
        applied: u64,
        committed: u64,
        election_ticks: u64,
    ) {
        self.timer.tick(applied, committed);

        if self.ticks() >= election_ticks {
            self.doubtful_ticks = KEEPING_UP_TIMEOUTS * election_ticks;
        } else {
            self.doubtful_ticks = self.doubtful_ticks.saturating_sub(1);
        }
    }

    /// For how long the timed entry has waited so far.
    pub(in crate::cluster::consensus::replica) fn ticks(&self) -> u64 {
        self.timer.ticks()
    }

    pub(in crate::cluster::consensus::replica) fn keeps_up(&self) -> bool {
        self.doubtful_ticks == 0
    }

    pub(in crate::cluster::consensus::replica) fn is_behind(&self, election_ticks: u64) -> bool {
        self.ticks() >= BEHIND_TIMEOUTS * election_ticks
    }
}
