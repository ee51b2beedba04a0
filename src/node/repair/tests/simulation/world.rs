//! The state that all parts of a run share: the clock, the hosts and the clusters. Times are in ticks.

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

use super::disk::Disk;
use super::journal::{Event, Journal, Step};
use crate::cluster::peers::requests::PeerState;
use crate::cluster::space::gauge::DiskLevel;
use crate::node::repair::planted::PlantedFault;
use crate::state::machine::members::Identity;
use crate::state::storage::FailureKind;

/// A tick is the server's `POLL_INTERVAL`.
pub(super) const SECOND: u64 = 4;
/// Half the default, to keep the runs short.
pub(super) const GRACE: u64 = 5 * SECOND;
const MAX_STOP_TIME: u64 = 3 * SECOND;
pub(super) const HOSTS: Range<usize> = 0..3;

/// Indexes of [`Host::disks`].
pub(super) const VOLUME: usize = 0;
pub(super) const MOUNT_POINT: usize = 1;

pub(super) fn duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks * 1000 / SECOND)
}

/// Deliberate bugs that the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    NoTrimWhenFull,
    /// A member is full as soon as its reserve cannot be refilled.
    FullWhenShort,
    /// A fault in the server's own code.
    InServer(PlantedFault),
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) hosts: [Host; 3],
    /// A cluster's id is its index. There are several after all volumes were late.
    pub(super) clusters: Vec<Cluster>,
    pub(super) fault: Option<Fault>,
    pub(super) journal: Journal,
    epoch: Instant,
    random: SmallRng,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) disks: [Disk; 2],
    /// The disk that the directory's path leads to.
    pub(super) visible: usize,
    /// The disk that the member uses. A mount does not change it for a running member.
    pub(super) open: usize,
    pub(super) member: Option<Member>,
    pub(super) down_until: u64,
    /// Until this time the member answers, but gets no entries.
    pub(super) lags_until: u64,
    /// The reply of a member that is still starting.
    pub(super) reply: Option<PeerState>,
    /// The ids of `StartMode::AfterRemoval`.
    pub(super) refused: Option<Identity>,
}

/// The state of a running member that its tasks share.
#[derive(Default)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) cluster: usize,
    pub(super) level: DiskLevel,
    pub(super) log_damage: Option<FailureKind>,
    /// The index of the last snapshot that did not fit.
    pub(super) refused_index: u64,
    /// A stopping member votes and replies until this time.
    pub(super) stop: Option<(u64, StopReason)>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum StopReason {
    Person,
    Crash,
    Removed,
    Fetched,
}

#[derive(Default)]
pub(super) struct Cluster {
    /// The id that is listed with each host's URL, or 0.
    pub(super) ids: [u64; 3],
    pub(super) is_voter: [bool; 3],
    pub(super) leader: Option<usize>,
    pub(super) acknowledged: u64,
    pub(super) keys_mib: u64,
    pub(super) has_alarm: bool,
}

impl Cluster {
    pub(super) fn count_voters(&self, counts: impl Fn(usize) -> bool) -> usize {
        let one = |host: usize| usize::from(self.is_voter[host] && counts(host));
        one(0) + one(1) + one(2)
    }

    pub(super) fn has_majority(&self, counts: impl Fn(usize) -> bool) -> bool {
        2 * self.count_voters(counts) > self.count_voters(|_| true)
    }
}

impl World {
    pub(super) fn new(seed: u64, fault: Option<Fault>) -> World {
        World {
            now: 0,
            hosts: Default::default(),
            clusters: Vec::new(),
            fault,
            journal: Journal::default(),
            epoch: Instant::now(),
            random: SmallRng::seed_from_u64(seed),
        }
    }

    pub(super) fn instant(&self) -> Instant {
        self.epoch + duration(self.now)
    }

    pub(super) fn draw(&mut self, range: Range<u64>) -> u64 {
        range.start + self.random.next_u64() % (range.end - range.start)
    }

    pub(super) fn one_in(&mut self, cases: u64) -> bool {
        self.draw(0..cases) == 0
    }

    pub(super) fn record(&mut self, host: usize, event: Event) {
        let tick = self.now;
        self.journal.steps.push(Step { tick, host, event });
    }

    pub(super) fn violate(&mut self, text: &str) {
        self.journal
            .violation
            .get_or_insert(format!("tick {}: {text}", self.now));
    }

    pub(super) fn disk(&self, host: usize) -> &Disk {
        &self.hosts[host].disks[self.hosts[host].open]
    }

    pub(super) fn disk_mut(&mut self, host: usize) -> &mut Disk {
        &mut self.hosts[host].disks[self.hosts[host].open]
    }

    pub(super) fn member(&self, host: usize) -> &Member {
        self.hosts[host].member.as_ref().expect("the member runs")
    }

    pub(super) fn member_mut(&mut self, host: usize) -> &mut Member {
        self.hosts[host].member.as_mut().expect("the member runs")
    }

    pub(super) fn cluster_of(&self, host: usize) -> &Cluster {
        &self.clusters[self.member(host).cluster]
    }

    /// Whether the host runs under the id that the cluster lists.
    pub(super) fn is_up(&self, cluster: &Cluster, host: usize) -> bool {
        matches!(&self.hosts[host].member, Some(member) if member.id == cluster.ids[host])
    }

    /// The owner of a volume that was mounted over the running member's directory.
    pub(super) fn late_owner(&self, host: usize) -> Option<Identity> {
        let host = &self.hosts[host];
        if host.open == host.visible {
            None
        } else {
            host.disks[host.visible].owner
        }
    }

    /// Only a crash overrides a stop that has begun.
    pub(super) fn begin_stop(&mut self, host: usize, reason: StopReason) {
        if reason == StopReason::Crash {
            self.member_mut(host).stop = Some((self.now, reason));
        } else {
            let ends_at = self.now + self.draw(1..MAX_STOP_TIME);
            self.member_mut(host).stop.get_or_insert((ends_at, reason));
        }
    }
}
