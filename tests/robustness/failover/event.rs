//! The events, and one run of an event: start a cluster and its clients, inject the fault, mend it,
//! and collect the clients' report.

use std::time::Duration;

use tokio::time::sleep;

use super::with_short_timeouts;
use crate::stage::clients::{Clients, Report};
use crate::stage::{BYSTANDER, FOLLOWER, LEADER, MEMBERS, Stage, Target};
use crate::support::process::Program;
use crate::support::proxy::Mode::{self, Hold, Pass};

/// The clients, in the order of a report. `healthy` knows only the bystander. `all` knows all
/// members, and its streams begin on the victim. `victim` knows only the victim, and is absent if
/// that stays dead.
pub const CLIENTS: [&str; 3] = ["healthy", "all", "victim"];
pub const HEALTHY: usize = 0;
pub const ALL: usize = 1;

/// How long a fault lasts: longer than the clients' leases and deadlines.
const FAULT: Duration = Duration::from_secs(12);
/// How long the clients go on after a fault or a restart.
const RECOVERY: Duration = Duration::from_secs(3);
const PERIOD_MS: u64 = 100;
const IDLE_PERIOD_MS: u64 = 5_000;
const SLOW_MS: u64 = 300;
/// A sync that ends only when the disk is mended.
const STALLED_MS: u64 = 600_000;

#[derive(Clone, Copy)]
pub struct Event {
    pub name: &'static str,
    pub promise: Option<Promise>,
    pub has_short_timeouts: bool,
    victim: usize,
    fault: Fault,
}

/// What stele must achieve in an event, beyond being no worse than etcd.
#[derive(Clone, Copy)]
pub enum Promise {
    /// The clients of the other members only wait for an election.
    OthersGoOn,
    /// A client of all members turns to the healthy ones.
    ClientsMove,
    /// Every client is served throughout, even that of the victim.
    AllGoOn,
}

#[derive(Clone, Copy)]
enum Fault {
    Nothing,
    RollingRestart,
    Kill,
    Freeze,
    Wipe,
    /// The modes of the victim's outgoing and incoming links.
    Links(Mode, Mode),
    LinkToLeader,
    /// The time of the victim's syncs, in milliseconds.
    Syncs(u64),
    StallUnderLoad,
    /// The clients call rarely, so no new entry shows that the disk hangs.
    StallWhileIdle,
    StallWithoutLink,
    StallDuringCatchUp,
    AllSlow,
    AllStallBriefly,
    AllSlowAndKill,
}

#[rustfmt::skip]
pub const EVENTS: [Event; 21] = [
    event("nothing", LEADER, Fault::Nothing),
    event("rolling-restart", LEADER, Fault::RollingRestart),
    event("leader-killed", LEADER, Fault::Kill).with(Promise::OthersGoOn),
    event("leader-frozen", LEADER, Fault::Freeze).with(Promise::OthersGoOn),
    event("leader-frozen-200ms", LEADER, Fault::Freeze).with(Promise::OthersGoOn).short_timeouts(),
    event("leader-cut-off", LEADER, Fault::Links(Hold, Hold)).with(Promise::OthersGoOn),
    event("leader-cannot-send", LEADER, Fault::Links(Hold, Pass)),
    event("leader-cannot-hear", LEADER, Fault::Links(Pass, Hold)),
    event("one-link-cut", FOLLOWER, Fault::LinkToLeader),
    event("follower-cut-off", FOLLOWER, Fault::Links(Hold, Hold)).with(Promise::ClientsMove),
    event("leader-disk-slow", LEADER, Fault::Syncs(SLOW_MS)),
    event("leader-disk-stalled", LEADER, Fault::Syncs(STALLED_MS)),
    event("busy-leader-stalled", LEADER, Fault::StallUnderLoad),
    event("idle-leader-stalled", LEADER, Fault::StallWhileIdle).with(Promise::OthersGoOn),
    event("leader-stalled-link-cut", LEADER, Fault::StallWithoutLink).with(Promise::OthersGoOn),
    event("leader-stalled-catch-up", LEADER, Fault::StallDuringCatchUp),
    event("follower-disk-stalled", FOLLOWER, Fault::Syncs(STALLED_MS)).with(Promise::AllGoOn),
    event("all-disks-slow", LEADER, Fault::AllSlow),
    event("all-disks-stalled-3s", LEADER, Fault::AllStallBriefly),
    event("all-slow-leader-killed", LEADER, Fault::AllSlowAndKill),
    event("follower-wiped", FOLLOWER, Fault::Wipe),
];

const fn event(name: &'static str, victim: usize, fault: Fault) -> Event {
    Event {
        name,
        promise: None,
        has_short_timeouts: false,
        victim,
        fault,
    }
}

