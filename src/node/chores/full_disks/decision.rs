//! Decides what a member does about the voters' full disks. It uses no I/O and no clock.
//!
//! **A full voter raises the cluster's alarm if no majority is up and has room, and any voter clears it.**
//! A full leader hands over to a voter with room.

use std::time::{Duration, Instant};

use crate::cluster::consensus::GroupStatus;
use crate::cluster::peers::requests::SpaceReport;
use crate::cluster::space::MajorityRoom;
use crate::node::repair::planted::is_planted;

/// A handover that fails holds up writes for an election timeout, so it is not repeated at once.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);

/// The alarm is cleared after a majority has had room for this long. Members that lag have written by then.
const CLEAR_DELAY: Duration = Duration::from_secs(2);

/// Another voter, and its report if it has answered. etcd gives none.
#[derive(Clone)]
pub(in crate::node) struct Voter {
    pub(in crate::node) id: u64,
    pub(in crate::node) report: Option<SpaceReport>,
}

pub(in crate::node) struct FullDiskActions {
    /// Whether the cluster's alarm should be active. `None` leaves it as it is.
    pub(in crate::node) alarm: Option<bool>,
    /// This member should hand over its leadership to one of these voters, if there are any.
    pub(in crate::node) successors: Vec<u64>,
    pub(in crate::node) room: MajorityRoom,
}

/// Make new rules whenever the member has stopped asking for a while.
#[derive(Default)]
pub(in crate::node) struct FullDiskRules {
    /// Since when a majority has had room without a break.
    room_since: Option<Instant>,
    handover_failed_at: Option<Instant>,
    /// The voters of the last decision.
    earlier: Vec<Voter>,
}

/// What a member reports, given the report of its `disk`. A member that cannot catch up, because a
/// snapshot does not fit, writes nothing. So it has no room, however much of its reserve is left.
pub(in crate::node) fn report_of(disk: SpaceReport, is_stranded: bool) -> SpaceReport {
    if !is_stranded || is_planted!(StrandedHasRoom) {
        return disk;
    }
    SpaceReport {
        is_full: true,
        deletion_room_bytes: 0,
        ..disk
    }
}

impl FullDiskRules {
    pub(in crate::node) fn decide(
        &mut self,
        own: &SpaceReport,
        status: GroupStatus,
        mut voters: Vec<Voter>,
        now: Instant,
    ) -> FullDiskActions {
        self.keep_reports(own, &mut voters);
        let voters = &voters;
        let space = evaluate(own, voters);
        self.room_since = match space.has_room {
            Some(true) => self.room_since.or(Some(now)),
            _ => None,
        };
        let has_lasted = self
            .room_since
            .is_some_and(|since| now > since + CLEAR_DELAY);
        let alarm = match space.has_room {
            _ if status.is_learner => None,
            // A sole voter raises an alarm of its own.
            Some(false) if own.is_full && !voters.is_empty() => Some(true),
            Some(true) if has_lasted => Some(false),
            _ => None,
        };

        let is_paused = self
            .handover_failed_at
            .is_some_and(|at| now < at + HANDOVER_PAUSE);
        let mut successors = Vec::new();
        if own.is_full && status.is_leader && !is_paused {
            let can_lead = |voter: &&Voter| own.connected.contains(&voter.id) && !voter.is_full();
            successors.extend(voters.iter().filter(can_lead).map(|voter| voter.id));
        }

        let room = MajorityRoom {
            deletion_bytes: space.deletion_room_bytes,
            others_bytes: room_of_others(voters),
        };
        FullDiskActions {
            alarm,
            successors,
            room,
        }
    }

    pub(in crate::node) fn handover_failed(&mut self, now: Instant) {
        self.handover_failed_at = Some(now);
    }

    /// A connected voter that has not answered in time keeps its earlier report. Otherwise a full
    /// voter would count as having room whenever it is slow.
    fn keep_reports(&mut self, own: &SpaceReport, voters: &mut [Voter]) {
        for voter in &mut *voters {
            if voter.report.is_none()
                && own.connected.contains(&voter.id)
                && let Some(earlier) = self.earlier.iter().find(|earlier| earlier.id == voter.id)
            {
                voter.report.clone_from(&earlier.report);
            }
        }
        self.earlier = voters.to_vec();
    }
}

struct MajoritySpace {
    /// Whether a majority has disk space. It is `None` if that depends on an unreachable voter.
    has_room: Option<bool>,
    /// The most that a deletion may write without stopping a majority.
    deletion_room_bytes: u64,
}

