//! Decides when a running member verifies its files, and when it repairs them. It uses no I/O and no
//! clock.
//!
//! An error may be transient, so the member keeps verifying. **It repairs only what a verification has
//! confirmed, and an unreadable file only if that lasts for the grace period.**

use std::time::{Duration, Instant};

use crate::state::storage::FailureKind;

/// The pause between two verifications after an I/O error. Each begins with the file that has failed.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Wrong content seldom goes away, so the pause then doubles up to this.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The failures that no verification has cleared yet.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::node) struct Failures {
    pub(in crate::node) store: Option<FailureKind>,
    /// False after a single I/O error.
    pub(in crate::node) is_store_marked: bool,
    pub(in crate::node) log: Option<FailureKind>,
    /// A fetch ends in a restart, which would open the late volume. That may have another history.
    pub(in crate::node) is_below_late_volume: bool,
}

impl Failures {
    pub(super) fn is_empty(self) -> bool {
        self.store.is_none() && self.log.is_none()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum RepairAction {
    Wait,
    /// Verify the parts that have failed.
    Verify,
    /// Flush the store, and drop the log's old segments.
    RenewLog,
    /// Copy a peer's store, and restart on it.
    FetchStore,
}

pub(in crate::node) struct RepairRules {
    grace_period: Duration,
    /// `None` while the member is sound.
    trouble: Option<Trouble>,
}

struct Trouble {
    is_of_log: bool,
    began: Instant,
    pause: Duration,
    /// `None` during a verification, because the pause begins after it.
    verify_at: Option<Instant>,
}

impl RepairRules {
    pub(in crate::node) fn new(grace_period: Duration) -> RepairRules {
        RepairRules {
            grace_period,
            trouble: None,
        }
    }

    /// Finish each action before the next call.
    pub(in crate::node) fn decide(&mut self, failures: Failures, now: Instant) -> RepairAction {
        // The log comes first, because the restart on a new store must read it.
        let Some(kind) = failures.log.or(failures.store) else {
            self.trouble = None;
            return RepairAction::Wait;
        };
        assert!(kind.is_damage(), "{kind:?} must not start a repair");
        let may_pass = kind == FailureKind::Unreadable;

        // Another failure needs a verification and a grace period of its own.
        let is_of_log = failures.log.is_some();
        self.trouble
            .take_if(|trouble| trouble.is_of_log != is_of_log);
        let trouble = self.trouble.get_or_insert(Trouble {
            is_of_log,
            began: now,
            pause: Duration::ZERO,
            verify_at: Some(now),
        });

        if now >= *trouble.verify_at.get_or_insert(now + trouble.pause) {
            trouble.verify_at = None;
            trouble.pause = match may_pass {
                true => MIN_PAUSE,
                false => (2 * trouble.pause).clamp(MIN_PAUSE, MAX_PAUSE),
            };
            return RepairAction::Verify;
        }

        assert!(
            trouble.pause >= MIN_PAUSE,
            "a verification comes before any repair"
        );
        if may_pass && now < trouble.began + self.grace_period {
            RepairAction::Wait
        } else if failures.log.is_some() {
            RepairAction::RenewLog
        } else if failures.is_store_marked && !failures.is_below_late_volume {
            RepairAction::FetchStore
        } else {
            RepairAction::Wait
        }
    }
}
