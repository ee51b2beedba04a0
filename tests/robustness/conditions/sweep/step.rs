//! Runs one step of a sweep on one server. Each member that stays alive has a client of its own.
//! The cluster gets time to settle under the condition, and then the successful calls are counted.

use std::time::Duration;

use tokio::time::sleep;

use crate::conditions::set_latency;
use crate::stage::clients::{Clients, Felt, Outcomes};
use crate::stage::{BYSTANDER, FOLLOWER, LEADER, Stage, Target};
use crate::support::process::Program;

/// Few calls, so that many clusters can run at once.
const PERIOD_MS: u64 = 250;

/// Long enough for the condition to catch calls, and too short for an election.
const BEFORE_KILL: Duration = Duration::from_millis(500);

/// The percentage of successful calls through the worst and through the best member.
pub type Shares = [f64; 2];

/// What a sweep raises.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Knob {
    /// The time of each sync of these members.
    Syncs(&'static [usize]),
    /// The round trip between any two members.
    Latency,
    /// The number of writers that put through the followers as fast as they can.
    Load,
}

impl Knob {
    pub fn levels(self) -> &'static str {
        match self {
            Knob::Syncs(_) => "20,150,450,800,1200,2000,3000",
            Knob::Latency => "10,100,400,800,1500,3000",
            Knob::Load => "64,1024,8192",
        }
    }

    pub fn unit(self) -> &'static str {
        match self {
            Knob::Syncs(_) | Knob::Latency => "ms",
            Knob::Load => "writers",
        }
    }
}

pub async fn measure(program: Program, knob: Knob, level: u64, kills_leader: bool) -> Shares {
    // On slow disks and links an election may take several attempts.
    let (target, settle_seconds, count_seconds) = match knob {
        Knob::Syncs(_) => (Target::Disks, 12, 10),
        Knob::Latency => (Target::Links, 12, 10),
        Knob::Load => (Target::Processes, 6, 5),
    };
    let mut stage = Stage::start(program, target).await;
    let mut urls = stage.cluster.urls();
    if kills_leader {
        urls.remove(LEADER);
    }
    let mut clients = Clients::start(&urls, PERIOD_MS, 0);
    stage.cluster.lead(LEADER).await;
    match knob {
        Knob::Syncs(members) => stage.delay_syncs(members, level),
        Knob::Latency => set_latency(&stage.cluster, level),
        Knob::Load => {
            for member in [FOLLOWER, BYSTANDER] {
                let url = stage.cluster.servers[member].url();
                clients.flood(
                    &url,
                    level.div_ceil(2),
                    2 * (settle_seconds + count_seconds),
                );
            }
        }
    }
    if kills_leader {
        sleep(BEFORE_KILL).await;
        stage.kill(LEADER);
    }
    sleep(Duration::from_secs(settle_seconds)).await;
    let before = clients.report();
    sleep(Duration::from_secs(count_seconds)).await;
    let after = clients.report();
    stage.mend();

    let violations = &after.violations;
    assert!(
        program == Program::Etcd || violations.is_empty(),
        "{violations:?}"
    );
    let shares = || before.clients.iter().zip(&after.clients).map(share);
    let (worst, best) = (shares().fold(100.0, f64::min), shares().fold(0.0, f64::max));
    let is_delayed = |felt: &Felt| felt.slowest_seconds * 1e3 >= level as f64;
    let has_effect = match knob {
        // A server may hide a slow disk from its clients, so `mend` has counted the syncs instead.
        Knob::Syncs(_) => true,
        Knob::Latency => after.clients.iter().any(is_delayed),
        Knob::Load => after.flooded > 0,
    };
    assert!(has_effect || best == 0.0, "the condition had no effect");
    [worst, best]
}

/// The percentage of successful puts or gets between two reports, whichever is lower.
fn share((before, after): (&Felt, &Felt)) -> f64 {
    let ratio = |before: Outcomes, after: Outcomes| {
        let started = after.started - before.started;
        assert!(started > 0, "the client has made no call");
        // Calls that began earlier can succeed too.
        f64::from(started.min(after.succeeded - before.succeeded)) / f64::from(started)
    };
    100.0 * ratio(before.puts, after.puts).min(ratio(before.gets, after.gets))
}
