//! Checks linearizability, watches and leases on clusters of real processes under faults.
//!
//! A *trial* starts a cluster with etcd's flags and a proxy in front of each peer port. Clients
//! ([`load`]) and watchers ([`watcher`]) use all members while faults are injected ([`fault`]).
//! Then every response and event is compared with a single history ([`check`]). [`scenarios`]
//! reproduces known bugs of etcd, by issue number. [`conditions`] compares stele with etcd on slow
//! networks and disks, and [`failover`] measures what their clients feel when a member fails.
//! [`power`] cuts the power under a real file system, [`repair`] damages files, and [`locks`] fails
//! waiting Lock and Campaign calls.
//!
//! `make test` runs the [`crash`] faults and the checkers' own tests. The other trials take
//! minutes; `make robustness` runs them, one at a time, and then `random_faults` on mixed clusters.
//! The checks share their model of the store, `tests/support/history.rs`, with `tests/sim`.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_ROBUSTNESS | `short`: fewer random faults, and no changes of membership or jumps of clocks among them | unset |
//! | STELE_ROBUSTNESS_ROUNDS | faults drawn at random | 8, short: 5 |
//! | STELE_ROBUSTNESS_SEED | repeats the random choices, but not the timing | from the clock |
//! | STELE_ROBUSTNESS_FAULT | inject only this [`fault::Fault`]; `JumpClock` compiles `clock.c` with `cc` or `$CC` | all |
//! | STELE_ROBUSTNESS_SUBJECT | `etcd`: run against real etcd (`STELE_REFERENCE_ETCD`), to validate the checks; `mixed`: both kinds in one cluster, with a majority of etcd for even seeds | `stele` |
//!
//! A trial asserts no timing. The write outage after each loss of the leader is printed, in
//! election timeouts.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod chaos;
mod check;
mod clock;
mod columns;
mod compiler;
mod conditions;
mod crash;
mod failover;
mod fault;
mod links;
mod load;
mod locks;
mod plan;
mod power;
mod record;
mod repair;
mod request;
mod rights;
mod scenarios;
mod stage;
#[path = "../support/mod.rs"]
mod support;
mod trial;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;

use self::fault::Fault;
use self::plan::{Plan, first_seed};
use self::support::cluster::Cluster;
use self::support::settings::{random, setting};
use self::support::wait::Wait;
use self::support::web::metric;
use self::trial::{Recovery, Trial};

/// The test starts a new cluster after this many faults. That keeps the checks fast and makes
/// failures easy to trace.
const ROUNDS_PER_CLUSTER: u64 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn random_faults() {
    let rounds: u64 = setting("STELE_ROBUSTNESS_ROUNDS", if is_short() { 5 } else { 8 });
    let first = first_seed();
    let mut recoveries = Vec::new();
    for trial in 0..rounds.div_ceil(ROUNDS_PER_CLUSTER) {
        let seed = first + trial;
        let rounds = ROUNDS_PER_CLUSTER.min(rounds - trial * ROUNDS_PER_CLUSTER);
        recoveries.extend(draw(seed, rounds).await);
    }
    print_recoveries(&recoveries);
}

/// Repeated losses of the leader must cause no lost write and no stale read. Prints the outages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn losses_of_the_leader() {
    const KINDS: [Fault; 4] = [
        Fault::KillLeader,
        Fault::PauseLeader,
        Fault::LoseLeader,
        Fault::CutLeader,
    ];
    let mut plan = Plan::new(first_seed());
    plan.election_ms = 1_000;
    plan.clients = 64;
    plan.pause = Duration::from_millis(100);
    let mut trial = Trial::start(plan).await;
    for fault in KINDS {
        trial.inject(fault).await;
    }
    print_recoveries(&trial.finish().await);
}

/// Tests the harness end to end: it must detect reads that skip ReadIndex.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn stale_reads_are_found() {
    let mut plan = Plan::new(first_seed());
    plan.reads = 0.6;
    plan.is_sabotaged = true;
    let mut trial = Trial::start(plan).await;
    trial.inject(Fault::LoseFollower).await;
    let reason = trial.check().await.expect_err("no stale read is found");
    assert!(reason.contains("had been seen before"), "{reason}");
}

/// Whether the test of random faults must be short enough to finish within a minute.
fn is_short() -> bool {
    setting("STELE_ROBUSTNESS", String::new()) == "short"
}

/// Runs a trial whose plan and faults are derived from `seed`.
async fn draw(seed: u64, rounds: u64) -> Vec<Recovery> {
    let mut random = random(seed);
    let mut plan = Plan::new(seed);
    if random.random() {
        plan.arguments = vec!["--snapshot-count=50", "--snapshot-catchup-entries=10"];
    }
    plan.compacts = random.random_bool(0.5);
    if random.random_bool(0.3) {
        // Large values and a small request size limit make watches use fragments.
        plan.max_value_bytes = 3_000;
        plan.arguments.push("--max-request-bytes=20000");
    }
    let is_short = is_short();
    let chosen: String = setting("STELE_ROBUSTNESS_FAULT", String::new());
    let mut faults = Fault::possible(&plan);
    faults.retain(|fault| chosen.is_empty() || format!("{fault:?}") == chosen);
    faults.retain(|fault| !is_short || !fault.is_slow());
    plan.has_clocks = faults.contains(&Fault::JumpClock);
    let compares_hashes = !plan.has_etcd();
    if compares_hashes {
        plan.arguments.push("--stele-scrub-period=500ms");
    }
    let mut trial = Trial::start(plan).await;
    for _ in 0..rounds {
        let fault = faults.choose(&mut random);
        let fault = *fault.unwrap_or_else(|| panic!("STELE_ROBUSTNESS_FAULT={chosen} is unknown"));
        trial.inject(fault).await;
    }
    if compares_hashes {
        check_no_member_is_named(&trial.cluster).await;
    }
    trial.finish().await
}

/// The members have compared their hashes all the time. No fault may look like a difference, or end
/// the comparisons.
async fn check_no_member_is_named(cluster: &Cluster) {
    let comparisons = async || {
        let mut sum = 0.0;
        for number in cluster.voters() {
            let address = cluster.servers[number].address();
            sum += metric(&address, "stele_hash_comparisons_total")
                .await
                .unwrap();
        }
        sum
    };
    let before = comparisons().await;
    let wait = Wait::until("the members are compared once more");
    while comparisons().await <= before {
        wait.again(before).await;
    }
    println!("  {before} comparisons of hashes since the members' last starts");
    cluster.assert_no_findings();
}

fn print_recoveries(recoveries: &[Recovery]) {
    let mut times: BTreeMap<Fault, Vec<f64>> = BTreeMap::new();
    for recovery in recoveries {
        times
            .entry(recovery.fault)
            .or_default()
            .push(recovery.election_timeouts);
    }
    println!("no writes after the loss of the leader, in election timeouts:");
    let all = times.values().flatten().copied().collect();
    for (fault, times) in times {
        print_times(&format!("{fault:?}"), times);
    }
    print_times("all", all);
}

fn print_times(what: &str, mut times: Vec<f64>) {
    times.sort_by(f64::total_cmp);
    if let Some(worst) = times.last() {
        let median = times[times.len() / 2];
        println!(
            "  {what}: median {median:.2}, worst {worst:.2} of {}",
            times.len()
        );
    }
}
