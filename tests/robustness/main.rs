//! Checks linearizability, watches and leases on clusters of real processes under faults.
//!
//! A *trial* starts a cluster with etcd's flags and a [`proxy`] in front of each peer port. Clients
//! ([`load`]) and watchers ([`watcher`]) use all members while faults are injected ([`fault`]).
//! Then every response and event is compared with a single history ([`check`]). [`scenarios`]
//! reproduces known bugs of etcd, by issue number.
//!
//! Trials take minutes, so `cargo test` ignores them and runs only the tests of the
//! checks. `make robustness` runs them.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_ROBUSTNESS | `short`: fewer random faults, and no changes of membership or jumps of clocks among them | unset |
//! | STELE_ROBUSTNESS_ROUNDS | faults drawn at random | 8, short: 5 |
//! | STELE_ROBUSTNESS_SEED | to draw the same again (the processes' timing is not repeatable) | by the clock |
//! | STELE_ROBUSTNESS_FAULT | draw only this one, by its name in [`fault::Fault`] | all |
//! | STELE_ROBUSTNESS_LOSSES | how often the leader is killed, paused and cut off in turn, with 64 clients and an election timeout of a second unless the last rows say otherwise | 4 |
//! | STELE_ROBUSTNESS_SUBJECT | `etcd`: run against real etcd (`STELE_REFERENCE_ETCD`), which tests the test | `stele` |
//! | STELE_ROBUSTNESS_MEMBERS | members of a cluster | 3 |
//! | STELE_ROBUSTNESS_CLIENTS | clients at a time | 8 |
//! | STELE_ROBUSTNESS_PAUSE_MS | a client's mean pause between two requests | 15 |
//! | STELE_ROBUSTNESS_ELECTION_MS | the election timeout; a heartbeat is a tenth | 500 |
//!
//! No timing is asserted. The write outage after each loss of the leader is printed, in election
//! timeouts.

// `pub` only shares items between the files of this test.
#![allow(unreachable_pub)]

mod check;
mod clock;
mod cluster;
mod fault;
mod load;
mod proxy;
mod record;
mod request;
mod rights;
mod scenarios;
#[path = "../support/mod.rs"]
mod support;
mod trial;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::sync::Mutex;

use self::cluster::Layout;
use self::fault::Fault;
use self::load::Orders;
use self::support::process::Program;
use self::support::settings::{random, seed, setting};
use self::trial::{Plan, Recovery, Trial};

/// A new cluster starts after this many faults. That keeps checks fast and failures easy to trace.
const ROUNDS_PER_CLUSTER: u64 = 8;

/// Trials run one at a time, so that two cores are enough.
static TURN: Mutex<()> = Mutex::const_new(());

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn random_faults() {
    let _turn = TURN.lock().await;
    let rounds: u64 = setting("STELE_ROBUSTNESS_ROUNDS", if is_short() { 5 } else { 8 });
    let first = seed("STELE_ROBUSTNESS_SEED");
    let mut recoveries = Vec::new();
    for trial in 0..rounds.div_ceil(ROUNDS_PER_CLUSTER) {
        let seed = first + trial;
        let rounds = ROUNDS_PER_CLUSTER.min(rounds - trial * ROUNDS_PER_CLUSTER);
        println!("STELE_ROBUSTNESS_SEED={seed} STELE_ROBUSTNESS_ROUNDS={rounds}");
        recoveries.extend(draw(seed, rounds).await);
    }
    print_recoveries(&recoveries);
}

