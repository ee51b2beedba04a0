//! Applies committed entries before this member's own log has synced them.
//!
//! A committed entry is durable on a majority, so no client needs to wait for this member's disk.
//! Acknowledgements and votes still do. The caller must keep the store's files from overtaking the
//! log. docs/internals/replication.md has the argument.

use super::{Cancellable, Replica, StoredLog};

/// While the unfinished log writes take more memory than this, entries wait for their sync. It
/// covers a stall of ten seconds at a thousand writes of 2 KB a second.
pub(super) const MAX_UNSYNCED_BYTES: usize = 64 << 20;

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// From now on, an output may apply entries after [`Replica::durable_index`].
    pub(in crate::cluster::consensus) fn enable_early_apply(&mut self) {
        self.has_early_apply = true;
    }

    /// The index of the last entry that this member's log has synced.
    pub(in crate::cluster::consensus) fn durable_index(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }

    /// The index up to which committed entries may go to the machine now.
    pub(super) fn apply_limit(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        if self.applying.is_held() {
            self.applying.sent()
        } else if log.persisted < log.committed && self.may_apply_early() {
            // Later entries have no log write yet. They follow in the next output.
            log.unstable.offset - 1
        } else {
            log.persisted
        }
    }

    pub(super) fn may_apply_early(&self) -> bool {
        let raft = &self.node.raft;
        let durable_index = self.durable_index();
        // Once the disk has an entry of this term, the unfinished writes replace nothing. And a new
        // member that serves clients and then crashes is not taken for a wiped one (`log_loss`).
        let has_synced_in_term = raft.raft_log.match_term(durable_index, raft.term);

        self.has_early_apply
            && has_synced_in_term
            && !self.is_sole_voter()
            && !self.applying.may_have_conf_after(durable_index)
            && self.backlog.bytes() <= MAX_UNSYNCED_BYTES
    }
}
