//! Checks when a leader hands over because it applies committed entries too slowly.
//!
//! A flush takes about ten syncs, so slow syncs limit a store's throughput while the log keeps up.
//! The [`Load`] has the volume of several flushes. Times are printed, and only limit the waits.
//!
//! | test | passes if |
//! |---|---|
//! | only the leader's syncs are slow | the leader changes, and a lease of 3 s that is granted after half a minute ends |
//! | all syncs are equally slow | there is no election, although every member was behind for three election timeouts |
//! | a million keys are deleted at once | there is no election |
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_STORE_SYNC_MS | the time of a slow sync | 1000 |
//! | STELE_STORE_MEGABYTES | the load, per second | 6 |
//! | STELE_STORE_MEMORY_MIB | each member's `--stele-memory-bytes`, in MiB | no limit |
//! | STELE_STORE_EXT4 | the slow leader gets a real ext4 on a device with slow cache flushes; needs root | off |
//! | STELE_STORE_SECONDS | how long all syncs are slow | 300 |
//! | STELE_STORE_KEYS | the keys of the deletion | 1000000 |

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use stele::proto::client::etcdserverpb::{CompactionRequest, LeaseGrantRequest, RangeRequest};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_stream::wrappers::IntervalStream;

use super::term;
use crate::power::disks::Disks;
use crate::stage::{BYSTANDER, FOLLOWER, LEADER, MEMBERS, Stage, Target};
use crate::support::client::{Client, is_transient};
use crate::support::cluster::Cluster;
use crate::support::operation::Change;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{delete_request, get_request, op, put_request, txn_request};
use crate::support::settings::{is_set, setting};
use crate::support::wait::{PATIENCE, Wait};
use crate::support::web::metric;

/// For how long the leader's disk is slow before the lease is granted.
const BEFORE_LEASE: Duration = Duration::from_secs(30);
const TTL_SECONDS: i64 = 3;
/// Allows for an election, which restarts the lease's countdown, and for a busy machine.
const LEASE_PATIENCE: Duration = Duration::from_secs(20);

