//! Crashes a single member under load. No acknowledged write may be lost or partly applied.
//!
//! After each [`Crash`] the load is suspended, and the restarted member's contents are recorded for
//! the trial's checks. Then a graceful restart must leave its hash unchanged.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_CRASH_ROUNDS | crashes at random moments | 24 |
//! | STELE_CRASH_FORCED_ROUNDS | kills after `--force-new-cluster` | 2 |
//! | STELE_CRASH_TRANSFER_ROUNDS | kills during a snapshot [`transfer`] | 5 |

mod damage;
mod deletion;
mod manifest;
mod transfer;

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::Rng;
use rand::seq::IteratorRandom;
use tokio::time::{sleep, timeout};

use crate::check::leases;
use crate::plan::{Plan, first_seed};
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::settings::{random, setting, share_of};
use crate::support::wait::Wait;
use crate::support::web::fetch;
use crate::trial::Trial;

/// Number of crashes in one trial. Each trial has a new directory, which keeps the checks fast, and
/// also tests a member's first start.
const ROUNDS_PER_TRIAL: usize = 8;
/// During startup, a member reaches each failpoint fewer times than this.
const PASSES_OF_A_START: u32 = 20;

#[derive(Clone, Copy, Debug)]
enum Crash {
    Kill,
    /// The member is killed, and killed again while it recovers from the first kill.
    KillTwice,
    Terminate,
    /// The member exits at this failpoint, after passing it a random number of times.
    AtPoint(&'static str),
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost() {
    let first = first_seed();
    let mut random = random(first);
    let draw = |_| match random.random_range(0..10) {
        0 => Crash::Terminate,
        1 | 2 => Crash::KillTwice,
        _ => Crash::Kill,
    };
    let crashes: Vec<_> = (0..setting("STELE_CRASH_ROUNDS", share_of(24)))
        .map(draw)
        .collect();
    for (seed, crashes) in (first..).zip(crashes.chunks(ROUNDS_PER_TRIAL)) {
        run(Trial::start(plan(seed)).await, crashes).await;
    }
}

/// The last two failpoints simulate a failing disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn nothing_is_lost_between_log_and_reply() {
    const POINTS: [&str; 7] = [
        "raft_before_save",
        "raft_after_save",
        "apply_before_commit",
        "apply_after_commit",
        "before_reply",
        "wal_write",
        "wal_sync",
    ];
    let rounds = share_of(2) as usize;
    let mut writes = 0;
    for (seed, point) in (first_seed()..).zip(POINTS) {
        let mut plan = plan(seed);
        plan.programs = vec![Program::Stele];
        let crashes = vec![Crash::AtPoint(point); rounds];
        writes += run(Trial::start(plan).await, &crashes).await;
    }
    assert!(writes >= rounds * POINTS.len(), "only {writes} writes");
}

/// `--force-new-cluster` changes the membership without a log entry. The change must still survive
/// a kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_new_cluster_survives_a_kill() {
    for seed in (first_seed()..).take(setting("STELE_CRASH_FORCED_ROUNDS", share_of(2) as usize)) {
        let mut plan = plan(seed);
        plan.members = 3;
        let mut cluster = plan.start_cluster().await;
        cluster.force_new(seed as usize % 3).await;
        run(Trial::on(cluster, plan), &[Crash::Kill]).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_slow_disk_is_named_in_the_log() {
    let delay = "raft_before_save=1*sleep(1100)";
    let settings = Settings::new(Program::Stele).variable("FAILPOINTS", delay);
    let mut server = Server::start(settings).await;
    server.stop().await;
    let log = server.log_tail();
    assert!(log.contains("slow fdatasync"), "{log}");
}

#[tokio::test]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn the_peer_port_of_a_sole_member_does_not_wait_for_a_slow_disk() {
    let stall = "raft_before_save=1*sleep(50)->pause";
    let mut server = Server::create(Settings::new(Program::Stele).variable("FAILPOINTS", stall));
    server.spawn();
    let (address, wait) = (server.peer_address(), Wait::until("the peer port answers"));
    // The first answers may come before the disk stalls.
    let mut answers = 0;
    while answers < 20 {
        let answer = timeout(Duration::from_secs(5), fetch(&address, "GET", "/version")).await;
        answers += usize::from(matches!(answer, Ok(Ok((200, _)))));
        wait.again(answer).await;
    }
}

fn plan(seed: u64) -> Plan {
    let mut random = random(seed);
    let flushes_often = random.random_bool(0.3);
    Plan {
        members: 1,
        arguments: Vec::from_iter(flushes_often.then_some("--snapshot-count=200")),
        clients: 16,
        pause: Duration::ZERO,
        reads: 0.05,
        leases: 0.2,
        compacts: random.random(),
        keys: 100,
        // Values of 1 KB or more are stored separately from their keys.
        max_value_bytes: [300, 1300, 1300, 30_000][random.random_range(0..4)],
        // No lease expires, so the store does not change while the load is suspended.
        ttl_seconds: 100_000,
        watchers: 0,
        ..Plan::new(seed)
    }
}

/// Injects the crashes and checks the trial. Returns the number of writes up to the last crash.
async fn run(mut trial: Trial, crashes: &[Crash]) -> usize {
    let (shared, member) = (trial.shared.clone(), trial.cluster.voters()[0]);
    let mut revision = 1;
    for &crash in crashes {
        println!("  {crash:?}");
        inject(&mut trial, member, crash).await;
        let _suspended = shared.gate.write().await;
        if let Crash::KillTwice = crash {
            trial.cluster.servers[member].spawn();
            sleep(Duration::from_millis(trial.random.random_range(0..80))).await;
        }
        trial.cluster.restart(member, None).await;
        let checked = check_recovery(&mut trial, member, revision).await;
        revision = checked.unwrap_or_else(|reason| panic!("{reason}"));
    }
    trial.finish().await;
    revision as usize - 1
}

/// Lets the clients work, and returns when the member is down.
async fn inject(trial: &mut Trial, member: usize, crash: Crash) {
    let Trial {
        cluster, random, ..
    } = trial;
    let Crash::AtPoint(point) = crash else {
        // Wait for a number of writes instead of a fixed time, so that a round covers as many
        // writes on a slow machine as on a fast one.
        let collected = || trial.shared.collected.load(Ordering::Relaxed);
        let goal = collected() + random.random_range(50..600);
        let wait = Wait::until("the clients have written").every_ms(5);
        while collected() < goal {
            wait.again((collected(), goal)).await;
        }
        return match crash {
            Crash::Terminate => cluster.servers[member].stop().await,
            _ => cluster.servers[member].kill(),
        };
    };
    let passes = match random.random_bool(0.2) {
        true => random.random_range(0..5),
        false => random.random_range(PASSES_OF_A_START..200),
    };
    let suspended = trial.shared.gate.write().await;
    cluster.servers[member].stop().await;
    cluster.servers[member].spawn_with_failpoint(&format!("{point}={passes}*off->return"));
    if let Err(reason) = cluster.servers[member].wait_until_ready().await {
        assert!(passes < PASSES_OF_A_START, "{passes} passes: {reason}");
        return;
    }
    drop(suspended);
    let status = cluster.servers[member].wait_for_exit().await;
    assert!(status.is_some(), "no exit at {point}");
}

/// Records the revisions greater than `after`, checks the leases and the hash, and returns the last
/// revision.
async fn check_recovery(trial: &mut Trial, member: usize, after: i64) -> Result<i64, String> {
    let revision = trial.dump(member, after).await?;
    let client = trial.cluster.servers[member].client();
    let listed = read_back::leases(&client).await?;
    leases::check_list(&trial.shared.operations.lock(), &listed)?;
    let (_, kvs) = read_back::everything(&client, 0).await?;
    for lease in listed.into_iter().choose_multiple(&mut trial.random, 10) {
        let attached = kvs.iter().filter(|kv| kv.lease == lease);
        let expected: Vec<_> = attached.map(|kv| kv.key.clone()).collect();
        assert_eq!(read_back::keys_of(&client, lease).await?, expected);
    }
    let hash = read_back::hash(&client).await?;
    trial.cluster.servers[member].stop().await;
    trial.cluster.restart(member, None).await;
    let client = trial.cluster.servers[member].client();
    assert_eq!(read_back::hash(&client).await?, hash);
    Ok(revision)
}
