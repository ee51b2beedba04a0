//! Mirrors `space::keeper` and `chores::full_disks`, around the real gauge and rules.

use super::disk::RESERVE_MIB;
use super::inquiry::{Inquiry, Reply, space_report};
use super::journal::Event;
use super::world::{Fault, HOSTS, SECOND, World};
use crate::cluster::consensus::GroupStatus;
use crate::cluster::space::gauge::{DiskGauge, DiskLevel, LogAction, ReserveReading, Unflushed};
use crate::node::chores::full_disks::decision::{FullDiskRules, Voter};

#[derive(Default)]
pub(super) struct Keeper {
    gauge: DiskGauge,
}

impl Keeper {
    pub(super) fn step(&mut self, world: &mut World, host: usize) {
        let fault = world.fault;
        let keys_mib = world.cluster_of(host).keys_mib;
        let disk = world.disk_mut(host);
        disk.refill();

        let left_mib = match fault {
            Some(Fault::FullWhenShort) if disk.left_mib() < RESERVE_MIB => 0,
            _ => disk.left_mib(),
        };
        let reading = ReserveReading {
            left_bytes: left_mib << 20,
            whole_bytes: RESERVE_MIB << 20,
        };
        let unflushed = Unflushed {
            bytes: disk.memtable_mib() << 20,
            fits: disk.fits_flush(),
        };
        let action = self.gauge.decide(&[reading], unflushed);
        if action == LogAction::FlushAndTrim {
            disk.flush(keys_mib);
        }
        if action != LogAction::Keep && fault != Some(Fault::NoTrimWhenFull) {
            disk.trim(disk.flushed);
        }

        let level = self.gauge.level();
        match level {
            _ if level == world.member(host).level => return,
            DiskLevel::Roomy => {}
            DiskLevel::Short => world.record(host, Event::BecameShort),
            DiskLevel::Full => world.record(host, Event::BecameFull),
        }
        world.member_mut(host).level = level;
    }
}

#[derive(Default)]
pub(super) struct FullDisks {
    rules: FullDiskRules,
    inquiry: Option<Inquiry>,
}

impl FullDisks {
    pub(super) fn step(&mut self, world: &mut World, host: usize) {
        if self.inquiry.is_none() {
            if world.member(host).level == DiskLevel::Roomy && !world.cluster_of(host).has_alarm {
                self.rules = FullDiskRules::default();
                return;
            }
            self.inquiry = Some(Inquiry::send(world, host, SECOND));
        }
        let Some(inquiry) = self.inquiry.take_if(|inquiry| inquiry.poll(world)) else {
            return;
        };

        let own = space_report(world, host);
        let voters = inquiry.replies.into_iter().map(voter).collect();
        let cluster_id = world.member(host).cluster;
        let cluster = &world.clusters[cluster_id];
        let status = GroupStatus {
            is_leader: cluster.leader == Some(host),
            is_learner: !cluster.is_voter[host],
            ..GroupStatus::default()
        };
        let actions = self.rules.decide(&own, status, voters, world.instant());

        if cluster.leader.is_some() && actions.alarm == Some(!cluster.has_alarm) {
            let is_active = !cluster.has_alarm;
            world.clusters[cluster_id].has_alarm = is_active;
            world.record(
                host,
                if is_active {
                    Event::RaisedAlarm
                } else {
                    Event::ClearedAlarm
                },
            );
        }
        if !actions.successors.is_empty() {
            self.hand_over(world, host, &actions.successors);
        }
    }

    fn hand_over(&mut self, world: &mut World, host: usize, allowed: &[u64]) {
        let cluster_id = world.member(host).cluster;
        let cluster = &world.clusters[cluster_id];
        let successors = HOSTS.filter(|peer| allowed.contains(&cluster.ids[*peer]));
        match successors.max_by_key(|peer| world.disk(*peer).last) {
            Some(peer) if world.disk(peer).last == cluster.acknowledged => {
                world.clusters[cluster_id].leader = Some(peer);
                world.record(host, Event::HandedOver);
            }
            _ => self.rules.handover_failed(world.instant()),
        }
    }
}

fn voter(reply: Reply) -> Voter {
    Voter {
        id: reply.id,
        report: reply.into_report().map(|report| report.space),
    }
}
