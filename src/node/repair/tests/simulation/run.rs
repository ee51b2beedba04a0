//! Plays one seed: starts and stops the members, and gives each of their tasks one step in every tick.
//! After the troubles, the cluster must recover with no help but the restarts on late volumes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::journal::{Event, Journal};
use super::oracle::{self, SpaceOracle};
use super::raft;
use super::repair::Repairer;
use super::space::{FullDisks, Keeper};
use super::start::Startup;
use super::troubles::{CALM_AT, Troubles};
use super::world::{Cluster, Fault, HOSTS, Member, SECOND, StopReason, World};
use crate::node::repair::planted::PLANTED;

/// Enough to restart three members on their volumes in turn.
const RECOVERY_TIME: u64 = 120 * SECOND;

enum Process {
    Starting(Startup),
    Running(Tasks),
}

struct Tasks {
    keeper: Keeper,
    full_disks: FullDisks,
    repairer: Repairer,
}

pub(super) fn run(seed: u64, fault: Option<Fault>) -> Journal {
    PLANTED.set(match fault {
        Some(Fault::InServer(planted)) => Some(planted),
        _ => None,
    });
    let mut world = World::new(seed, fault);
    world.clusters.push(Cluster::default());
    for host in HOSTS {
        raft::admit(&mut world, 0, host);
        world.clusters[0].is_voter[host] = true;
    }
    if catch_unwind(AssertUnwindSafe(|| play(&mut world))).is_err() {
        world.violate("an assertion has failed");
    }
    world.journal
}

fn play(world: &mut World) {
    let troubles = Troubles::new(world);
    let mut space = SpaceOracle::default();
    let mut processes = [0, 1, 2].map(|host| launch(world, host));
    while world.journal.violation.is_none() && !has_ended(world) {
        world.now += 1;
        troubles.step(world);
        for host in HOSTS {
            if finish_stop(world, host) {
                processes[host] = Process::Starting(Startup::default());
                space.forget(host);
            }
        }
        for cluster_id in 0..world.clusters.len() {
            raft::elect(world, cluster_id);
        }
        for host in HOSTS {
            step(world, host, &mut processes[host], &mut space);
        }
        space.check(world);
    }
}

fn step(world: &mut World, host: usize, process: &mut Process, space: &mut SpaceOracle) {
    match process {
        Process::Starting(startup) if world.now < world.hosts[host].down_until => {
            *startup = Startup::default();
            world.hosts[host].reply = None;
            world.hosts[host].refused = None;
        }
        Process::Starting(startup) => {
            if startup.step(world, host) {
                *process = launch(world, host);
            }
        }
        Process::Running(tasks) if world.is_up(world.cluster_of(host), host) => {
            raft::follow(world, host);
            space.measure(world, host);
            tasks.keeper.step(world, host);
            tasks.full_disks.step(world, host);
            tasks.repairer.step(world, host);
        }
        // The member has started under a removed id, and runs until a peer refuses it.
        Process::Running(_) => {
            let cluster = world.cluster_of(host);
            if cluster.count_voters(|peer| world.is_up(cluster, peer)) > 0 {
                world.begin_stop(host, StopReason::Removed);
            }
        }
    }
}

fn launch(world: &mut World, host: usize) -> Process {
    let own = world.disk(host).owner.expect("open data has an owner");
    world.hosts[host].reply = None;
    world.hosts[host].member = Some(Member {
        id: own.member_id,
        cluster: own.cluster_id as usize,
        ..Member::default()
    });
    world.record(host, Event::Started);
    Process::Running(Tasks {
        keeper: Keeper::default(),
        full_disks: FullDisks::default(),
        repairer: Repairer::new(),
    })
}

/// Mirrors `Node::stop` and `Node::next_start`. Returns whether the member has gone down.
fn finish_stop(world: &mut World, host: usize) -> bool {
    let reason = match world.hosts[host].member {
        Some(Member {
            stop: Some((at, reason)),
            ..
        }) if at <= world.now => reason,
        _ => return false,
    };
    match reason {
        StopReason::Person | StopReason::Crash => {}
        StopReason::Removed => world.hosts[host].refused = world.disk(host).owner,
        // A damaged member does not wait for a quorum of the others, because it keeps its id and log.
        StopReason::Fetched => world.disk_mut(host).replace_store(),
    }

    let keys_mib = world.cluster_of(host).keys_mib;
    let disk = world.disk_mut(host);
    disk.mark.forget_single_error();
    if reason != StopReason::Crash && disk.fits_flush() {
        disk.flush(keys_mib);
        disk.trim(disk.flushed);
    }
    world.hosts[host].member = None;
    true
}

fn has_ended(world: &mut World) -> bool {
    if world.now <= CALM_AT || !world.now.is_multiple_of(SECOND) {
        return false;
    }
    let mut unfinished = HOSTS.filter_map(|host| Some((host, oracle::unfinished(world, host)?)));
    match unfinished.next() {
        None => world.record(0, Event::Recovered),
        Some((host, _)) if oracle::needs_person(world) => world.record(host, Event::NeedsPerson),
        Some(_) if world.now < CALM_AT + RECOVERY_TIME => return false,
        Some((host, text)) => world.violate(&format!("after the troubles, host {host} {text}")),
    }
    true
}
