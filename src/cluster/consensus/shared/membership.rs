//! Whether this member is alone, a learner, or removed.
//!
//! The apply thread updates this state before raft or any caller learns of a change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::{Notify, watch};

use crate::metrics;
use crate::state::machine::Conf;

pub(in crate::cluster::consensus) struct Membership {
    member_id: u64,
    is_learner: AtomicBool,
    is_alone: AtomicBool,
    /// The latest term whose first entry has been applied, or 0 if this member has peers.
    alone_term: AtomicU64,
    changed: Notify,
    removed: watch::Sender<bool>,
}

impl Membership {
    pub(super) fn new(member_id: u64, conf: &Conf) -> Membership {
        let membership = Membership {
            member_id,
            is_learner: AtomicBool::new(false),
            is_alone: AtomicBool::new(false),
            alone_term: AtomicU64::new(0),
            changed: Notify::new(),
            removed: watch::Sender::new(false),
        };
        membership.set(conf, 0);
        membership
    }

    pub(in crate::cluster::consensus) fn member_id(&self) -> u64 {
        self.member_id
    }

    /// Records a new member list. `opened_term` is the latest term whose first entry is applied.
    pub(in crate::cluster::consensus) fn set(&self, conf: &Conf, opened_term: u64) {
        let is_alone = conf.voters == [self.member_id] && conf.learners.is_empty();
        let alone_term = if is_alone { opened_term } else { 0 };
        self.alone_term.store(alone_term, Ordering::SeqCst);
        self.is_alone.store(is_alone, Ordering::Release);
        let is_learner = conf.learners.contains(&self.member_id);
        self.is_learner.store(is_learner, Ordering::Release);
        metrics::SERVER_IS_LEARNER.set(i64::from(is_learner));
        self.changed.notify_waiters();
    }

    /// Whether this is the only member in the state machine's member list.
    pub(in crate::cluster::consensus) fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Acquire)
    }

    pub(super) fn alone_term(&self) -> u64 {
        self.alone_term.load(Ordering::SeqCst)
    }

    pub(super) fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    pub(in crate::cluster::consensus) async fn learner_changed(&self, was_learner: bool) {
        loop {
            let changed = self.changed.notified();
            if self.is_learner() != was_learner {
                return;
            }
            changed.await;
        }
    }

    pub(in crate::cluster::consensus) fn set_removed(&self) {
        if !self.removed.send_replace(true) {
            tracing::warn!("this member has been removed from the cluster");
        }
    }

    pub(in crate::cluster::consensus) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Resolves if this member is removed.
    pub(in crate::cluster::consensus) async fn removed(&self) {
        let mut receiver = self.removed.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|is_removed| *is_removed).await;
    }
}