/// The room that a majority without this member has reported.
fn room_of_others(others: &[Voter]) -> u64 {
    let reports = others.iter().filter_map(|voter| voter.report.as_ref());
    let roomy = reports.filter(|report| !report.is_full);
    let mut rooms: Vec<_> = roomy.map(|report| report.deletion_room_bytes).collect();
    rooms.sort_unstable();
    let majority = others.len().div_ceil(2) + 1;
    rooms.into_iter().nth_back(majority - 1).unwrap_or(0)
}

/// A voter is up if any member is connected to it, so one broken link raises no alarm.
fn evaluate(own: &SpaceReport, others: &[Voter]) -> MajoritySpace {
    let reports = others
        .iter()
        .filter_map(|voter| voter.report.as_ref())
        .chain([own]);
    let is_up = |voter: &&Voter| {
        reports
            .clone()
            .any(|report| report.connected.contains(&voter.id))
    };
    let up: Vec<_> = others.iter().filter(is_up).collect();
    let majority = others.len().div_ceil(2) + 1;

    // This member checks its own room for each deletion.
    let mut rooms = vec![u64::MAX];
    rooms.extend(up.iter().map(|voter| voter.deletion_room_bytes()));
    rooms.sort_unstable();
    let Some(&deletion_room_bytes) = rooms.iter().nth_back(majority - 1) else {
        // Without a quorum, nothing is written.
        return MajoritySpace {
            has_room: None,
            deletion_room_bytes: u64::MAX,
        };
    };

    let needed = majority - usize::from(!own.is_full);
    let possible = up.iter().filter(|voter| !voter.is_full());
    let certain = possible
        .clone()
        .filter(|voter| own.connected.contains(&voter.id));
    let has_room = if certain.count() >= needed {
        Some(true)
    } else if possible.count() < needed {
        Some(false)
    } else {
        None
    };
    MajoritySpace {
        has_room,
        deletion_room_bytes,
    }
}

impl Voter {
    fn is_full(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_full)
    }

    fn deletion_room_bytes(&self) -> u64 {
        self.report
            .as_ref()
            .map_or(u64::MAX, |report| report.deletion_room_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: u64 = 1;
    const ROOMY: u64 = 100;

    fn report(room: u64, connected: &[u64]) -> Option<SpaceReport> {
        Some(SpaceReport {
            is_full: room == FULL,
            deletion_room_bytes: room,
            connected: connected.to_vec(),
        })
    }

    /// The first report is the own one. The members' ids are their positions.
    fn space(reports: &[Option<SpaceReport>]) -> Option<(bool, u64)> {
        let others = (1..).zip(reports[1..].to_vec());
        let others: Vec<_> = others.map(|(id, report)| Voter { id, report }).collect();
        let space = evaluate(reports[0].as_ref().unwrap(), &others);
        space.has_room.zip(Some(space.deletion_room_bytes))
    }

    #[test]
    fn a_full_voter_that_is_slow_to_answer_stays_full() {
        let mut rules = FullDiskRules::default();
        let own = report(FULL, &[1, 2]).unwrap();
        for report_of_first in [report(FULL, &[0, 2]), None, None] {
            let reports = [report_of_first, report(ROOMY, &[0, 1])];
            let voters = (1..).zip(reports).map(|(id, report)| Voter { id, report });
            let status = GroupStatus::default();
            let actions = rules.decide(&own, status, voters.collect(), Instant::now());
            assert_eq!(actions.alarm, Some(true));
        }
    }

    #[test]
    fn a_majority_of_voters_must_be_up_and_have_room() {
        let full = || report(FULL, &[1, 2]);
        let roomy = || report(ROOMY, &[1, 2]);
        assert_eq!(space(&[full()]), Some((false, u64::MAX)));
        assert_eq!(space(&[full(), roomy()]), Some((false, ROOMY)));
        assert_eq!(space(&[full(), roomy(), roomy()]), Some((true, ROOMY)));
        assert_eq!(space(&[full(), full(), roomy()]), Some((false, ROOMY)));
        assert_eq!(space(&[roomy(), full(), full()]), Some((false, FULL)));
        // The peers run etcd.
        assert_eq!(space(&[full(), None, None]), Some((true, u64::MAX)));
        // One link is cut, one member is down, or both others are.
        assert_eq!(space(&[report(FULL, &[1]), roomy(), None]), None);
        assert_eq!(
            space(&[report(FULL, &[1]), report(ROOMY, &[0]), None]),
            Some((false, ROOMY))
        );
        assert_eq!(space(&[report(FULL, &[]), None, None]), None);
    }
}
