//! Decides the race between a caller that withdraws a command and the replica that gives it to raft.
//!
//! Clients repeat a write that was withdrawn, so only one side may win.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const QUEUED: u8 = 0;
const IN_RAFT: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The caller and the replica each have a clone.
#[derive(Clone, Default)]
pub(super) struct Ticket(Arc<AtomicU8>);

impl Ticket {
    /// Returns true if the command has not taken effect and never will.
    pub(super) fn withdraw(&self) -> bool {
        self.change(QUEUED, WITHDRAWN)
    }

    /// Returns whether raft may have the command.
    pub(super) fn claim(&self) -> bool {
        self.change(QUEUED, IN_RAFT)
    }

    /// Undoes the claim, once it is certain that the attempt can never commit.
    pub(super) fn release(&self) {
        assert!(self.change(IN_RAFT, QUEUED), "the ticket was claimed");
    }

    fn change(&self, from: u8, to: u8) -> bool {
        let order = Ordering::SeqCst;
        self.0.compare_exchange(from, to, order, order).is_ok()
    }
}
