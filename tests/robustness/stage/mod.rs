//! What the sweeps and the failover measurements share: three members with default options, etcd's
//! Go [`clients`], and a way to measure several clusters at once.

pub mod clients;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::conditions::slow_disk::SlowDisk;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Settings};
use crate::support::settings::setting;

/// The members, by their roles at the start. No fault singles out the bystander, a second follower.
pub const LEADER: usize = 0;
pub const FOLLOWER: usize = 1;
pub const BYSTANDER: usize = 2;
pub const MEMBERS: [usize; 3] = [LEADER, FOLLOWER, BYSTANDER];

pub const SERVERS: [(&str, Program); 2] = [("etcd", Program::Etcd), ("stele", Program::Stele)];

/// What a test disturbs. Proxies and slow disks cost time, so a cluster gets them only on demand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Processes,
    Links,
    Disks,
    DisksAndLinks,
    /// The members keep few entries, so that a follower soon needs a snapshot.
    DisksWithShortLogs,
}

pub struct Stage {
    pub cluster: Cluster,
    /// By member, or empty. They must outlive the cluster.
    disks: Vec<SlowDisk>,
}

impl Stage {
    pub async fn start(program: Program, target: Target) -> Stage {
        Stage::start_with(program, target, |_, settings| settings).await
    }

    /// Like [`Stage::start`], but `prepare` may change each member's settings.
    pub async fn start_with(
        program: Program,
        target: Target,
        prepare: impl Fn(usize, Settings) -> Settings,
    ) -> Stage {
        let (mut settings, mut disks) = (Settings::new(program), Vec::new());
        match target {
            Target::Processes => {}
            Target::Links => settings = settings.behind_proxy(),
            Target::Disks => disks.resize_with(MEMBERS.len(), SlowDisk::mount),
            Target::DisksAndLinks => {
                disks.resize_with(MEMBERS.len(), SlowDisk::mount);
                settings = settings.behind_proxy();
            }
            Target::DisksWithShortLogs => {
                disks.resize_with(MEMBERS.len(), SlowDisk::mount);
                settings = settings
                    .argument("--snapshot-count=50")
                    .argument("--snapshot-catchup-entries=10");
            }
        }
        let programs = MEMBERS.map(|_| program);
        let cluster = Cluster::start_with(&programs, settings, |member, server| {
            let flag = disks.get(member).map(SlowDisk::flag);
            let settings = server.settings_mut();
            settings.arguments.extend(flag);
            *settings = prepare(member, settings.clone());
        });
        let cluster = cluster.await;
        cluster.lead(LEADER).await;
        Stage { cluster, disks }
    }

    pub fn delay_syncs(&self, members: &[usize], milliseconds: u64) {
        for member in members {
            self.disks[*member].delay("syncs", milliseconds);
        }
    }

    pub fn kill(&mut self, member: usize) {
        // A process cannot exit during a sync.
        if !self.disks.is_empty() {
            self.delay_syncs(&[member], 0);
        }
        self.cluster.servers[member].kill();
    }

    /// Restores the links and disks. Panics if the slow disks have had no effect.
    pub fn mend(&self) {
        self.cluster.network.heal();
        let delayed = self.release_syncs();
        assert!(self.disks.is_empty() || delayed > 0, "no sync was delayed");
    }

    fn release_syncs(&self) -> u64 {
        self.disks.iter().map(|disk| disk.delay("syncs", 0)).sum()
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.release_syncs();
    }
}

/// Measures each job, `at_once` at a time. A result is `None` after a panic, so that the other jobs
/// still run. Each job has its own thread, which it may block, and another for its proxies.
pub fn measure_all<J: Sync, R: Send + Sync>(
    jobs: &[J],
    at_once: usize,
    measure: impl AsyncFn(&J) -> R + Sync,
) -> Vec<Option<R>> {
    /// A start needs much more CPU time than a running cluster, so the starts are spread out.
    const STAGGER: Duration = Duration::from_secs(1);
    assert!(at_once > 0, "the number of clusters must be at least 1");
    let results: Vec<OnceLock<Option<R>>> = jobs.iter().map(|_| OnceLock::new()).collect();
    let queue = Mutex::new(jobs.iter().zip(&results));
    let work = || {
        for (job, result) in std::iter::from_fn(|| queue.lock().next()) {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(1).enable_all().build().unwrap();
            let run = AssertUnwindSafe(|| runtime.block_on(measure(job)));
            result.get_or_init(|| catch_unwind(run).ok());
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..at_once.min(jobs.len()) {
            scope.spawn(work);
            std::thread::sleep(STAGGER);
        }
    });
    let results = results.into_iter();
    results.map(|result| result.into_inner()?).collect()
}

/// The entries that an environment variable names, separated by commas. By default, all.
pub fn choose<T: Copy>(variable: &str, all: &[T], name: impl Fn(&T) -> &'static str) -> Vec<T> {
    let names: Vec<&str> = all.iter().map(name).collect();
    let find = |wanted: &str| match names.iter().position(|name| *name == wanted) {
        Some(index) => all[index],
        None => panic!(
            "{variable} has {wanted:?}; choose from {}",
            names.join(", ")
        ),
    };
    let chosen = setting(variable, names.join(","));
    chosen.split(',').map(find).collect()
}

/// Of two middle values, this returns the higher. There must be a value.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
