//! Decides whether a running member moves onto a volume that was mounted late. It uses no I/O and no
//! clock.
//!
//! A member that moves gives up its log, and joins again under a new id. **So it moves only onto the
//! volume of a former member of its own cluster, and only while all other voters serve, have the
//! cluster's writes, and are a quorum.**
//! Any other volume may have another history, and only a person chooses between two.
//!
//! Two members must not each count on the other. So a member first tells its peers that it is
//! leaving, and then asks them once more. At least one of the two then sees the other's notice.

use std::time::{Duration, Instant};

use crate::cluster::peers::requests::MemberReport;
use crate::node::repair::planted::is_planted;
use crate::state::machine::members::Identity;

/// The move must have been safe for this long, so that a cluster which has just recovered is left alone.
const STEADY_TIME: Duration = Duration::from_secs(2);

/// A complete data directory at the path of this member's.
#[derive(Debug, Clone, Copy)]
pub(in crate::node) struct LateVolume {
    pub(in crate::node) owner: Identity,
    /// Whether this member's cluster has removed a member with the owner's id.
    pub(in crate::node) is_owner_removed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum MoveAction {
    Stay,
    /// Ask once more, now that [`MoveRules::is_leaving`].
    Announce,
    /// Restart on the volume.
    Move,
}

pub(in crate::node) struct MoveRules {
    own: Identity,
    safe_since: Option<Instant>,
    has_announced: bool,
    /// The highest commit index that was known at the previous decision, before the voters were asked.
    earlier_committed: u64,
}

impl MoveRules {
    pub(in crate::node) fn new(own: Identity) -> MoveRules {
        MoveRules {
            own,
            safe_since: None,
            has_announced: false,
            earlier_committed: 0,
        }
    }

    /// What to report as [`MemberReport::is_leaving`] until the next decision.
    pub(in crate::node) fn is_leaving(&self) -> bool {
        self.has_announced && !is_planted!(NoAnnouncement)
    }

    /// Unless this is true, the peers need not be asked.
    pub(in crate::node) fn is_of_own_history(&self, volume: LateVolume) -> bool {
        volume.owner.cluster_id == self.own.cluster_id
            && volume.owner.member_id != self.own.member_id
            && volume.is_owner_removed
    }

    /// `voters` has each other voter's reply. They must have been asked after the previous action.
    pub(in crate::node) fn decide(
        &mut self,
        volume: Option<LateVolume>,
        voters: &[Option<MemberReport>],
        committed: u64,
        now: Instant,
    ) -> MoveAction {
        let reports = || voters.iter().flatten();

        // A voter that lags lacks acknowledged writes. This member's own index alone would not show
        // that, because it may have lagged too.
        let applied = reports().map(|report| report.applied_index);
        let highest = applied.fold(committed, u64::max);
        let needed_index = std::mem::replace(&mut self.earlier_committed, highest);

        let serves = |report: &&MemberReport| {
            let is_full = report.space.as_ref().is_some_and(|space| space.is_full);
            report.cluster_id == self.own.cluster_id
                && report.leader != 0
                && !report.is_damaged
                && !is_full
                && (report.applied_index >= needed_index || is_planted!(MoveBesideLaggingVoter))
        };
        let first_leaving = reports()
            .filter(|report| report.is_leaving)
            .map(|report| report.member_id)
            .min();

        // Of two members that have announced, the one with the higher id gives way.
        let may_go_first =
            first_leaving.is_none_or(|id| self.has_announced && self.own.member_id < id);
        let is_safe = volume.is_some_and(|volume| self.is_of_own_history(volume))
            && reports().filter(serves).count() == voters.len()
            && voters.len() >= 2
            && may_go_first;
        if !is_safe {
            self.safe_since = None;
            self.has_announced = false;
            return MoveAction::Stay;
        }

        if now < *self.safe_since.get_or_insert(now) + STEADY_TIME {
            return MoveAction::Stay;
        }
        if !self.has_announced || first_leaving.is_some() {
            self.has_announced = true;
            return MoveAction::Announce;
        }
        assert!(
            reports().all(|report| !report.is_leaving),
            "members move one at a time"
        );
        MoveAction::Move
    }
}
