//! The checks. They judge by the modelled disks and clusters, and use none of the server's rules.

use super::disk::{Defect, RESERVE_MIB, read_failure};
use super::world::{GRACE, HOSTS, SECOND, World};
use crate::cluster::space::gauge::DiskLevel;
use crate::node::opening::decision::DiskState;

/// How long the alarm may lag behind the disks.
const ALARM_DELAY: u64 = 8 * SECOND;

/// Checks when the newest cluster refuses puts. Each counter has the ticks for which its state has lasted.
#[derive(Default)]
pub(super) struct SpaceOracle {
    /// Whether the member has been [low](is_low) at any time since its start.
    was_low: [bool; 3],
    /// The member votes, and was never low.
    untouched: [u64; 3],
    /// Puts are refused, although a majority has room for the keys and the reserve.
    refusing: u64,
    /// Puts are accepted, although a majority is low or down.
    accepting: u64,
}

impl SpaceOracle {
    /// Call this after a member's writes, and before it frees space.
    pub(super) fn measure(&mut self, world: &World, host: usize) {
        self.was_low[host] |= is_low(world, host);
    }

    pub(super) fn forget(&mut self, host: usize) {
        self.was_low[host] = false;
        self.untouched[host] = 0;
    }

    pub(super) fn check(&mut self, world: &mut World) {
        let cluster = &world.clusters[world.clusters.len() - 1];
        let serves = cluster.leader.is_some() && cluster.count_voters(|_| true) > 1;
        let is_up = |host| world.is_up(cluster, host);
        let follows = |host| is_up(host) && !is_stranded(world, host);
        let needed_mib = cluster.keys_mib + RESERVE_MIB;
        let has_room = |host| follows(host) && world.disk(host).share_mib() >= needed_mib;
        let has_half = |host| is_up(host) && !is_low(world, host);

        let count = |ticks: u64, holds: bool| if serves && holds { ticks + 1 } else { 0 };
        for host in HOSTS {
            let votes = is_up(host) && cluster.is_voter[host];
            self.untouched[host] = count(self.untouched[host], votes && !self.was_low[host]);
        }
        self.refusing = count(
            self.refusing,
            cluster.has_alarm && cluster.has_majority(has_room),
        );
        self.accepting = count(
            self.accepting,
            !cluster.has_alarm && cluster.has_majority(follows) && !cluster.has_majority(has_half),
        );

        let is_untouched = |host: usize| self.untouched[host] > ALARM_DELAY;
        if cluster.has_alarm && cluster.has_majority(is_untouched) {
            let untouched = cluster.count_voters(is_untouched);
            let running = cluster.count_voters(is_up);
            world.violate(&format!(
                "puts are refused, but {untouched} of {running} running voters have room"
            ));
        } else if self.refusing > ALARM_DELAY {
            world.violate("the alarm stays, but a majority has room for its keys");
        } else if self.accepting > ALARM_DELAY {
            world.violate("there is no alarm, but no majority has room");
        }
    }
}

/// Whether the member has less than half of its reserve, or cannot catch up.
fn is_low(world: &World, host: usize) -> bool {
    2 * world.disk(host).left_mib() < RESERVE_MIB || is_stranded(world, host)
}

/// Whether the member is offered a snapshot that does not fit its disk.
fn is_stranded(world: &World, host: usize) -> bool {
    let cluster = world.cluster_of(host);
    let disk = world.disk(host);
    let needs_snapshot = |leader| disk.last < world.disk(leader).trimmed;
    let is_reached = world.now >= world.hosts[host].lags_until;
    is_reached
        && cluster.leader.is_some_and(needs_snapshot)
        && disk.usable_mib() <= cluster.keys_mib
}

