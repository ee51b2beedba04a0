//! The leader, the term, and the committed and applied indexes.
//!
//! The drive and apply threads write them, and any thread reads them without a lock. Reading all of
//! them is not atomic. The term and the indexes never decrease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::sync::watch;

use crate::metrics;

/// What this member knows of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupStatus {
    /// The leader's member id, 0 while none is known.
    pub leader: u64,
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub is_leader: bool,
    /// This member gets all entries and has no vote.
    pub is_learner: bool,
}

pub(in crate::cluster::consensus) struct RaftStatus {
    leader: AtomicU64,
    term: AtomicU64,
    /// The current term if this member is the leader, and 0 otherwise.
    leading_term: AtomicU64,
    /// A sequence lock for the three fields above.
    role_version: AtomicU64,
    leader_signal: watch::Sender<u64>,
    committed_index: AtomicU64,
    applied_index: AtomicU64,
    /// `leader_since_millis` and `out_of_contact_millis` count from this instant. In both, 0 means
    /// never.
    began: Instant,
    leader_since_millis: AtomicU64,
    out_of_contact_millis: AtomicU64,
}

impl RaftStatus {
    pub(super) fn new(term: u64, applied_index: u64) -> RaftStatus {
        RaftStatus {
            leader: AtomicU64::new(0),
            term: AtomicU64::new(term),
            leading_term: AtomicU64::new(0),
            role_version: AtomicU64::new(0),
            leader_signal: watch::Sender::new(0),
            committed_index: AtomicU64::new(applied_index),
            applied_index: AtomicU64::new(applied_index),
            began: Instant::now(),
            leader_since_millis: AtomicU64::new(0),
            out_of_contact_millis: AtomicU64::new(0),
        }
    }

    pub(super) fn status(&self, is_learner: bool) -> GroupStatus {
        let (leader, term, is_leader) = self.role();
        // Load the applied index first, so that it never exceeds the committed index.
        let applied_index = self.applied_index.load(Ordering::Acquire);
        GroupStatus {
            leader,
            term,
            committed_index: self.committed_index(),
            applied_index,
            is_leader,
            is_learner,
        }
    }

    pub(in crate::cluster::consensus) fn applied_index(&self) -> u64 {
        self.applied_index.load(Ordering::Acquire)
    }

    pub(in crate::cluster::consensus) fn committed_index(&self) -> u64 {
        self.committed_index.load(Ordering::Acquire)
    }

    pub(in crate::cluster::consensus) fn set_committed_index(&self, index: u64) {
        self.committed_index.store(index, Ordering::Release);
        metrics::SERVER_PROPOSALS_COMMITTED_TOTAL.set(index as i64);
    }

    pub(in crate::cluster::consensus) fn set_applied_index(&self, index: u64) {
        self.applied_index.store(index, Ordering::Release);
        metrics::SERVER_PROPOSALS_APPLIED_TOTAL.set(index as i64);
    }

    /// Must be called before any message is sent in the new role. Otherwise this member's vote
    /// could elect another leader while callers still see this member as the leader.
    pub(in crate::cluster::consensus) fn set_role(&self, leader: u64, term: u64, is_leader: bool) {
        let leading_term = if is_leader { term } else { 0 };
        // The version is odd during an update. There is only one writer.
        self.role_version.fetch_add(1, Ordering::SeqCst);
        self.leading_term.store(leading_term, Ordering::SeqCst);
        self.term.store(term, Ordering::SeqCst);
        let previous = self.leader.swap(leader, Ordering::SeqCst);
        self.role_version.fetch_add(1, Ordering::SeqCst);
        metrics::SERVER_HAS_LEADER.set(i64::from(leader != 0));
        metrics::SERVER_IS_LEADER.set(i64::from(is_leader));
        if leader != previous {
            if leader != 0 {
                metrics::SERVER_LEADER_CHANGES_SEEN_TOTAL.inc();
                self.leader_since_millis
                    .store(self.millis(Instant::now()), Ordering::Release);
            }
            self.leader_signal.send_replace(leader);
        }
    }

    /// Atomically reads the leader, the term and whether this member leads.
    fn role(&self) -> (u64, u64, bool) {
        loop {
            let version = self.role_version.load(Ordering::SeqCst);
            let leader = self.leader.load(Ordering::SeqCst);
            let term = self.term.load(Ordering::SeqCst);
            let leading_term = self.leading_term.load(Ordering::SeqCst);
            if version.is_multiple_of(2) && version == self.role_version.load(Ordering::SeqCst) {
                return (leader, term, leading_term != 0);
            }
            std::hint::spin_loop();
        }
    }

    /// The leader's member id, 0 while none is known.
    pub(in crate::cluster::consensus) fn leader(&self) -> u64 {
        self.leader.load(Ordering::SeqCst)
    }

    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    pub(super) fn leading_term(&self) -> u64 {
        self.leading_term.load(Ordering::SeqCst)
    }

    /// Resolves when `is_wanted` accepts the leader's id, which is 0 without a leader.
    pub(in crate::cluster::consensus) async fn wait_for_leader(
        &self,
        is_wanted: impl Fn(u64) -> bool,
    ) {
        let mut receiver = self.leader_signal.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|current| is_wanted(*current)).await;
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64 + 1
    }

    pub(in crate::cluster::consensus) fn set_out_of_contact(&self) {
        let now = self.millis(Instant::now());
        self.out_of_contact_millis.store(now, Ordering::Release);
    }

    /// Whether the current leader was elected after `start`, but less than `before_millis`
    /// milliseconds after it. etcd's `parseProposeCtxErr` makes the same check.
    pub(in crate::cluster::consensus) fn lost_leader_since(
        &self,
        start: Instant,
        before_millis: u64,
    ) -> bool {
        let elected = self.leader_since_millis.load(Ordering::Acquire);
        let start = self.millis(start);
        start < elected && start + before_millis > elected
    }

    /// Whether contact with the leader or a majority was lost after `start`. Always false while no
    /// leader is known.
    pub(in crate::cluster::consensus) fn lost_contact_since(&self, start: Instant) -> bool {
        let lost = self.out_of_contact_millis.load(Ordering::Acquire);
        self.leader() != 0 && lost >= self.millis(start)
    }
}
