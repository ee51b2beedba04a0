//! What the threads of consensus share with each other and with every caller.
//!
//! | file | owns |
//! |---|---|
//! | `raft_status` | leader, term and indexes, lost contact |
//! | `membership` | whether this member is alone, a learner, or removed |
//! | `lifecycle` | catching up after a start, orderly stops, the latch that a failure closes |
//!
//! All of it is read without locks. The wait places of commands and readers lie
//! beside them (`threads::waiting`). Here stands only what needs two of these.

mod lifecycle;
mod membership;
mod raft_status;

use super::queues::callers::CallerQueues;
use crate::machine::Conf;
use lifecycle::Lifecycle;
use membership::Membership;
pub use raft_status::GroupStatus;
use raft_status::RaftStatus;

pub(super) struct SharedState {
    pub(super) raft: RaftStatus,
    pub(super) membership: Membership,
    pub(super) lifecycle: Lifecycle,
    /// What the drive loop has not taken yet.
    pub(super) waiting: CallerQueues,
}

impl SharedState {
    /// A member that is not alone has nothing to catch up with before it may
    /// speak: whoever leads says what is committed.
    pub(super) fn new(
        member_id: u64,
        term: u64,
        applied_index: u64,
        conf: &Conf,
        waiting: CallerQueues,
    ) -> SharedState {
        let membership = Membership::new(member_id, conf);
        SharedState {
            raft: RaftStatus::new(term, applied_index),
            lifecycle: Lifecycle::new(membership.is_alone()),
            membership,
            waiting,
        }
    }

    pub(super) fn status(&self) -> GroupStatus {
        let is_learner = self.membership.is_learner();
        self.raft.status(is_learner)
    }

    /// Whether all that was acknowledged so far, by anyone, is applied here:
    /// no other member exists, and this one leads and has applied what it
    /// found in its log.
    ///
    /// The alone term is a term that this member has opened by an entry it has
    /// applied, set while the machine knows no other member and cleared before
    /// raft hears of one. If it leads that same term, looked at afterwards, it
    /// led it in between too, so at the first look nobody else could have
    /// committed anything, or answered for it.
    pub(super) fn may_read_alone(&self) -> bool {
        let term = self.membership.alone_term();
        term != 0 && term == self.raft.leading_term()
    }

    /// An entry that opens `term` has been applied.
    pub(super) fn term_opened(&self, term: u64) {
        if term >= self.raft.term() {
            self.lifecycle.set_caught_up();
        }
    }
}
