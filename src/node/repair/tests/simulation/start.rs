//! Mirrors the passes of `node::opening`, around the real survey, history and decision.

use super::disk::read_failure;
use super::inquiry::{Inquiry, MAX_REPLY_TIME, Reply};
use super::journal::Event;
use super::world::{Cluster, GRACE, HOSTS, SECOND, World, duration};
use super::{oracle, raft, repair};
use crate::cluster::peers::requests::{MemberInfo, PeerReply, PeerState};
use crate::node::opening::decision::{
    Decision, DiskState, FaultKind, PassFinding, PassHistory, decide,
};
use crate::node::opening::survey::{ClusterView, PeerSurvey};
use crate::state::storage::FailureKind;

#[derive(Default)]
pub(super) struct Startup {
    survey: Option<PeerSurvey>,
    history: PassHistory,
    read_at: u64,
    wakes_at: u64,
    pass: Option<Pass>,
}

struct Pass {
    disk: DiskState,
    elapsed: u64,
    inquiry: Inquiry,
}

impl Startup {
    /// Returns whether the data is open.
    pub(super) fn step(&mut self, world: &mut World, host: usize) -> bool {
        if world.now < self.wakes_at {
            return false;
        }
        if self.pass.is_none() {
            let machine = &mut world.hosts[host];
            if machine.open != machine.visible {
                machine.open = machine.visible;
                machine.reply = None;
                self.history = PassHistory::default();
            }
            let disk = inspect(world, host);
            if disk == DiskState::Sound {
                // Without room the process exits, and the next one has no history.
                *self = Startup::default();
                return world.disk(host).fits_flush();
            }
            let inquiry = Inquiry::send(world, host, MAX_REPLY_TIME);
            self.pass = Some(Pass {
                disk,
                elapsed: world.now - self.read_at,
                inquiry,
            });
            self.read_at = world.now;
        }
        let Some(pass) = self.pass.take_if(|pass| pass.inquiry.poll(world)) else {
            return false;
        };

        let survey = self.survey.get_or_insert_with(|| {
            let peers = HOSTS.filter(|peer| *peer != host).map(urls);
            PeerSurvey::new(urls(host), peers.collect(), "token")
        });
        let replies = pass.inquiry.replies.into_iter();
        let replies: Vec<_> = replies.map(|reply| with_members(world, reply)).collect();
        let view = survey.evaluate(world.disk(host).owner, &replies);
        let finding = PassFinding {
            disk: pass.disk,
            cluster: view.state,
            is_auto: true,
        };
        let evidence = self
            .history
            .add(finding, duration(pass.elapsed), duration(GRACE));
        world.hosts[host].reply = survey.own_reply(&self.history);
        if self
            .history
            .lasting_disk()
            .is_some_and(|disk| disk != DiskState::Empty)
        {
            self.wakes_at = world.now + 3 * SECOND;
        }

        let is_in_place = world.hosts[host].open == world.hosts[host].visible;
        is_in_place && act(world, host, decide(finding, evidence), pass.disk, &view)
    }
}

fn inspect(world: &World, host: usize) -> DiskState {
    let disk = world.disk(host);
    let fault = |defect| match read_failure(defect, world.now)? {
        FailureKind::Corrupt => Some(FaultKind::Corrupt),
        _ => Some(FaultKind::Unreadable),
    };
    match (fault(disk.log_defect), fault(disk.store_defect)) {
        _ if disk.owner.is_none() => DiskState::Empty,
        (Some(fault), _) => DiskState::BadLog(fault),
        (_, Some(fault)) => DiskState::BadStore(fault),
        _ if disk.owner == world.hosts[host].refused => DiskState::Removed,
        _ => DiskState::Sound,
    }
}

/// Returns whether a member was created.
fn act(
    world: &mut World,
    host: usize,
    decision: Decision,
    disk: DiskState,
    view: &ClusterView,
) -> bool {
    match decision {
        Decision::CreateCluster => {
            let cluster_id = world.clusters.len();
            world.clusters.push(Cluster::default());
            raft::admit(world, cluster_id, host);
            world.clusters[cluster_id].is_voter[host] = true;
            world.record(host, Event::CreatedCluster);
            return true;
        }
        Decision::Join => {
            let cluster_id = view.serving[0].1.cluster_id as usize;
            if world.clusters[cluster_id].leader.is_some() {
                oracle::check_join(world, host, cluster_id, disk);
                raft::admit(world, cluster_id, host);
                world.record(host, Event::Joined);
                return true;
            }
        }
        Decision::FetchStore if repair::can_fetch(world, host) => {
            oracle::check_repair(world, host, "store", world.disk(host).store_defect);
            world.disk_mut(host).replace_store();
            world.record(host, Event::FetchedAtStart);
        }
        Decision::FetchStore | Decision::Wait => {}
        Decision::Start | Decision::Bootstrap | Decision::Exit => {
            world.violate(&format!("host {host} decides {decision:?} on {disk:?}"));
        }
    }
    false
}

fn urls(host: usize) -> Vec<String> {
    vec![host.to_string()]
}

fn with_members(world: &World, reply: Reply) -> PeerReply {
    let mut state = reply.state.ok_or("no reply")?;
    if let PeerState::Member(report) = &mut state {
        let cluster = &world.clusters[report.cluster_id as usize];
        for host in HOSTS.filter(|host| cluster.ids[*host] != 0) {
            report.members.push(MemberInfo {
                id: cluster.ids[host],
                name: host.to_string(),
                urls: urls(host),
                is_learner: !cluster.is_voter[host],
            });
        }
    }
    Ok((reply.host.to_string(), state))
}