/// A leader hands over if an entry waits for this long, and the other members keep up.
const BEHIND: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and mounts file systems: make conditions"]
async fn a_slow_leader_hands_over_and_leases_end() {
    // The file system must outlive the members.
    let mut ext4 = is_set("STELE_STORE_EXT4").then(|| Disks::new(1, "ext4", 0));
    let target = match ext4 {
        Some(_) => Target::Processes,
        None => Target::Disks,
    };
    let stage = Stage::start_with(Program::Stele, target, |member, mut settings| {
        if let Some(disks) = &ext4
            && member == LEADER
        {
            settings = settings.argument(&disks.flag(LEADER));
        }
        with_memory_limit(settings)
    });
    let mut stage = stage.await;
    match &mut ext4 {
        Some(disks) => disks.delay_flushes(LEADER, sync_ms()),
        None => stage.delay_syncs(&[LEADER], sync_ms()),
    }

    let cluster = &stage.cluster;
    let load = Load::through(&cluster.servers[FOLLOWER]);
    let waits = async { tokio::join!(wait_for_new_leader(cluster), wait_for_expiry(cluster)) };
    let (handover, expiry) = load.run_during(waits).await;
    println!("a new leader after: {handover:.1?}");
    println!("the lease of {TTL_SECONDS} s ended after: {expiry:.1?}");
    print_resignations(cluster);

    stage.mend();
    stage.cluster.assert_running();
    expiry.unwrap();
    handover.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and mounts file systems: make conditions"]
async fn overload_of_all_stores_causes_no_election() {
    let duration = Duration::from_secs(setting("STELE_STORE_SECONDS", 300));
    let stage = Stage::start_with(Program::Stele, Target::Disks, |_, settings| {
        with_memory_limit(settings)
    });
    let mut stage = stage.await;
    let first_term = term(&stage.cluster).await;
    stage.delay_syncs(&MEMBERS, sync_ms());

    let servers = &stage.cluster.servers;
    let load = Load::through(&servers[FOLLOWER]);
    let samplers = servers.iter().map(|server| share_behind(server, duration));
    let shares = load.run_during(join_all(samplers)).await;
    stage.mend();
    let elections = term(&stage.cluster).await - first_term;
    println!("{elections} elections in {duration:?}");
    println!("the share of samples in which each member was behind: {shares:.2?}");
    print_resignations(&stage.cluster);

    stage.cluster.assert_running();
    assert_eq!(elections, 0);
    assert!(
        shares.iter().all(|share| *share > 0.0),
        "a store was never overloaded; raise STELE_STORE_SYNC_MS or STELE_STORE_MEGABYTES"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make conditions"]
async fn a_large_deletion_causes_no_election() {
    const PUTS_PER_TXN: usize = 1_000;
    let keys: usize = setting("STELE_STORE_KEYS", 1_000_000);
    let stage = Stage::start_with(Program::Stele, Target::Processes, |_, settings| {
        with_memory_limit(settings).argument(&format!("--max-txn-ops={PUTS_PER_TXN}"))
    });
    let stage = stage.await;
    let cluster = &stage.cluster;
    let clients = MEMBERS.map(|member| cluster.servers[member].client().timeout(PATIENCE));
    let value = Bytes::from(vec![b'v'; 100]);
    for first in (0..keys).step_by(PUTS_PER_TXN) {
        let numbers = first..keys.min(first + PUTS_PER_TXN);
        let puts = numbers.map(|key| op(&Change::put(format!("key/{key:08}"), value.clone(), 0)));
        clients[LEADER].must(txn_request(puts)).await;
    }
    for client in &clients {
        assert_eq!(client.count("key", 0).await, keys);
    }

    let first_term = term(cluster).await;
    let started = Instant::now();
    let deletion = delete_request(&"key/".into(), &"key0".into());
    // The deletion may outlast the server's request timeout.
    if let Err(status) = clients[LEADER].call(deletion).await {
        assert!(is_transient(&status), "{status}");
    }
    for client in &clients {
        // A linearizable read returns once its member has applied the deletion.
        client.must(get_request("any")).await;
        assert_eq!(client.count("key", 0).await, 0);
    }
    let time = started.elapsed();
    let elections = term(cluster).await - first_term;
    println!("{elections} elections; all members deleted {keys} keys in {time:.1?}");
    assert_eq!(elections, 0);
}

fn sync_ms() -> u64 {
    setting("STELE_STORE_SYNC_MS", 1_000)
}

fn with_memory_limit(settings: Settings) -> Settings {
    match setting("STELE_STORE_MEMORY_MIB", 0_u64) {
        0 => settings,
        mib => settings.argument(&format!("--stele-memory-bytes={}", mib << 20)),
    }
}

async fn wait_for_new_leader(cluster: &Cluster) -> Result<Duration, String> {
    let started = Instant::now();
    let wait = Wait::until("the leader has changed").every_ms(500);
    // Under a light load, the memtables take a minute to run out.
    let wait = wait.within(Duration::from_secs(180));
    while cluster.leader().await == LEADER {
        wait.try_again(()).await?;
    }
    Ok(started.elapsed())
}

/// Returns how long a lease lived that nobody renewed.
async fn wait_for_expiry(cluster: &Cluster) -> Result<Duration, String> {
    sleep(BEFORE_LEASE).await;
    let client = cluster.servers[BYSTANDER].client();
    let grant = LeaseGrantRequest {
        id: 0,
        ttl: TTL_SECONDS,
    };
    let lease = client.must(grant).await.id;
    let granted = Instant::now();
    let key = Bytes::from("lock");
    client.must(put_request(&key, &Bytes::new(), lease)).await;

    let wait = Wait::until("the lease has ended").every_ms(100);
    let wait = wait.within(LEASE_PATIENCE);
    while client.must(serializable_get(key.clone())).await.count > 0 {
        wait.try_again(()).await?;
    }
    Ok(granted.elapsed())
}

/// The share of the samples in which a committed entry waited for longer than [`BEHIND`].
async fn share_behind(server: &Server, duration: Duration) -> f64 {
    const COMMITTED: &str = "etcd_server_proposals_committed_total";
    const APPLIED: &str = "etcd_server_proposals_applied_total";
    let address = server.address();
    let started = Instant::now();
    let mut samples = 0_u32;
    let mut behind = 0_u32;
    while started.elapsed() < duration {
        let committed = metric(&address, COMMITTED).await.unwrap();
        sleep(BEHIND).await;
        let applied = metric(&address, APPLIED).await.unwrap();
        samples += 1;
        if applied < committed {
            behind += 1;
        }
    }
    f64::from(behind) / f64::from(samples)
}

/// A leader logs why it resigns.
fn print_resignations(cluster: &Cluster) {
    for (member, server) in cluster.servers.iter().enumerate() {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        for line in log.lines() {
            if line.contains("transferring the leadership") {
                println!("member {member}: {line}");
            }
        }
    }
}

fn serializable_get(key: Bytes) -> RangeRequest {
    RangeRequest {
        serializable: true,
        ..get_request(key)
    }
}

/// Large puts that do not compress, at a fixed rate, and a compaction every ten seconds. An
/// overloaded member fails calls, so failures are only counted.
struct Load {
    client: Client,
    sent_puts: Cell<u64>,
    failed_calls: Cell<u64>,
}

impl Load {
    const VALUE_BYTES: u64 = 200_000;
    const KEYS: u64 = 20;
    /// Keeps up 6 MB a second even if each put waits for the request timeout of 7 s.
    const MAX_IN_FLIGHT: usize = 256;
    const COMPACTION_PERIOD: Duration = Duration::from_secs(10);

    fn through(server: &Server) -> Load {
        Load {
            client: server.client().timeout(Duration::from_secs(10)),
            sent_puts: Cell::new(0),
            failed_calls: Cell::new(0),
        }
    }

    async fn run_during<T>(&self, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let outcome = tokio::select! {
            outcome = work => outcome,
            () = self.put_forever() => unreachable!("an interval never ends"),
            never = self.compact_forever() => match never {},
        };
        let megabytes = (self.sent_puts.get() * Load::VALUE_BYTES) as f64 / 1e6;
        let rate = megabytes / started.elapsed().as_secs_f64();
        let failed = self.failed_calls.get();
        println!("the load sent {rate:.1} MB a second, and {failed} calls failed");
        outcome
    }

    async fn put_forever(&self) {
        // Each key has its own value, so that neighbours in a file do not compress either.
        let mut puts = Vec::new();
        for key in 0..Load::KEYS {
            let mut value = vec![0_u8; Load::VALUE_BYTES as usize];
            rand::fill(&mut value[..]);
            puts.push(put_request(&format!("load/{key}").into(), &value.into(), 0));
        }
        let megabytes: u64 = setting("STELE_STORE_MEGABYTES", 6);
        assert!(megabytes > 0, "STELE_STORE_MEGABYTES must be at least 1");
        let mut ticks = interval(Duration::from_micros(Load::VALUE_BYTES / megabytes));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let requests = futures_util::stream::iter(puts.iter().cycle());
        let schedule = IntervalStream::new(ticks).zip(requests);
        let calls = schedule.for_each_concurrent(Load::MAX_IN_FLIGHT, |(_, put)| async move {
            self.sent_puts.set(self.sent_puts.get() + 1);
            if self.client.call(put.clone()).await.is_err() {
                self.failed_calls.set(self.failed_calls.get() + 1);
            }
        });
        calls.await;
    }

    async fn compact_forever(&self) -> Infallible {
        loop {
            sleep(Load::COMPACTION_PERIOD).await;
            let response = self.client.must(serializable_get("any".into())).await;
            let compaction = CompactionRequest {
                revision: response.header.unwrap().revision,
                physical: false,
            };
            if self.client.call(compaction).await.is_err() {
                self.failed_calls.set(self.failed_calls.get() + 1);
            }
        }
    }
}
