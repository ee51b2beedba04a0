//! What the comparisons of the members' hashes have found, and when the next one is due.
//!
//! The members pass the newest record on to each other, and each keeps it on disk. The rules here use
//! no I/O and no clock. Times are Unix times on the clock of the member that holds the record.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Members of other releases read this JSON, so its names must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ComparisonRecord {
    /// Counts the comparisons, so that the newest record is known without comparing clocks.
    number: u64,
    /// When the last comparison of all members began, or else when the first record was made.
    complete_at: Duration,
    /// The members of the cluster at the time of the findings below.
    witnesses: BTreeSet<u64>,
    /// The members whose data differs from the majority's.
    pub(super) differing: BTreeSet<u64>,
    /// Whether members differ, and no majority has shown which of them is right.
    pub(super) is_undecided: bool,
    /// Grows whenever a member is named, and outlasts the finding. So a member that asks only after
    /// the repair still learns of it.
    #[serde(default)]
    pub(super) namings: u64,
}

/// The result of one comparison.
pub(super) struct Findings {
    pub(super) began_at: Duration,
    pub(super) members: BTreeSet<u64>,
    /// Whether every member was compared.
    pub(super) is_complete: bool,
    pub(super) differing: BTreeSet<u64>,
    pub(super) is_undecided: bool,
}

impl ComparisonRecord {
    pub(super) fn first(now: Duration) -> ComparisonRecord {
        ComparisonRecord {
            complete_at: now,
            ..ComparisonRecord::default()
        }
    }

    /// A difference is checked again until it is gone, so that its alert ends soon after a repair.
    pub(super) fn is_due(&self, now: Duration, period: Duration) -> bool {
        self.age(now) >= period || self.has_findings()
    }

    pub(super) fn overdue(&self, now: Duration, period: Duration) -> Duration {
        self.age(now).saturating_sub(period)
    }

    /// Only a comparison of all members begins a new period, or withdraws an earlier finding.
    pub(super) fn add(&mut self, findings: Findings) {
        self.number = self.number.saturating_add(1);
        if !findings.differing.is_subset(&self.differing) {
            self.namings = self.namings.saturating_add(1);
        }
        if findings.is_complete {
            self.complete_at = findings.began_at;
            self.clear_findings();
        }
        self.differing.extend(findings.differing);
        self.is_undecided |= findings.is_undecided;
        if self.has_findings() {
            self.witnesses.extend(findings.members);
        }
    }

    /// Takes over a peer's record if that is newer. Before the first comparison, the record that is due
    /// first wins, so that a new member does not postpone it.
    ///
    /// Of two records with the same number, a follower takes the leader's. The leader decides when a
    /// comparison is due, and the follower's own clock may have jumped.
    pub(super) fn adopt(
        &mut self,
        mut peer: ComparisonRecord,
        is_of_leader: bool,
        peer_now: Duration,
        now: Duration,
    ) {
        peer.complete_at = now.saturating_sub(peer.age(peer_now));
        let is_due_first = self.number == 0 && peer.complete_at < self.complete_at;
        let wins_tie = is_of_leader || is_due_first;
        let namings = self.namings.max(peer.namings);
        if peer.number > self.number || (peer.number == self.number && wins_tie) {
            *self = peer;
        }
        self.namings = namings;
    }

    /// Findings end when a member is removed, because the majority may then be another. A comparison
    /// is due at once in that case, and the result is true.
    pub(super) fn follow_removals(
        &mut self,
        removed: &[u64],
        now: Duration,
        period: Duration,
    ) -> bool {
        if !removed.iter().any(|id| self.witnesses.contains(id)) {
            return false;
        }
        self.clear_findings();
        self.complete_at = self.complete_at.min(now.saturating_sub(period));
        true
    }

    /// Otherwise a clock that was set back would delay the next comparison by as much.
    pub(super) fn follow_clock(&mut self, now: Duration) {
        self.complete_at = self.complete_at.min(now);
    }

    fn has_findings(&self) -> bool {
        !self.differing.is_empty() || self.is_undecided
    }

    fn clear_findings(&mut self) {
        self.witnesses.clear();
        self.differing.clear();
        self.is_undecided = false;
    }

    fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.complete_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = hour(24);

    const fn hour(number: u64) -> Duration {
        Duration::from_secs(number * 3600)
    }

    fn findings(began_at: Duration, is_complete: bool, differing: &[u64]) -> Findings {
        Findings {
            began_at,
            members: [1, 2, 3].into(),
            is_complete,
            differing: differing.iter().copied().collect(),
            is_undecided: false,
        }
    }

