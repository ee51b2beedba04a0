//! The conditions, and how each is imposed on a cluster.
//!
//! Each condition measures its own effect and panics if there was none, so that a row cannot pass
//! because its condition missed a server.

use std::mem::discriminant;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use super::scene::{Disks, LEADER, Scene, key};
use super::slow_disk::SlowDisk;
use super::{slow_apply, slow_link};
use crate::compiler::compile;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Settings};
use crate::support::proxy::Mode;
use crate::support::requests::put_request;
use crate::support::volume::Volume;
use crate::support::web::fetch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The round trip between any two members, in milliseconds.
    Latency(u64),
    /// The data does not stay in memory, and each read from the disk takes [`READ_MS`].
    SlowReads,
    /// Each sync takes [`SYNC_MS`].
    SlowSyncs,
    /// Some writes take seconds to apply.
    SlowApply,
    /// The servers are told that they have [`CORES`] cores.
    ManyCores,
    /// One more client, on a link of 1 Mbit/s.
    SlowLink,
    /// Another program fills the disk of one follower.
    FullDisk,
}

pub const NAMES: [(&str, Condition); 8] = [
    ("latency-10ms", Condition::Latency(10)),
    ("latency-50ms", Condition::Latency(50)),
    ("slow-reads", Condition::SlowReads),
    ("slow-syncs", Condition::SlowSyncs),
    ("slow-apply", Condition::SlowApply),
    ("64-cores", Condition::ManyCores),
    ("slow-link", Condition::SlowLink),
    ("full-disk", Condition::FullDisk),
];

const READ_MS: u64 = 2;
/// At 50 ms etcd no longer keeps up with the load, which leaves little to compare.
const SYNC_MS: u64 = 20;
const CORES: u64 = 64;

/// The member whose disk becomes full.
const FULL_MEMBER: usize = 2;

/// Room for etcd's two preallocated log files of 64 MB, and for the data.
const VOLUME_MIB: u64 = 250;

static CORES_LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| {
    let cores = format!("-DCORES={CORES}");
    compile("conditions/cores.c", &["-shared", "-fPIC", &cores])
});

impl Condition {
    /// The member that may stop under this condition. Its failed calls and watches do not count.
    pub fn sick_member(self) -> Option<usize> {
        (self == Condition::FullDisk).then_some(FULL_MEMBER)
    }

    /// Whether the two conditions need the same link or disk.
    pub fn excludes(self, other: Condition) -> bool {
        use Condition::{FullDisk, SlowReads, SlowSyncs};
        match (self, other) {
            (FullDisk, SlowReads | SlowSyncs) | (SlowReads | SlowSyncs, FullDisk) => true,
            _ => discriminant(&self) == discriminant(&other),
        }
    }

    /// Adapts a member's settings before it starts.
    pub fn prepare(self, member: usize, mut settings: Settings, disks: &mut Disks) -> Settings {
        let is_etcd = settings.program == Program::Etcd;
        match self {
            Condition::SlowReads | Condition::SlowSyncs => {
                // etcd has no cache of its own. stele's must be smaller than the data.
                if self == Condition::SlowReads && !is_etcd {
                    settings = settings.argument("--stele-cache-bytes=1000000");
                }
                let disk = disks.slow.entry(member).or_insert_with(SlowDisk::mount);
                settings.argument(&disk.flag())
            }
            Condition::SlowApply => slow_apply::prepare(settings),
            // etcd is linked statically, so it loads no library.
            Condition::ManyCores if is_etcd => settings.variable("GOMAXPROCS", &CORES.to_string()),
            Condition::ManyCores => {
                settings.variable("LD_PRELOAD", &CORES_LIBRARY.display().to_string())
            }
            Condition::FullDisk if member == FULL_MEMBER => {
                settings.argument(&disks.small.insert(Volume::new(VOLUME_MIB)).flag())
            }
            Condition::Latency(_) | Condition::SlowLink | Condition::FullDisk => settings,
        }
    }

    /// Imposes the condition on the running cluster, and returns its measured effect. The
    /// condition lasts until it is lifted, unless it needs this function to keep it up.
    pub async fn impose(self, scene: &Scene<'_>) -> String {
        match self {
            Condition::Latency(milliseconds) => latency(scene, milliseconds).await,
            Condition::SlowReads => slow_calls(scene, "reads", READ_MS).await,
            Condition::SlowSyncs => slow_calls(scene, "syncs", SYNC_MS).await,
            Condition::SlowApply => slow_apply::impose(scene).await,
            Condition::ManyCores => many_cores(scene).await,
            Condition::SlowLink => slow_link::impose(scene).await,
            Condition::FullDisk => {
                tokio::time::sleep(scene.scale.duration / 4).await;
                let volume = scene.disks.small.as_ref().expect("it was prepared");
                volume.fill(0);
                format!("{} MiB free", volume.free_mib())
            }
        }
    }

