//! The state that the consensus threads share with each other and with the callers of `Consensus`.
//!
//! | file | contains |
//! |---|---|
//! | `raft_status` | leader, term, indexes, and when contact was lost |
//! | `membership` | whether this member is alone, a learner, or removed |
//! | `lifecycle` | whether it has caught up, is stopping, or has failed |
//! | `serving_state` | whether it can serve its clients |
//! | `damage` | what is wrong with its files |
//! | `lease_entries` | the grants and revocations that are not applied yet |
//!
//! This file has the checks that need state from more than one of those files.

mod damage;
mod lease_entries;
mod lifecycle;
mod membership;
mod raft_status;
mod serving_state;

use std::sync::atomic::{AtomicU64, Ordering};

use super::queues::callers::CallerQueues;
use crate::cluster::turns::Turns;
use crate::state::machine::Conf;
use damage::SharedDamage;
use lease_entries::LeaseEntries;
use lifecycle::Lifecycle;
use membership::Membership;
pub(crate) use raft_status::GroupStatus;
use raft_status::RaftStatus;
use serving_state::SharedServingState;

pub(super) struct SharedState {
    pub(super) raft: RaftStatus,
    pub(super) membership: Membership,
    pub(super) lifecycle: Lifecycle,
    pub(super) serving_state: SharedServingState,
    pub(super) damage: SharedDamage,
    pub(super) waiting: CallerQueues,
    pub(super) lease_entries: LeaseEntries,
    /// `None` without `--stele-take-turns`.
    pub(super) turns: Option<Turns>,
    /// The latest term whose first entry is applied.
    opened_term: AtomicU64,
}

impl SharedState {
    /// A member without peers must apply its log before it accepts proposals. A member with peers
    /// accepts them at once, because it learns from the leader which entries are committed.
    pub(super) fn new(
        member_id: u64,
        term: u64,
        applied_index: u64,
        conf: &Conf,
        waiting: CallerQueues,
        turns: Option<Turns>,
    ) -> SharedState {
        let membership = Membership::new(member_id, conf);
        SharedState {
            raft: RaftStatus::new(term, applied_index),
            lifecycle: Lifecycle::new(membership.is_alone()),
            membership,
            serving_state: SharedServingState::default(),
            damage: SharedDamage::default(),
            waiting,
            lease_entries: LeaseEntries::default(),
            turns,
            opened_term: AtomicU64::new(0),
        }
    }

    pub(super) fn status(&self) -> GroupStatus {
        let is_learner = self.membership.is_learner();
        self.raft.status(is_learner)
    }

    /// Whether a read may skip the read index: this is the only member, it leads, and it
    /// has applied its whole log.
    ///
    /// `alone_term` is a term in which this member is the only one. It is set once the first entry
    /// of that term is applied, and is cleared before raft learns of a second member. If this
    /// member still leads that term when `leading_term` is read, it was both alone and the leader
    /// when `alone_term` was read. So no other member can have committed anything before this call.
    pub(super) fn may_read_alone(&self) -> bool {
        let term = self.membership.alone_term();
        term != 0 && term == self.raft.leading_term()
    }

    /// The current term, if this member leads it and has applied its first entry.
    pub(super) fn caught_up_leader_term(&self) -> Option<u64> {
        let term = self.opened_term.load(Ordering::Acquire);
        (term != 0 && term == self.raft.leading_term()).then_some(term)
    }

    /// Called when the first entry of `term` has been applied.
    pub(super) fn term_opened(&self, term: u64) {
        self.opened_term.store(term, Ordering::Release);
        if term >= self.raft.term() {
            self.lifecycle.set_caught_up();
        }
    }
}
