//! Asks peers for their state, and answers like `repair::answering`.
//!
//! Each peer answers at a moment of its own, and the caller gets all replies later. So a reply may be
//! out of date, and two members can each act on the other's earlier state.

use super::world::{HOSTS, SECOND, World};
use crate::cluster::peers::requests::{MemberReport, PeerState, SpaceReport};
use crate::cluster::space::gauge::DiskLevel;
use crate::node::chores::full_disks::decision::report_of;

/// The timeout of `PeerRequest::GetState`.
pub(super) const MAX_REPLY_TIME: u64 = 3 * SECOND;

pub(super) struct Inquiry {
    pub(super) replies: Vec<Reply>,
    ends_at: u64,
}

pub(super) struct Reply {
    pub(super) host: usize,
    /// The id that the caller expects, or 0.
    pub(super) id: u64,
    pub(super) state: Option<PeerState>,
    answers_at: u64,
}

impl Inquiry {
    /// A running member asks the other voters, and a starting member asks both other hosts.
    pub(super) fn send(world: &mut World, from: usize, timeout: u64) -> Inquiry {
        let longest = if world.one_in(16) { MAX_REPLY_TIME } else { 3 };
        let delay = world.draw(0..longest);
        let mut replies = Vec::new();
        for host in HOSTS {
            let id = match world.hosts[from].member {
                _ if host == from => continue,
                None => 0,
                Some(_) if world.cluster_of(from).is_voter[host] => {
                    world.cluster_of(from).ids[host]
                }
                Some(_) => continue,
            };
            let answers_at = world.now + world.draw(0..delay + 1);
            replies.push(Reply {
                host,
                id,
                state: None,
                answers_at,
            });
        }
        Inquiry {
            replies,
            ends_at: world.now + delay.min(timeout),
        }
    }

    /// Call this in every tick. Returns whether the inquiry has ended.
    pub(super) fn poll(&mut self, world: &World) -> bool {
        for reply in &mut self.replies {
            if reply.answers_at == world.now {
                reply.state = answer(world, reply.host);
            }
        }
        world.now >= self.ends_at
    }
}

impl Reply {
    /// Like `MemberData::ask`.
    pub(super) fn into_report(self) -> Option<MemberReport> {
        match self.state {
            Some(PeerState::Member(report)) if report.member_id == self.id => Some(report),
            _ => None,
        }
    }
}

pub(super) fn space_report(world: &World, host: usize) -> SpaceReport {
    let cluster = world.cluster_of(host);
    let mut connected = Vec::new();
    for peer in HOSTS {
        if peer != host && world.is_up(cluster, peer) {
            connected.push(cluster.ids[peer]);
        }
    }
    let disk = SpaceReport {
        is_full: world.member(host).level == DiskLevel::Full,
        deletion_room_bytes: world.disk(host).left_mib() << 20,
        connected,
    };
    let is_stranded = world.disk(host).last < world.member(host).refused_index;
    report_of(disk, is_stranded)
}

fn answer(world: &World, host: usize) -> Option<PeerState> {
    let Some(member) = &world.hosts[host].member else {
        return world.hosts[host].reply.clone();
    };
    let cluster = world.cluster_of(host);
    let leader = cluster.leader.filter(|_| world.is_up(cluster, host));
    let disk = world.disk(host);
    Some(PeerState::Member(MemberReport {
        cluster_id: member.cluster as u64,
        member_id: member.id,
        leader: leader.map_or(0, |leader| cluster.ids[leader]),
        // The list is slow to build. Only `start` needs it, and adds it.
        members: Vec::new(),
        is_damaged: disk.mark.get().is_some(),
        applied_index: disk.last,
        state_bytes: disk.store_mib << 20,
        space: space_report(world, host),
        history_id: 0.into(),
        leadership: None,
    }))
}
