//! Decides what a starting member does. It uses no I/O and no clock.
//!
//! docs/reference/repair.md shows [`decide`] as a table, and `tests` checks the two against each other.

use std::time::Duration;

/// What one pass has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::node) struct PassFinding {
    pub(in crate::node) disk: DiskState,
    pub(in crate::node) cluster: ClusterState,
    /// `--initial-cluster-state auto`
    pub(in crate::node) is_auto: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::node) enum DiskState {
    /// The store and the log are open and usable.
    Sound,
    /// The directory has no data. It is new or wiped, or its volume is not mounted yet.
    Empty,
    /// The store is unusable, and a peer's store can replace it.
    BadStore(FaultKind),
    /// The member may have lost a vote or an acknowledged entry, so it must not use its id again.
    BadLog(FaultKind),
    /// The data is sound, but the cluster has removed its member.
    Removed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::node) enum FaultKind {
    /// An I/O error, or data that may be on a volume that is not mounted yet.
    Unreadable,
    /// Wrong content, or a file that is missing among its siblings.
    Corrupt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::node) enum ClusterState {
    /// No repair is possible: the member knows no peers, leaves them with `--force-new-cluster`, has
    /// used up its repairs, or has no id under which to fetch a store.
    CannotHelp,
    /// All peers have confirmed that they are empty, and this member has the lowest URL.
    AllEmpty,
    /// The cluster has a leader, and lists the id that is in this directory.
    ListsId,
    /// The cluster has a leader, and lists this member's URL under another id.
    ListsUrl,
    /// The cluster has a leader, and lists neither.
    ListsNeither,
    /// The peers were not asked, or their replies prove none of the other states.
    Unknown,
}

/// How certain a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Evidence {
    /// Only this pass has made the finding.
    Once,
    /// The previous pass has made the same finding.
    Twice,
    /// In addition, the disk's state has not changed for the grace period.
    Lasting,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Decision {
    /// Run on the existing data.
    Start,
    /// Create the member as etcd does, with the id that the options or `member add` give.
    Bootstrap,
    /// Create a cluster of one, with new ids.
    CreateCluster,
    /// Join under a new id, and move any data aside. The cluster removes the member with this URL.
    Join,
    /// Copy a peer's store. The member keeps its id and its log.
    FetchStore,
    Exit,
    Wait,
}

/// Each finding has one decision, and the evidence that it needs. With less, the member waits.
pub(in crate::node) fn decide(finding: PassFinding, evidence: Evidence) -> Decision {
    use ClusterState::{AllEmpty, CannotHelp, ListsId, ListsNeither, ListsUrl};
    use Decision::{Bootstrap, CreateCluster, Exit, FetchStore, Join, Start, Wait};
    use DiskState::{BadLog, BadStore, Empty, Removed, Sound};
    use Evidence::{Lasting, Once, Twice};

    let is_auto = finding.is_auto;
    let (decision, needed) = match (finding.disk, finding.cluster) {
        (Sound, _) => (Start, Once),

        (Empty, _) if !is_auto => (Bootstrap, Once),
        (Empty, AllEmpty) => (CreateCluster, Lasting),
        (Empty, ListsNeither) => (Join, Twice),
        // This join removes the listed member, whose volume may only be late.
        (Empty, ListsUrl) => (Join, Lasting),

        (BadStore(_) | BadLog(_) | Removed, CannotHelp) => (Exit, Twice),
        (BadStore(_) | BadLog(_) | Removed, ListsUrl) if is_auto => (Join, Lasting),
        (BadStore(fault), _) => (FetchStore, fault.needed_evidence()),
        (BadLog(_), _) if !is_auto => (Exit, Twice),
        (BadLog(fault), ListsId) => (Join, fault.needed_evidence()),
        (Removed, ListsNeither) => (Exit, Twice),

        // For example, the cluster has no leader yet, or another member must create it.
        (Empty | BadLog(_) | Removed, _) => (Wait, Once),
    };
    if evidence >= needed { decision } else { Wait }
}

impl FaultKind {
    fn needed_evidence(self) -> Evidence {
        match self {
            FaultKind::Unreadable => Evidence::Lasting,
            FaultKind::Corrupt => Evidence::Twice,
        }
    }
}

/// What the earlier passes have found in the same folders.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::node) struct PassHistory {
    last: Option<PassFinding>,
    /// The rest of the grace period, which restarts whenever the disk's state changes.
    grace_left: Duration,
}

impl PassHistory {
    /// Records a pass's finding, and returns how certain it is.
    /// `elapsed` is the time since the previous pass read the disk.
    pub(in crate::node) fn add(
        &mut self,
        finding: PassFinding,
        elapsed: Duration,
        grace: Duration,
    ) -> Evidence {
        let previous = self.last.replace(finding);
        self.grace_left = match previous {
            Some(previous) if previous.disk == finding.disk => {
                self.grace_left.saturating_sub(elapsed)
            }
            _ => grace,
        };
        if previous != Some(finding) {
            Evidence::Once
        } else if self.grace_left.is_zero() {
            Evidence::Lasting
        } else {
            Evidence::Twice
        }
    }

    /// The disk's state, once it has not changed for the grace period.
    pub(in crate::node) fn lasting_disk(&self) -> Option<DiskState> {
        let last = self.last?;
        self.grace_left.is_zero().then_some(last.disk)
    }
}
