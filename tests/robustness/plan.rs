//! The parameters of a trial (one run of a cluster under faults), and the state that its clients
//! and watchers share. The *collector* is the watcher whose events become the reference history.

use std::sync::atomic::AtomicI64;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};

use crate::clock::WallClock;
use crate::record::Operation;
use crate::support::cluster::{self, Cluster};
use crate::support::process::{Program, Settings};
use crate::support::read_back::EVERYTHING;
use crate::support::settings::{seed, setting};

/// The prefix for clients that run beside a trial and do not record their requests. It sorts after
/// all keys of the trial's own clients.
pub const UNRECORDED: &str = "x/";

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The programs are assigned to the members round-robin. If there are two programs, the
    /// majority of the members runs the first.
    pub programs: Vec<Program>,
    pub members: usize,
    pub election_ms: u64,
    pub arguments: Vec<&'static str>,
    /// Each member has a wall clock that the trial can set.
    pub has_clocks: bool,
    /// All members except the first run with `--stele-chaos`.
    pub has_chaos: bool,

    pub clients: usize,
    /// A client's mean pause between two requests.
    pub pause: Duration,
    /// How long a client waits for a response.
    pub timeout: Duration,
    /// Lists and watches of all keys end here. The collector's watch has no end.
    pub range_end: Bytes,
    /// The share of requests that only read.
    pub reads: f64,
    /// Among the requests that are not reads, the share that concerns leases.
    pub leases: f64,
    pub compacts: bool,
    /// The number of shared keys. With few keys, clients conflict often.
    pub keys: usize,
    pub max_value_bytes: usize,
    pub ttl_seconds: i64,
    /// How long a renewal may still succeed after its lease has ended, in election timeouts.
    pub lease_tolerance: u32,
    /// Sends linearizable reads as serializable ones, to test that the checks notice.
    pub is_sabotaged: bool,

    /// The number of watchers in addition to the collector.
    pub watchers: usize,
    /// How often each watcher asks for progress.
    pub progress_requests: Duration,
}

impl Plan {
    /// The defaults. Prints the seed.
    pub fn new(seed: u64) -> Plan {
        println!("STELE_ROBUSTNESS_SEED={seed}");
        Plan::unannounced(seed)
    }

    /// Like [`Plan::new`], for a test whose seed has another variable.
    pub fn unannounced(seed: u64) -> Plan {
        Plan {
            seed,
            programs: programs(seed),
            members: 3,
            election_ms: 500,
            arguments: Vec::new(),
            has_clocks: false,
            has_chaos: false,
            clients: 8,
            pause: Duration::from_millis(15),
            timeout: Duration::from_millis(1500),
            range_end: EVERYTHING,
            reads: 0.3,
            leases: 0.25,
            compacts: false,
            keys: 12,
            max_value_bytes: 100,
            // This is above etcd's minimum TTL for the election timeouts used here.
            ttl_seconds: 3,
            lease_tolerance: 2,
            is_sabotaged: false,
            watchers: 12,
            progress_requests: Duration::from_millis(150),
        }
    }

    /// Starts the members behind proxies, and waits until each serves.
    pub async fn start_cluster(&self) -> Cluster {
        self.start_cluster_with(|_, settings| settings).await
    }

    /// Like [`Plan::start_cluster`], but `adapt` may change the settings of each member, by number.
    pub async fn start_cluster_with(
        &self,
        mut adapt: impl FnMut(usize, Settings) -> Settings,
    ) -> Cluster {
        let programs = self.programs.iter().copied().cycle().take(self.members);
        let programs: Vec<Program> = programs.collect();
        let settings = Settings::new(programs[0])
            .behind_proxy()
            .argument(&format!("--heartbeat-interval={}", self.election_ms / 10))
            .argument(&format!("--election-timeout={}", self.election_ms))
            .argument("--watch-progress-notify-interval=200ms");
        let arguments = self.arguments.iter().copied();
        let settings = arguments.fold(settings, Settings::argument);
        let started = Cluster::start_with(&programs, settings, |number, server| {
            *server.settings_mut() = adapt(number, server.settings_mut().clone());
            if self.has_clocks {
                WallClock::install(server).unwrap();
            }
        });
        started.await
    }

    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }

    pub fn has_etcd(&self) -> bool {
        self.programs.contains(&Program::Etcd)
    }

    pub fn is_mixed(&self) -> bool {
        self.programs.len() > 1
    }
}

/// In a mixed cluster, the majority alternates between etcd and stele from one seed to the next.
fn programs(seed: u64) -> Vec<Program> {
    const SUBJECT: &str = "STELE_ROBUSTNESS_SUBJECT";
    match setting(SUBJECT, String::new()).as_str() {
        "mixed" => cluster::programs(seed).to_vec(),
        _ => vec![Program::subject(SUBJECT)],
    }
}

pub fn first_seed() -> u64 {
    seed("STELE_ROBUSTNESS_SEED")
}

pub struct Shared {
    pub plan: Plan,
    pub urls: Vec<String>,
    /// All recorded times are relative to this instant.
    pub start: Instant,
    /// The finished requests.
    pub operations: Mutex<Vec<Operation>>,
    /// Each request holds a read lock on this, so taking the write lock suspends the load.
    pub gate: RwLock<()>,
    /// The collector has received every revision up to this one.
    pub collected: AtomicI64,
    /// The trial's last revision, which is set when the trial ends. Watchers stop once they reach
    /// it.
    pub last: watch::Sender<Option<i64>>,
}
