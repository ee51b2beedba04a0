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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers::requests::SpaceReport;

    const OWN: Identity = Identity {
        cluster_id: 7,
        member_id: 1,
    };

    /// The volume of this member's former self.
    const VOLUME: LateVolume = LateVolume {
        owner: Identity {
            cluster_id: 7,
            member_id: 9,
        },
        is_owner_removed: true,
    };

    const INDEX: u64 = 100;

    fn serving(member_id: u64) -> MemberReport {
        MemberReport {
            cluster_id: OWN.cluster_id,
            member_id,
            leader: 2,
            members: Vec::new(),
            is_damaged: false,
            applied_index: INDEX,
            state_bytes: 0,
            space: None,
            is_leaving: false,
            history_id: 0.into(),
            leadership: None,
        }
    }

    fn lagging(member_id: u64) -> MemberReport {
        MemberReport {
            applied_index: INDEX - 1,
            ..serving(member_id)
        }
    }

    /// Decides once for each of this member's commit indexes, with the steady time in between.
    fn actions(
        volume: LateVolume,
        voters: &[Option<MemberReport>],
        committed: [u64; 3],
    ) -> [MoveAction; 3] {
        let mut rules = MoveRules::new(OWN);
        let mut now = Instant::now();
        committed.map(|committed| {
            now += STEADY_TIME;
            rules.decide(Some(volume), voters, committed, now)
        })
    }

    #[test]
    fn a_member_announces_its_move_and_then_moves() {
        let voters = [Some(serving(2)), Some(serving(3))];
        let expected = [MoveAction::Stay, MoveAction::Announce, MoveAction::Move];
        assert_eq!(actions(VOLUME, &voters, [INDEX; 3]), expected);
    }

    #[test]
    fn a_member_stays_while_the_voters_lack_its_writes() {
        let voters = [Some(lagging(2)), Some(lagging(3))];
        assert_eq!(actions(VOLUME, &voters, [INDEX; 3]), [MoveAction::Stay; 3]);
    }

    /// After the move, only one member would have the last write.
    #[test]
    fn a_member_that_has_just_caught_up_stays_while_a_voter_lags() {
        let voters = [Some(serving(2)), Some(lagging(3))];
        let committed = [INDEX - 1, INDEX - 1, INDEX];
        assert_eq!(actions(VOLUME, &voters, committed), [MoveAction::Stay; 3]);
    }

    #[test]
    fn a_member_never_moves_onto_a_volume_that_may_have_another_history() {
        let voters = [Some(serving(2)), Some(serving(3))];
        let mut volumes = [VOLUME; 3];
        volumes[0].owner.cluster_id = 8;
        volumes[1].owner = OWN;
        volumes[2].is_owner_removed = false;
        for volume in volumes {
            let actions = actions(volume, &voters, [INDEX; 3]);
            assert_eq!(actions, [MoveAction::Stay; 3], "{volume:?}");
        }
    }

    #[test]
    fn a_member_stays_unless_all_other_voters_serve_and_are_a_quorum() {
        let mut unfit = [3; 5].map(serving);
        unfit[0].cluster_id = 8;
        unfit[1].leader = 0;
        unfit[2].is_damaged = true;
        unfit[3].is_leaving = true;
        unfit[4].space = Some(SpaceReport {
            is_full: true,
            deletion_room_bytes: 0,
            connected: Vec::new(),
        });
        let mut cases = Vec::from(unfit.map(|unfit| vec![Some(serving(2)), Some(unfit)]));
        cases.push(vec![Some(serving(2)), None]);
        cases.push(vec![Some(serving(2))]);

        for voters in cases {
            let actions = actions(VOLUME, &voters, [INDEX; 3]);
            assert_eq!(actions, [MoveAction::Stay; 3], "{voters:?}");
        }
    }
}