    #[test]
    fn only_a_comparison_of_all_members_begins_a_new_period() {
        let mut record = ComparisonRecord::first(hour(100));
        assert!(!record.is_due(hour(123), DAY));
        assert!(record.is_due(hour(124), DAY));

        record.add(findings(hour(124), false, &[]));
        assert_eq!(record.overdue(hour(131), DAY), hour(7));

        record.add(findings(hour(131), true, &[]));
        assert!(!record.is_due(hour(154), DAY));
        assert!(record.is_due(hour(155), DAY));
    }

    #[test]
    fn a_finding_stays_until_all_members_agree() {
        let mut record = ComparisonRecord::first(hour(0));
        record.add(findings(hour(24), true, &[2]));
        record.add(findings(hour(25), false, &[]));
        assert_eq!(record.differing, [2].into());
        assert!(record.is_due(hour(25), DAY));

        record.add(findings(hour(26), true, &[]));
        assert!(!record.is_due(hour(26), DAY));
    }

    /// The cluster is rebuilt from the named member, because the majority was wrong.
    #[test]
    fn a_removal_ends_the_findings_and_makes_a_comparison_due() {
        let mut record = ComparisonRecord::first(hour(100));
        record.add(findings(hour(124), true, &[2]));
        assert!(!record.follow_removals(&[9], hour(125), DAY));

        assert!(record.follow_removals(&[1, 3, 9], hour(125), DAY));
        assert!(record.differing.is_empty() && record.is_due(hour(125), DAY));

        record.add(findings(hour(125), true, &[]));
        assert!(!record.follow_removals(&[1, 3, 9], hour(125), DAY));
    }

    #[test]
    fn a_record_keeps_its_age_on_another_clock() {
        let mut leader = ComparisonRecord::first(hour(9000));
        leader.add(findings(hour(9024), true, &[]));

        let mut follower = ComparisonRecord::first(hour(100));
        follower.adopt(leader, true, hour(9025), hour(125));
        assert!(!follower.is_due(hour(147), DAY));
        assert!(follower.is_due(hour(148), DAY));
    }

    /// The next leader compares only after the repair, and its own record wins.
    #[test]
    fn a_naming_reaches_a_member_that_has_never_seen_the_finding() {
        let mut repaired = ComparisonRecord::first(hour(0));
        let mut successor = repaired.clone();
        repaired.add(findings(hour(24), true, &[2]));
        repaired.add(findings(hour(24), false, &[2]));
        for _ in 0..2 {
            successor.add(findings(hour(25), true, &[]));
        }

        successor.adopt(repaired, false, hour(25), hour(25));
        assert!(successor.differing.is_empty());
        assert_eq!(successor.namings, 1);
    }

    #[test]
    fn a_new_member_does_not_postpone_the_comparison() {
        let old = ComparisonRecord::first(hour(100));
        let new = ComparisonRecord::first(hour(123));
        for (mut own, peer) in [(old.clone(), new.clone()), (new, old)] {
            own.adopt(peer, false, hour(123), hour(123));
            assert!(own.is_due(hour(124), DAY));
        }
    }

    /// The follower's clock is two days late when it gets the record, and is then corrected.
    #[test]
    fn a_follower_is_not_overdue_because_its_clock_has_jumped() {
        let first = ComparisonRecord::first(hour(100));
        let mut compared = first.clone();
        compared.add(findings(hour(100), true, &[]));

        for leader in [first, compared] {
            let mut follower = ComparisonRecord::first(hour(53));
            follower.adopt(leader.clone(), true, hour(101), hour(53));
            assert_eq!(follower.overdue(hour(102), DAY), hour(26));

            follower.adopt(leader.clone(), true, hour(102), hour(102));
            assert_eq!(follower, leader);
        }
    }

    #[test]
    fn the_clock_of_a_follower_does_not_move_the_next_comparison() {
        let mut leader = ComparisonRecord::first(hour(76));
        leader.add(findings(hour(100), true, &[]));
        let follower = leader.clone();
        for follower_now in [hour(100), hour(170)] {
            leader.adopt(follower.clone(), false, follower_now, hour(123));
            assert!(!leader.is_due(hour(123), DAY) && leader.is_due(hour(124), DAY));
        }
    }

    #[test]
    fn a_clock_that_is_set_back_costs_at_most_one_period() {
        let mut record = ComparisonRecord::first(hour(9000));
        record.follow_clock(hour(100));
        assert!(record.is_due(hour(124), DAY));
    }

    #[test]
    fn a_record_keeps_its_json() {
        let json = r#"{"number":1,"complete_at":{"secs":3600,"nanos":0},"witnesses":[1,2,3],"differing":[2],"is_undecided":false,"namings":1}"#;
        let mut record = ComparisonRecord::default();
        record.add(findings(hour(1), true, &[2]));
        assert_eq!(serde_json::to_string(&record).unwrap(), json);
    }
}
