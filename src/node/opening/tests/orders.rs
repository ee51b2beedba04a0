//! Goes through all orders of wipes, late volumes, silence and restarts of three members with `auto`.
//!
//! The search visits every reachable state, with the real survey, history and decision. Raft is
//! modelled: a cluster has a leader while a majority of its members runs. A stopped member is one
//! that makes no pass and is silent. A pass is one step, because it is much shorter than the grace
//! period.
//!
//! One case cannot be decided by any rule: all volumes with data are later than the grace period.
//! The search ends there, and `tests/robustness/repair` shows that the members return to their volumes.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use super::{CLUSTER_ID, answer, empty, member_id, running, survey};
use crate::cluster::peers::requests::PeerState;
use crate::node::opening::decision::{
    ClusterState, Decision, DiskState, PassFinding, PassHistory, decide,
};
use crate::node::opening::survey::PeerSurvey;
use crate::state::machine::members::Identity;

const GRACE: Duration = Duration::from_secs(10);
const REMOVED_ID: u64 = 99;

#[test]
fn no_order_of_faults_makes_a_second_cluster() {
    let states = Search::new(None).run().unwrap();
    assert!(
        states > 10_000,
        "the search has ended after {states} states"
    );
}

#[test]
fn the_search_finds_planted_faults() {
    for planted in [Planted::SilenceIsEmpty, Planted::EmptyAtOnce] {
        let (violation, _) = Search::new(Some(planted)).run().unwrap_err();
        assert_eq!(
            violation,
            Violation::CreatedClusterBesideData,
            "{planted:?}"
        );
    }
    let (violation, _) = Search::new(Some(Planted::NoGrace)).run().unwrap_err();
    assert_eq!(violation, Violation::ReplacedTooEarly);
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Planted {
    SilenceIsEmpty,
    /// A member tells its peers that it is empty without waiting for its volume.
    EmptyAtOnce,
    /// A member replaces itself without waiting for its volume.
    NoGrace,
}

#[derive(Debug, PartialEq)]
enum Violation {
    CreatedClusterBesideData,
    ReplacedTooEarly,
    GaveUp,
    /// All volumes are mounted and a majority has its data, but not all members come to run.
    NoProgress,
}

/// As long as there is no violation, all data belongs to one cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
struct World([Host; 3]);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
struct Host {
    volume: Data,
    mount_point: Data,
    is_late: bool,
    /// The volume has been late for the grace period, and the member has not seen it since.
    is_overdue: bool,
    /// Whether the volume was late in the member's last pass.
    was_late: bool,
    is_listed: bool,
    is_running: bool,
    history: PassHistory,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
enum Data {
    #[default]
    None,
    Current,
    Removed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Reply {
    Silence,
    Empty,
    Lost,
    Running { has_leader: bool, listed: [bool; 3] },
}

impl Host {
    fn directory(&mut self) -> &mut Data {
        if self.is_late {
            &mut self.mount_point
        } else {
            &mut self.volume
        }
    }

    fn restarted(self) -> Host {
        Host {
            volume: self.volume,
            mount_point: self.mount_point,
            is_listed: self.is_listed,
            ..Host::default()
        }
    }

    /// The host after a restart, a restart with a late volume, a wipe, or a mount. Mounting an
    /// empty volume late would be a wipe.
    fn after_events(self) -> [Host; 4] {
        let late = Host {
            is_late: self.volume != Data::None,
            ..self.restarted()
        };
        let wiped = Host {
            is_listed: self.is_listed,
            ..Host::default()
        };
        let mounted = Host {
            is_late: false,
            ..self
        };
        [self.restarted(), late, wiped, mounted]
    }
}

impl World {
    fn has_majority(&self, counts: impl Fn(&Host) -> bool) -> bool {
        let listed = self.0.iter().filter(|host| host.is_listed);
        2 * listed.clone().filter(|host| counts(host)).count() > listed.count()
    }
}

struct Search {
    planted: Option<Planted>,
    survey: PeerSurvey,
    /// The survey's results, because it is too slow to run for every step.
    results: HashMap<(usize, Data, [Reply; 2]), ClusterState>,
}

impl Search {
    fn new(planted: Option<Planted>) -> Search {
        Search {
            planted,
            survey: survey(0, "token"),
            results: HashMap::new(),
        }
    }

    /// Returns the number of states, or a violation and the state in which it occurs.
    fn run(mut self) -> Result<usize, (Violation, Box<World>)> {
        let mut seen = HashSet::from([World::default()]);
        let mut queue = VecDeque::from([World::default()]);
        while let Some(world) = queue.pop_front() {
            let next = self
                .check_progress(world)
                .and_then(|()| self.successors(world));
            for next in next.map_err(|violation| (violation, Box::new(world)))? {
                if next != world && seen.insert(next) {
                    queue.push_back(next);
                }
            }
        }
        Ok(seen.len())
    }

    fn successors(&mut self, world: World) -> Result<Vec<World>, Violation> {
        let mut successors = Vec::new();
        for member in 0..3 {
            for host in world.0[member].after_events() {
                let mut next = world;
                next.0[member] = host;
                successors.push(next);
            }
            for elapsed in [Duration::ZERO, GRACE] {
                for answers in [[true, true], [true, false], [false, true], [false, false]] {
                    successors.extend(self.pass(world, member, elapsed, answers)?);
                }
            }
        }
        successors.dedup();
        Ok(successors)
    }

    fn check_progress(&mut self, mut world: World) -> Result<(), Violation> {
        let can_serve = world.has_majority(|host| host.is_running || host.volume == Data::Current)
            || world.0.iter().all(|host| host.volume == Data::None);
        if !can_serve || world.0.iter().any(|host| host.is_late) {
            return Ok(());
        }
        for member in (0..3).cycle().take(30) {
            world = self.pass(world, member, GRACE, [true; 2])?.unwrap_or(world);
        }
        if world.0.iter().all(|host| host.is_running) {
            Ok(())
        } else {
            Err(Violation::NoProgress)
        }
    }

    /// `answers` says which of the two peers answer. `None` if there is no next state.
    fn pass(
        &mut self,
        mut world: World,
        member: usize,
        elapsed: Duration,
        answers: [bool; 2],
    ) -> Result<Option<World>, Violation> {
        if world.0[member].is_running {
            return Ok(None);
        }
        let data = *world.0[member].directory();
        let replies = [0, 1].map(|peer| {
            if answers[peer] {
                self.reply(&world, (member + 1 + peer) % 3)
            } else {
                Reply::Silence
            }
        });
        let finding = PassFinding {
            disk: match data {
                Data::None => DiskState::Empty,
                Data::Current => DiskState::Sound,
                Data::Removed => DiskState::Removed,
            },
            cluster: self.evaluate(member, data, replies),
            is_auto: true,
        };

        let host = &mut world.0[member];
        if host.was_late != host.is_late {
            host.history = PassHistory::default();
        }
        host.is_overdue = host.was_late && host.is_late && (host.is_overdue || elapsed >= GRACE);
        host.was_late = host.is_late;
        let is_hasty =
            self.planted == Some(Planted::NoGrace) && finding.cluster == ClusterState::ListsUrl;
        let grace = if is_hasty { Duration::ZERO } else { GRACE };
        let evidence = host.history.add(finding, elapsed, grace);
        act(world, member, decide(finding, evidence))
    }

    fn reply(&self, world: &World, member: usize) -> Reply {
        let mut host = world.0[member];
        if host.is_running {
            return Reply::Running {
                has_leader: world.has_majority(|host| host.is_running),
                listed: world.0.map(|host| host.is_listed),
            };
        }
        if self.planted == Some(Planted::EmptyAtOnce) && *host.directory() == Data::None {
            return Reply::Empty;
        }
        match self.survey.own_reply(&host.history) {
            Some(PeerState::Empty { .. }) => Reply::Empty,
            Some(_) => Reply::Lost,
            None => Reply::Silence,
        }
    }

    fn evaluate(&mut self, member: usize, data: Data, replies: [Reply; 2]) -> ClusterState {
        let silence_is_empty = self.planted == Some(Planted::SilenceIsEmpty);
        let real_reply = |reply| match reply {
            Reply::Silence if !silence_is_empty => Err("silence".to_owned()),
            Reply::Silence | Reply::Empty => empty("token"),
            Reply::Lost => answer(PeerState::Lost),
            Reply::Running { has_leader, listed } => {
                let listed: Vec<_> = (0..3).filter(|member| listed[*member]).collect();
                answer(running(CLUSTER_ID, has_leader, &listed))
            }
        };
        let own_id = match data {
            Data::None => None,
            Data::Current => Some(member_id(member)),
            Data::Removed => Some(REMOVED_ID),
        };
        let own = own_id.map(|member_id| Identity {
            cluster_id: CLUSTER_ID,
            member_id,
        });
        let evaluate = || {
            survey(member, "token")
                .evaluate(own, &replies.map(real_reply))
                .state
        };
        *self
            .results
            .entry((member, data, replies))
            .or_insert_with(evaluate)
    }
}

fn act(mut world: World, member: usize, decision: Decision) -> Result<Option<World>, Violation> {
    let mut host = world.0[member];
    match decision {
        Decision::Wait => return Ok(Some(world)),
        Decision::Start => {}
        Decision::CreateCluster => {
            let with_data: Vec<_> = world
                .0
                .iter()
                .filter(|host| host.volume != Data::None)
                .collect();
            if with_data
                .iter()
                .any(|host| !host.is_overdue || host.mount_point != Data::None)
            {
                return Err(Violation::CreatedClusterBesideData);
            }
            if !with_data.is_empty() {
                return Ok(None);
            }
            for other in &mut world.0 {
                other.is_listed = false;
            }
        }
        Decision::Join if host.volume == Data::Current && !host.is_overdue => {
            return Err(Violation::ReplacedTooEarly);
        }
        Decision::Join => {
            for data in [&mut host.volume, &mut host.mount_point] {
                if *data == Data::Current {
                    *data = Data::Removed;
                }
            }
        }
        Decision::Bootstrap | Decision::FetchStore | Decision::Exit => {
            return Err(Violation::GaveUp);
        }
    }
    *host.directory() = Data::Current;
    // A running member keeps its open folders, so it does not matter when its volume comes.
    world.0[member] = Host {
        is_listed: true,
        is_running: true,
        ..host.restarted()
    };
    Ok(Some(world))
}