/// Repeated losses of the leader must cause no lost write and no stale read. Prints the outages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn losses_of_the_leader() {
    const KINDS: [Fault; 4] = [
        Fault::KillLeader,
        Fault::PauseLeader,
        Fault::LoseLeader,
        Fault::CutLeader,
    ];
    let losses = setting("STELE_ROBUSTNESS_LOSSES", KINDS.len());
    let _turn = TURN.lock().await;
    let seeds = seed("STELE_ROBUSTNESS_SEED")..;
    let kinds: Vec<Fault> = KINDS.into_iter().cycle().take(losses).collect();
    let mut recoveries = Vec::new();
    for (seed, faults) in seeds.zip(kinds.chunks(ROUNDS_PER_CLUSTER as usize)) {
        println!(
            "STELE_ROBUSTNESS_SEED={seed} STELE_ROBUSTNESS_LOSSES={}",
            faults.len()
        );
        let mut plan = plan(seed);
        let election_ms = setting("STELE_ROBUSTNESS_ELECTION_MS", 1_000);
        plan.layout.election_ms = election_ms;
        plan.layout.heartbeat_ms = election_ms / 10;
        plan.lease_tolerance = Duration::from_millis(2 * election_ms);
        plan.orders.clients = setting("STELE_ROBUSTNESS_CLIENTS", 64);
        plan.orders.pause = Duration::from_millis(setting("STELE_ROBUSTNESS_PAUSE_MS", 100));
        let mut trial = Trial::start(plan).await;
        for fault in faults {
            trial.suffer(*fault).await;
        }
        recoveries.extend(trial.finish().await);
        print_recoveries(&recoveries);
    }
}

/// Tests the harness end to end: it must detect reads that skip ReadIndex.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn stale_reads_are_found() {
    let _turn = TURN.lock().await;
    let mut plan = plan(seed("STELE_ROBUSTNESS_SEED"));
    // A smaller cluster cannot make progress without the partitioned member.
    plan.layout.members = plan.layout.members.max(3);
    plan.orders.reads = 0.6;
    plan.orders.is_sabotaged = true;
    let mut trial = Trial::start(plan).await;
    trial.suffer(Fault::LoseFollower).await;
    let reason = trial.end().await.expect_err("no stale read is found");
    assert!(reason.contains("had been seen before"), "{reason}");
}

/// Whether the random faults should finish within a minute.
fn is_short() -> bool {
    setting("STELE_ROBUSTNESS", String::new()) == "short"
}

/// Runs a trial whose plan and faults are derived from `seed`.
async fn draw(seed: u64, rounds: u64) -> Vec<Recovery> {
    let mut random = random(seed);
    let mut plan = plan(seed);
    plan.layout.snapshot = random.random_bool(0.5).then_some((50, 10));
    plan.orders.compacts = random.random_bool(0.5);
    if random.random_bool(0.3) {
        // Large values and a small limit make watches use fragments.
        plan.orders.value_bytes = 3_000;
        plan.layout
            .arguments
            .push("--max-request-bytes=20000".to_owned());
    }
    let is_short = is_short();
    let chosen: String = setting("STELE_ROBUSTNESS_FAULT", String::new());
    let mut faults = Fault::possible(plan.layout.program, plan.layout.members);
    faults.retain(|fault| chosen.is_empty() || format!("{fault:?}") == chosen);
    faults.retain(|fault| !is_short || !fault.is_slow());
    plan.layout.has_clocks = faults.contains(&Fault::JumpClock);
    let mut trial = Trial::start(plan).await;
    for _ in 0..rounds {
        let fault = faults.choose(&mut random);
        let fault = *fault.unwrap_or_else(|| panic!("STELE_ROBUSTNESS_FAULT={chosen} is unknown"));
        trial.suffer(fault).await;
    }
    trial.finish().await
}

/// The default plan.
fn plan(seed: u64) -> Plan {
    let election_ms = setting("STELE_ROBUSTNESS_ELECTION_MS", 500);
    Plan {
        layout: Layout {
            program: subject(),
            members: setting("STELE_ROBUSTNESS_MEMBERS", 3),
            heartbeat_ms: election_ms / 10,
            election_ms,
            arguments: Vec::new(),
            snapshot: None,
            has_clocks: false,
        },
        orders: Orders {
            seed,
            clients: setting("STELE_ROBUSTNESS_CLIENTS", 8),
            pause: Duration::from_millis(setting("STELE_ROBUSTNESS_PAUSE_MS", 15)),
            reads: 0.3,
            leases: 0.25,
            compacts: false,
            value_bytes: 100,
            is_sabotaged: false,
        },
        watchers: 12,
        progress_requests: Duration::from_millis(150),
        lease_tolerance: Duration::from_millis(2 * election_ms),
    }
}

fn subject() -> Program {
    match setting("STELE_ROBUSTNESS_SUBJECT", "stele".to_owned()).as_str() {
        "stele" => Program::Stele,
        "etcd" => Program::Etcd,
        other => panic!("STELE_ROBUSTNESS_SUBJECT={other} is neither stele nor etcd"),
    }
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
