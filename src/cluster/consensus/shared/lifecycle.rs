//! The stages of a member: it catches up, runs, and then stops or fails.
//!
//! Stages only move forward. After a failure no write is accepted (invariant 8 of
//! ARCHITECTURE.md).

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Running,
    /// Queued proposals are finished, and new ones refused.
    Stopping,
    /// A write, a sync or an apply has failed.
    Failed,
}

pub(in crate::cluster::consensus) struct Lifecycle {
    stage: watch::Sender<Stage>,
    /// Whether `stage` is past `Running`. This copy is cheap enough to read on every request.
    is_stopped: AtomicBool,
    /// True once an entry of the current term is applied, so that all writes from before this
    /// process started are visible. For a member with peers, it is true from the start.
    has_caught_up: AtomicBool,
    catching_up: watch::Sender<bool>,
}

impl Lifecycle {
    pub(super) fn new(must_catch_up: bool) -> Lifecycle {
        Lifecycle {
            stage: watch::Sender::new(Stage::Running),
            is_stopped: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(!must_catch_up),
            catching_up: watch::Sender::new(must_catch_up),
        }
    }

    pub(super) fn set_caught_up(&self) {
        if !self.has_caught_up.swap(true, Ordering::AcqRel) {
            self.catching_up.send_replace(false);
        }
    }

    /// Resolves when `has_caught_up` is true. Use it with a timeout.
    pub(in crate::cluster::consensus) async fn caught_up(&self) {
        if self.has_caught_up.load(Ordering::Acquire) {
            return;
        }
        let mut receiver = self.catching_up.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|catching_up| !catching_up).await;
    }

    /// Stops the member, and logs the first failure.
    pub(in crate::cluster::consensus) fn fail(&self, failure: impl std::fmt::Display) {
        if self.enter(Stage::Failed) {
            tracing::error!(%failure, "fatal error; this member accepts no more writes and stops");
        }
    }

    pub(in crate::cluster::consensus) fn begin_stop(&self) {
        self.enter(Stage::Stopping);
    }

    /// Advances to `stage`, and returns whether the stage has changed.
    fn enter(&self, stage: Stage) -> bool {
        self.is_stopped.store(true, Ordering::Release);
        self.stage.send_if_modified(|current| {
            let is_later = *current < stage;
            *current = stage.max(*current);
            is_later
        })
    }

    /// Whether new proposals are refused.
    pub(in crate::cluster::consensus) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(in crate::cluster::consensus) fn has_failed(&self) -> bool {
        self.is_stopped() && *self.stage.borrow() == Stage::Failed
    }

    pub(in crate::cluster::consensus) async fn failed(&self) {
        self.reached(Stage::Failed).await;
    }

    pub(in crate::cluster::consensus) async fn stopped(&self) {
        self.reached(Stage::Stopping).await;
    }

    async fn reached(&self, stage: Stage) {
        let mut receiver = self.stage.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|current| *current >= stage).await;
    }
}
