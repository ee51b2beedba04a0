//! Mirrors `repair::running`, around the real rules, damage mark and classification of errors.

use rustix::io::Errno;

use super::disk::read_failure;
use super::journal::Event;
use super::oracle;
use super::world::{GRACE, HOSTS, SECOND, StopReason, World, duration};
use crate::node::repair::running::decision::{Failures, RepairAction, RepairRules};
use crate::state::storage::{FailureKind, StorageError};

pub(super) struct Repairer {
    rules: RepairRules,
    busy_until: u64,
    is_fetching: bool,
}

impl Repairer {
    pub(super) fn new() -> Repairer {
        Repairer {
            rules: RepairRules::new(duration(GRACE)),
            busy_until: 0,
            is_fetching: false,
        }
    }

    pub(super) fn step(&mut self, world: &mut World, host: usize) {
        // Clients and the scrub read the files now and then.
        if world.one_in(SECOND) {
            read_store(world, host);
            read_log(world, host);
        }
        if world.now < self.busy_until {
            return;
        }
        if std::mem::take(&mut self.is_fetching) && can_fetch(world, host) {
            self.busy_until = u64::MAX;
            world.record(host, Event::FetchedStore);
            return world.begin_stop(host, StopReason::Fetched);
        }

        let mark = &world.disk(host).mark;
        let store = mark.last_failure().map(|failure| failure.kind);
        let failures = Failures {
            store,
            is_store_marked: store.is_some() && mark.get().is_some(),
            log: world.member(host).log_damage,
            is_below_late_volume: world.late_owner(host).is_some(),
        };
        match self.rules.decide(failures, world.instant()) {
            RepairAction::Wait => {}
            RepairAction::Verify => {
                if failures.store.is_some() {
                    verify_store(world, host);
                }
                if failures.log.is_some() && read_log(world, host) {
                    world.member_mut(host).log_damage = None;
                }
                self.busy_until = world.now + world.draw(0..SECOND);
            }
            RepairAction::RenewLog => renew_log(world, host),
            RepairAction::FetchStore => {
                if can_fetch(world, host) && !verify_store(world, host) && read_log(world, host) {
                    oracle::check_repair(world, host, "store", world.disk(host).store_defect);
                    if world.late_owner(host).is_some() {
                        world.violate(&format!("host {host} prepares a restart on a late volume"));
                    }
                    self.is_fetching = true;
                    self.busy_until = world.now + world.draw(1..2 * SECOND);
                }
            }
        }
    }
}

/// Whether a peer lists this member, and has a sound store that fits on this disk.
pub(super) fn can_fetch(world: &World, host: usize) -> bool {
    let owner = world.disk(host).owner.expect("a store has an owner");
    let cluster = &world.clusters[owner.cluster_id as usize];
    let is_source = |peer| {
        let disk = world.disk(peer);
        peer != host
            && world.is_up(cluster, peer)
            && read_failure(disk.store_defect, world.now).is_none()
            && disk.mark.get().is_none()
            && disk.store_mib < world.disk(host).left_mib()
    };
    cluster.ids[host] == owner.member_id && HOSTS.into_iter().any(is_source)
}

/// A failed read, in RocksDB's words.
pub(super) fn read_error(errno: Errno) -> StorageError {
    StorageError::Engine(format!("IO error: While pread: 000012.sst: {errno}"))
}

/// Returns whether the read succeeds.
fn read_store(world: &mut World, host: usize) -> bool {
    let error = match read_failure(world.disk(host).store_defect, world.now) {
        None => return true,
        Some(FailureKind::Unreadable) => read_error(Errno::IO),
        Some(_) => StorageError::Engine("Corruption: checksum mismatch in 000012.sst".to_owned()),
    };
    world.disk(host).mark.note(error);
    false
}

/// Returns whether the read succeeds.
fn read_log(world: &mut World, host: usize) -> bool {
    let Some(kind) = read_failure(world.disk(host).log_defect, world.now) else {
        return true;
    };
    world.member_mut(host).log_damage.get_or_insert(kind);
    false
}

/// Returns whether the store is sound.
fn verify_store(world: &mut World, host: usize) -> bool {
    if !read_store(world, host) {
        return false;
    }
    let mark = &world.disk(host).mark;
    mark.forget_single_error();
    if mark.get().is_some() {
        mark.clear().unwrap();
        world.record(host, Event::ClearedMark);
    }
    true
}

fn renew_log(world: &mut World, host: usize) {
    oracle::check_repair(world, host, "log", world.disk(host).log_defect);
    let cluster = world.cluster_of(host);
    if cluster.leader.is_none() || !world.disk(host).fits_flush() {
        return;
    }

    let keys_mib = cluster.keys_mib;
    let disk = world.disk_mut(host);
    disk.flush(keys_mib);
    disk.trimmed = disk.flushed;
    disk.log_defect = None;
    world.member_mut(host).log_damage = None;
    world.record(host, Event::RenewedLog);
}