    /// Ends the condition, so that the members can be compared.
    pub async fn lift(self, cluster: &mut Cluster, disks: &Disks) {
        match self {
            Condition::Latency(_) => cluster.network.heal(),
            Condition::SlowReads | Condition::SlowSyncs => {
                for disk in disks.slow.values() {
                    disk.delay("reads", 0);
                    disk.delay("syncs", 0);
                }
            }
            Condition::FullDisk => {
                disks.small.as_ref().expect("it was prepared").make_room();
                // The member may have exited, or may be about to.
                cluster.restart(FULL_MEMBER, None).await;
            }
            Condition::SlowApply | Condition::ManyCores | Condition::SlowLink => {}
        }
    }
}

/// The name of a row.
pub fn name(conditions: &[Condition]) -> String {
    let name = |condition: &Condition| NAMES.iter().find(|(_, named)| named == condition);
    let names: Vec<&str> = conditions
        .iter()
        .filter_map(name)
        .map(|row| row.0)
        .collect();
    match names.is_empty() {
        true => "none".to_owned(),
        false => names.join("+"),
    }
}

/// The conditions of the row with this name.
pub fn parse(row: &str) -> Vec<Condition> {
    let mut conditions: Vec<Condition> = Vec::new();
    for name in row.split('+').filter(|name| *name != "none") {
        let Some((_, condition)) = NAMES.into_iter().find(|(known, _)| *known == name) else {
            let known = NAMES.map(|(name, _)| name).join(", ");
            panic!("there is no condition {name:?}; choose from none, {known}");
        };
        assert!(
            !conditions.iter().any(|other| other.excludes(condition)),
            "{row} has two conditions for the same link or disk; give each its own row"
        );
        conditions.push(condition);
    }
    conditions
}

pub fn set_latency(cluster: &Cluster, round_trip_ms: u64) {
    let one_way = Mode::Delay(Duration::from_millis(round_trip_ms) / 2);
    for member in cluster.voters() {
        cluster.set_links(member, one_way, one_way);
    }
}

/// A put needs a round trip to a follower, so none can be faster than that.
async fn latency(scene: &Scene<'_>, round_trip_ms: u64) -> String {
    set_latency(scene.cluster, round_trip_ms);
    let (client, mut times) = (scene.client(LEADER), Vec::new());
    while !scene.is_over() {
        let started = Instant::now();
        let put = put_request(&key("latency"), &"v".into(), 0);
        if scene.call(&client, put).await.is_some() {
            times.push(started.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let fastest = times.into_iter().min().expect("a put has succeeded");
    assert!(fastest >= Duration::from_millis(round_trip_ms), "no delay");
    format!("fastest put {} ms", fastest.as_millis())
}

async fn slow_calls(scene: &Scene<'_>, calls: &str, milliseconds: u64) -> String {
    let delay = || -> Vec<u64> {
        let disks = scene.disks.slow.values();
        disks.map(|disk| disk.delay(calls, milliseconds)).collect()
    };
    delay();
    tokio::time::sleep(scene.scale.duration).await;
    let counts = delay();
    assert!(
        !counts.contains(&0),
        "delayed {calls} by member: {counts:?}"
    );
    format!("{} {calls} delayed", counts.iter().sum::<u64>())
}

/// Go reports how many threads may run at a time. stele starts a thread for each core.
async fn many_cores(scene: &Scene<'_>) -> String {
    let threads = scene.cluster.servers[LEADER]
        .process_status("Threads")
        .unwrap_or(0);
    if scene.program == Program::Etcd {
        let address = scene.cluster.servers[LEADER].address();
        let (_, metrics) = fetch(&address, "GET", "/metrics").await.unwrap();
        let line = format!("go_sched_gomaxprocs_threads {CORES}\n");
        assert!(metrics.contains(&line), "etcd does not report {line}");
        return format!("GOMAXPROCS {CORES}");
    }
    assert!(
        threads >= CORES,
        "stele has only {threads} threads; does a cgroup limit its CPU time?"
    );
    format!("{threads} threads")
}
