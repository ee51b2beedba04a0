//! The clients, and the faults of a run. Most runs have a theme, so that faults of one kind overlap.

use rustix::io::Errno;

use super::disk::{Defect, RESERVE_MIB, SEGMENT_MIB};
use super::journal::Event;
use super::world::{Cluster, GRACE, HOSTS, MOUNT_POINT, SECOND, StopReason, VOLUME, World};
use super::{oracle, raft, repair};
use crate::state::storage::FailureKind;

/// At this time all volumes are mounted, all disks get room, and no further fault begins.
pub(super) const CALM_AT: u64 = 45 * SECOND;

type Trouble = fn(&mut World, usize);

const THEMES: [&[Trouble]; 6] = [
    &[fill, fill, fill, free, restart],
    &[damage, damage, damage, damage, lack_descriptors, restart],
    &[strand, squeeze],
    &[boot_late],
    &[boot_late, lag],
    &[fill, free, damage, restart, boot_late],
];

pub(super) struct Troubles {
    theme: &'static [Trouble],
    /// The clients write one MiB in this many ticks.
    put_interval: u64,
    /// Whether the clients add keys, instead of overwriting them.
    is_runaway: bool,
}

impl Troubles {
    pub(super) fn new(world: &mut World) -> Troubles {
        Troubles {
            theme: pick(world, &THEMES),
            put_interval: pick(world, &[1, 1, SECOND, 4 * SECOND]),
            is_runaway: world.one_in(2),
        }
    }

    pub(super) fn step(&self, world: &mut World) {
        if world.now.is_multiple_of(self.put_interval) {
            for cluster_id in 0..world.clusters.len() {
                raft::put(world, cluster_id, self.is_runaway && world.now < CALM_AT);
            }
        }

        if world.now >= CALM_AT {
            for host in HOSTS {
                mount(world, host);
                free(world, host);
                restart_on_volume(world, host);
            }
        } else if world.one_in(5 * SECOND) {
            let trouble = pick(world, self.theme);
            strike(world, trouble);
        } else if world.one_in(20 * SECOND) {
            strike(world, mount);
        }
    }
}

fn pick<T: Copy>(world: &mut World, choices: &[T]) -> T {
    choices[world.draw(0..choices.len() as u64) as usize]
}

/// A trouble hits one host, or sometimes all at once.
fn strike(world: &mut World, trouble: Trouble) {
    if world.one_in(6) {
        HOSTS.for_each(|host| trouble(world, host));
    } else {
        let host = pick(world, &[0, 1, 2]);
        trouble(world, host);
    }
}

fn restart(world: &mut World, host: usize) {
    world.hosts[host].down_until = world.now + world.draw(1..15 * SECOND);
    if world.hosts[host].member.is_none() || world.one_in(2) {
        crash(world, host);
    } else {
        world.record(host, Event::StoppedByPerson);
        world.begin_stop(host, StopReason::Person);
    }
}

/// The member's disk fills, and it misses a burst of new keys. They are more than its reserve, and
/// than its leader's log keeps. There is one burst, so that all keys fit the disks after the troubles.
fn strand(world: &mut World, host: usize) {
    fill(world, host);
    if world.clusters[0].keys_mib < RESERVE_MIB {
        lag(world, host);
        for _ in 0..RESERVE_MIB + SEGMENT_MIB {
            raft::put(world, 0, true);
        }
    }
}

/// Another program takes most of the ballast, just as the member has released it.
fn squeeze(world: &mut World, host: usize) {
    let disk = world.disk_mut(host);
    disk.ballast_mib = disk.ballast_mib.min(RESERVE_MIB / 4);
    fill(world, host);
}

fn crash(world: &mut World, host: usize) {
    world.record(host, Event::Crashed);
    if world.hosts[host].member.is_some() {
        world.begin_stop(host, StopReason::Crash);
    }
}

fn boot_late(world: &mut World, host: usize) {
    if world.hosts[host].visible == VOLUME {
        crash(world, host);
        world.hosts[host].down_until = world.now + SECOND;
        world.hosts[host].visible = MOUNT_POINT;
        world.record(host, Event::VolumeLate);
    }
}

/// A follower gets no entries for a while, as behind a slow link.
fn lag(world: &mut World, host: usize) {
    let leads = |cluster: &Cluster| cluster.leader == Some(host);
    if !world.clusters.iter().any(leads) {
        world.hosts[host].lags_until = world.now + world.draw(1..45 * SECOND);
        world.record(host, Event::Lagged);
    }
}

fn mount(world: &mut World, host: usize) {
    if world.hosts[host].visible == MOUNT_POINT {
        world.hosts[host].visible = VOLUME;
        world.record(host, Event::VolumeMounted);
    }
}

/// Follows "A late volume" in docs/reference/repair.md: restarts a member while the others are healthy.
fn restart_on_volume(world: &mut World, host: usize) {
    if !oracle::has_own_late_volume(world, host) || world.member(host).stop.is_some() {
        return;
    }
    let cluster = world.cluster_of(host);
    let is_healthy = |peer| world.is_up(cluster, peer) && oracle::trouble(world, peer).is_none();
    if HOSTS.filter(|peer| *peer != host).all(is_healthy) {
        world.record(host, Event::RestartedOnVolume);
        world.begin_stop(host, StopReason::Person);
    }
}

fn fill(world: &mut World, host: usize) {
    let spared_mib = pick(world, &[0, 1, 8, 24]);
    world.disk_mut(host).fill(spared_mib);
    world.record(host, Event::DiskFilled);
}

fn free(world: &mut World, host: usize) {
    if world.disk(host).foreign_mib > 0 {
        world.disk_mut(host).foreign_mib = 0;
        world.record(host, Event::DiskFreed);
    }
}

fn damage(world: &mut World, host: usize) {
    let since = world.now;
    let unreadable = |ticks| Defect {
        kind: FailureKind::Unreadable,
        since,
        until: since + ticks,
    };
    let defect = match world.draw(0..4) {
        0 => Defect {
            kind: FailureKind::Corrupt,
            since,
            until: u64::MAX,
        },
        1 => unreadable(world.draw(GRACE / 2..3 * GRACE)),
        _ => unreadable(world.draw(1..GRACE / 2)),
    };
    let event = pick(world, &[Event::StoreFailed, Event::LogFailed]);

    let mut recent_steps = world
        .journal
        .steps
        .iter()
        .rev()
        .take_while(|step| since < step.tick + GRACE);
    let is_just_repaired = recent_steps.any(|step| {
        step.host == host && matches!(step.event, Event::RenewedLog | Event::FetchedAtStart)
    });
    let disk = world.disk_mut(host);
    let latest = match event {
        Event::StoreFailed => &mut disk.store_defect,
        _ => &mut disk.log_defect,
    };
    // No member could tell two errors in close succession from one that lasts.
    if disk.owner.is_some()
        && !is_just_repaired
        && latest.is_none_or(|latest| since.saturating_sub(latest.until) > 2 * GRACE)
    {
        *latest = Some(defect);
        world.record(host, event);
    }
}

fn lack_descriptors(world: &mut World, host: usize) {
    world.disk(host).mark.note(repair::read_error(Errno::MFILE));
    world.record(host, Event::LackedDescriptors);
}
