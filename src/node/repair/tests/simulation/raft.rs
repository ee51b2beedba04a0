//! An abstract raft. A majority elects its longest log, a put commits in one step, and members that
//! lag catch up. All members see the same member list and alarm. `tests/sim` runs the real raft.

use super::disk::FLUSH_MIB;
use super::journal::Event;
use super::world::{HOSTS, SECOND, StopReason, World};
use crate::state::machine::members::Identity;

/// Lists the host as a learner with a new id, in place of its former id.
pub(super) fn admit(world: &mut World, cluster_id: usize, host: usize) {
    let member_id = world.draw(1..u64::MAX);
    let cluster = &mut world.clusters[cluster_id];
    cluster.ids[host] = member_id;
    cluster.is_voter[host] = false;
    world.disk_mut(host).create(Identity {
        cluster_id: cluster_id as u64,
        member_id,
    });
}

pub(super) fn elect(world: &mut World, cluster_id: usize) {
    let is_election_due = world.now.is_multiple_of(SECOND);
    let cluster = &world.clusters[cluster_id];
    let votes = |host: usize| cluster.is_voter[host] && world.is_up(cluster, host);
    let leader = match cluster.leader {
        _ if !cluster.has_majority(votes) => None,
        Some(leader) if votes(leader) => return,
        None if is_election_due => HOSTS
            .filter(|host| votes(*host))
            .max_by_key(|host| world.disk(*host).last),
        _ => None,
    };
    if leader.is_some_and(|leader| world.disk(leader).last < cluster.acknowledged) {
        world.violate("the new leader lacks acknowledged writes");
    }
    world.clusters[cluster_id].leader = leader;
}

/// Brings a running member closer to its leader.
pub(super) fn follow(world: &mut World, host: usize) {
    let cluster_id = world.member(host).cluster;
    let cluster = &world.clusters[cluster_id];
    let Some(leader) = cluster.leader else { return };
    let acknowledged = cluster.acknowledged;
    let keys_mib = cluster.keys_mib;
    let last = world.disk(host).last;

    if last == acknowledged {
        let is_stopping = world.member(host).stop.is_some();
        if !cluster.is_voter[host] && !is_stopping && world.one_in(SECOND) {
            world.clusters[cluster_id].is_voter[host] = true;
            world.record(host, Event::Promoted);
        }
    } else if world.now < world.hosts[host].lags_until {
        // The entries are still on their way.
    } else if last >= world.disk(leader).trimmed {
        for _ in last..acknowledged.min(last + 4) {
            append(world, host);
        }
    } else if world.disk(host).usable_mib() > keys_mib {
        // The leader sends a snapshot.
        let disk = world.disk_mut(host);
        disk.last = acknowledged;
        disk.flushed = acknowledged;
        disk.trimmed = acknowledged;
        disk.store_mib = keys_mib;
    } else {
        if world.member(host).refused_index <= last {
            world.record(host, Event::RefusedSnapshot);
        }
        world.member_mut(host).refused_index = acknowledged;
    }
}

/// Commits one MiB, if a majority can write it. A new cluster waits for its second voter.
pub(super) fn put(world: &mut World, cluster_id: usize, is_new_key: bool) {
    let cluster = &world.clusters[cluster_id];
    let is_current =
        |host| world.is_up(cluster, host) && world.disk(host).last == cluster.acknowledged;
    let lags = |host: usize| world.now < world.hosts[host].lags_until;
    let writes = |host| is_current(host) && !lags(host) && world.disk(host).fits_flush();
    let writers = [writes(0), writes(1), writes(2)];
    if cluster.leader.is_none_or(|leader| !writers[leader])
        || cluster.has_alarm
        || cluster.count_voters(|host| writers[host]) < 2
    {
        return;
    }

    let cluster = &mut world.clusters[cluster_id];
    cluster.acknowledged += 1;
    cluster.keys_mib += u64::from(is_new_key);
    for host in HOSTS {
        if writers[host] {
            append(world, host);
        }
    }
}

/// The regular trim keeps the entries since the previous flush.
fn append(world: &mut World, host: usize) {
    if !world.disk(host).fits_flush() {
        world.record(host, Event::RanOutOfSpace);
        return world.begin_stop(host, StopReason::Crash);
    }
    let keys_mib = world.cluster_of(host).keys_mib;
    let disk = world.disk_mut(host);
    if disk.memtable_mib() >= FLUSH_MIB {
        let previous_flush = disk.flushed;
        disk.flush(keys_mib);
        disk.trim(previous_flush);
    }
    disk.last += 1;
}