/// A join sets the directory's data aside, and removes the host's former id.
pub(super) fn check_join(world: &mut World, host: usize, cluster_id: usize, state: DiskState) {
    let cluster = &world.clusters[cluster_id];
    let disk = world.disk(host);
    let has_all =
        |peer| world.is_up(cluster, peer) && world.disk(peer).last == cluster.acknowledged;
    let is_foreign = disk
        .owner
        .is_some_and(|owner| owner.cluster_id != cluster_id as u64);

    if is_foreign || cluster.count_voters(has_all) == 0 {
        world.violate(&format!("host {host} gives up acknowledged writes to join"));
    } else if disk
        .owner
        .is_some_and(|owner| owner.member_id == cluster.ids[host])
    {
        let defect = disk
            .log_defect
            .filter(|_| matches!(state, DiskState::BadLog(_)));
        check_repair(world, host, "id", defect);
    }
}

/// An error is transient if it lasts for less than half the grace period. The other half allows for
/// the pause between two verifications.
pub(super) fn check_repair(world: &mut World, host: usize, part: &str, defect: Option<Defect>) {
    if defect.is_none_or(|defect| defect.until - defect.since < GRACE / 2) {
        world.violate(&format!(
            "host {host} replaces its {part} after a transient error"
        ));
    }
}

/// Names what has not ended on this host.
pub(super) fn unfinished(world: &World, host: usize) -> Option<&'static str> {
    if has_own_late_volume(world, host) {
        return Some("runs below its volume");
    }
    trouble(world, host)
}

/// Names an alarm, a mark or a repair that has not ended on this host.
pub(super) fn trouble(world: &World, host: usize) -> Option<&'static str> {
    let Some(member) = &world.hosts[host].member else {
        return Some("does not run");
    };
    let cluster = world.cluster_of(host);
    let disk = world.disk(host);
    let fails = |defect| read_failure(defect, world.now).is_some();

    if !world.is_up(cluster, host) || !cluster.is_voter[host] || member.stop.is_some() {
        Some("does not vote")
    } else if cluster.leader.is_none() || disk.last < cluster.acknowledged {
        Some("does not serve all acknowledged writes")
    } else if cluster.has_alarm || member.level != DiskLevel::Roomy {
        Some("reports a lack of space")
    } else if fails(disk.store_defect) || disk.mark.last_failure().is_some() {
        Some("has a damaged or marked store")
    } else if fails(disk.log_defect) || member.log_damage.is_some() {
        Some("has a damaged or marked log")
    } else {
        None
    }
}

/// The cases that need more from a person than a restart: the members use two histories, a majority
/// has lost its ids or logs, no sound store is left, or a damaged member cannot leave a late volume.
pub(super) fn needs_person(world: &World) -> bool {
    let disk = |host: usize| match world.hosts[host].member {
        Some(_) => world.disk(host),
        None => &world.hosts[host].disks[world.hosts[host].visible],
    };
    let owner = |host| disk(host).owner.expect("all volumes are mounted");
    let cluster_id = owner(0).cluster_id;
    let cluster = &world.clusters[cluster_id as usize];
    let is_lost = |defect: Option<Defect>| defect.is_some_and(|defect| defect.until == u64::MAX);
    let can_vote = |host: usize| {
        world.is_up(cluster, host)
            || owner(host).member_id == cluster.ids[host] && !is_lost(disk(host).log_defect)
    };
    let is_stuck =
        |host: &usize| world.late_owner(*host).is_some() && is_lost(disk(*host).store_defect);

    HOSTS
        .into_iter()
        .any(|host| owner(host).cluster_id != cluster_id)
        || HOSTS.filter(is_stuck).count() > usize::from(world.clusters.len() == 1)
        || !cluster.has_majority(can_vote)
        || cluster.count_voters(|host| can_vote(host) && !is_lost(disk(host).store_defect)) == 0
}

/// Whether the member runs below a volume that has data of its own cluster.
pub(super) fn has_own_late_volume(world: &World, host: usize) -> bool {
    match (&world.hosts[host].member, world.late_owner(host)) {
        (Some(member), Some(owner)) => owner.cluster_id == member.cluster as u64,
        _ => false,
    }
}