impl Event {
    const fn with(self, promise: Promise) -> Event {
        let promise = Some(promise);
        Event { promise, ..self }
    }

    const fn short_timeouts(mut self) -> Event {
        self.has_short_timeouts = true;
        self
    }

    pub async fn measure(self, program: Program) -> Report {
        let stage = Stage::start_with(program, self.fault.target(), |_, settings| {
            if self.has_short_timeouts {
                with_short_timeouts(settings)
            } else {
                settings
            }
        });
        let mut stage = stage.await;
        let urls = stage.cluster.urls();
        let mut all = urls.clone();
        all.swap(0, self.victim);
        let mut endpoints = vec![urls[BYSTANDER].clone(), all.join(",")];
        if !matches!(
            self.fault,
            Fault::Kill | Fault::AllSlowAndKill | Fault::Wipe
        ) {
            endpoints.push(urls[self.victim].clone());
        }
        let period_ms = match self.fault {
            Fault::StallWhileIdle => IDLE_PERIOD_MS,
            _ => PERIOD_MS,
        };
        let mut clients = Clients::start(&endpoints, period_ms, 0);
        // The random part keeps the fault from always meeting the same phase of the calls.
        sleep(Duration::from_millis(
            1_500 + rand::random_range(0..PERIOD_MS),
        ))
        .await;
        stage.cluster.lead(LEADER).await;
        self.inject(&mut stage, &mut clients).await;
        stage.mend();
        sleep(RECOVERY).await;
        clients.finish(&urls[BYSTANDER])
    }

    /// Returns when the fault has lasted long enough.
    async fn inject(self, stage: &mut Stage, clients: &mut Clients) {
        let victim = self.victim;
        match self.fault {
            Fault::Nothing => {}
            Fault::RollingRestart => {
                for server in &mut stage.cluster.servers {
                    server.stop().await;
                    server.restart().await;
                    sleep(RECOVERY).await;
                }
                return;
            }
            Fault::Kill => stage.kill(victim),
            Fault::Freeze => {
                stage.cluster.servers[victim].pause();
                sleep(FAULT).await;
                return stage.cluster.servers[victim].resume();
            }
            Fault::Wipe => {
                stage.kill(victim);
                stage.cluster.servers[victim].wipe().unwrap();
                stage.cluster.servers[victim].spawn();
            }
            Fault::Links(outgoing, incoming) => stage.cluster.set_links(victim, outgoing, incoming),
            Fault::LinkToLeader => cut_link_to_leader(stage, victim),
            Fault::Syncs(milliseconds) => stage.delay_syncs(&[victim], milliseconds),
            Fault::StallUnderLoad => {
                let (writers, seconds) = (1, 2);
                stage.delay_syncs(&[victim], STALLED_MS);
                clients.flood(&stage.cluster.servers[FOLLOWER].url(), writers, seconds);
            }
            Fault::StallWhileIdle => stage.delay_syncs(&[victim], STALLED_MS),
            Fault::StallWithoutLink => {
                cut_link_to_leader(stage, FOLLOWER);
                sleep(RECOVERY).await;
                stage.delay_syncs(&[victim], STALLED_MS);
            }
            Fault::StallDuringCatchUp => {
                stage.cluster.servers[FOLLOWER].stop().await;
                sleep(FAULT).await;
                stage.delay_syncs(&[victim], STALLED_MS);
                stage.cluster.servers[FOLLOWER].spawn();
            }
            Fault::AllSlow => stage.delay_syncs(&MEMBERS, SLOW_MS),
            Fault::AllStallBriefly => {
                stage.delay_syncs(&MEMBERS, STALLED_MS);
                return sleep(Duration::from_secs(3)).await;
            }
            Fault::AllSlowAndKill => {
                stage.delay_syncs(&MEMBERS, SLOW_MS);
                sleep(Duration::from_secs(1)).await;
                stage.kill(victim);
            }
        }
        sleep(FAULT).await;
    }
}

impl Fault {
    fn target(self) -> Target {
        use Fault::*;
        match self {
            Nothing | RollingRestart | Kill | Freeze | Wipe => Target::Processes,
            Links(..) | LinkToLeader => Target::Links,
            Syncs(_) | StallUnderLoad | StallWhileIdle => Target::Disks,
            AllSlow | AllStallBriefly | AllSlowAndKill => Target::Disks,
            StallWithoutLink => Target::DisksAndLinks,
            StallDuringCatchUp => Target::DisksWithShortLogs,
        }
    }
}

fn cut_link_to_leader(stage: &Stage, member: usize) {
    stage.cluster.network.set(member, LEADER, Hold);
    stage.cluster.network.set(LEADER, member, Hold);
}
