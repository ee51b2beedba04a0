//! Clusters in one thread: the members' real code on a simulated network, log
//! disk and clock, with everything going wrong that can.
//!
//! A run is drawn from a seed and repeats exactly. Three or five members serve
//! clients while they crash, are suspended, cut off, have slow disks, lose
//! what was not synced, change their membership and send each other whole
//! states; then all is repaired, and they must serve again and be equal. In every
//! second run they do so as users whose rights change all the time. What
//! clients were answered is checked against the one order of revisions
//! ([`oracle`]). That the checks find something is tested by planting faults
//! ([`Fault`]). [`cases`] plays single sequences of events.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_SIM_SEEDS | runs | 200 |
//! | STELE_SIM_FIRST_SEED | the first run's seed | 0 |
//! | STELE_SIM_SEED | only this one, with its last steps printed | |
//! | STELE_SIM_STEPS | how many steps that are | 150 |
//!
//! Not simulated: RocksDB's files (tests/crash kills a
//! real process), threads, and the transport (tests/robustness).

// `pub` marks what a file offers to the others; there is no public interface.
#![allow(unreachable_pub)]

mod accounts;
mod cases;
mod clients;
mod clock;
mod disk;
mod edge;
mod ending;
mod host;
mod log;
mod network;
mod oracle;
mod sessions;
mod settings;
mod steps;
mod traffic;
mod troubles;
mod watches;
mod world;

use std::time::Instant;

use self::oracle::Counts;
use self::settings::{seeds, setting};
use self::world::{Outcome, run};

/// Faults planted on purpose, to see that they are found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A save is reported before it is durable (etcd issue 14370).
    AcknowledgeBeforeSync,
    /// Who believes to lead answers reads without asking the others.
    ReadWithoutIndex,
    /// The same, inside raft: it trusts its clock.
    LeaseReads,
    /// Whoever once led may revoke what had expired then (etcd issue 15247).
    ExpireInAnyTerm,
    /// A renewal is told to the client before it is known that this member
    /// still leads (etcd issue 20615).
    RenewUnconfirmed,
    /// Progress is told of what the store holds, not of what was sent (etcd
    /// issue 15220).
    ProgressAhead,
    /// One member skips one change of a permission.
    SkipPermission,
}

/// A runtime whose time driver is never turned: real time ends nothing.
fn idle_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
}

fn run_seed(seed: u64, fault: Option<Fault>, is_traced: bool) -> Outcome {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    run(seed, fault, is_traced)
}

#[test]
fn no_seed_violates_anything() {
    if let Some(seed) = setting("STELE_SIM_SEED") {
        let outcome = run_seed(seed, None, true);
        println!("{}", outcome.trace.join("\n"));
        println!("seed {seed}: {:?}", outcome.counts);
        assert_eq!(outcome.violation, None, "seed {seed}");
        return;
    }
    let began = Instant::now();
    let mut failed = Vec::new();
    let mut total = Counts::default();
    for seed in seeds() {
        let outcome = run_seed(seed, None, false);
        total.add(&outcome.counts);
        if let Some(violation) = outcome.violation {
            println!("seed {seed}: {violation}");
            failed.push(seed);
        }
    }
    if let Some(seed) = failed.first() {
        let outcome = run_seed(*seed, None, true);
        println!(
            "{}\nseed {seed}: {:?}",
            outcome.trace.join("\n"),
            outcome.violation
        );
    }
    println!("seeds {:?} in {:?}: {total:?}", seeds(), began.elapsed());
    assert!(
        failed.is_empty(),
        "violations in seeds {failed:?}; STELE_SIM_SEED=<seed> shows the steps"
    );
}

#[test]
fn a_seed_repeats_exactly() {
    // The last one did not while RocksDB flushed by itself.
    for seed in [0, 1, 2, 3, 10113] {
        let digest = run_seed(seed, None, false).digest;
        assert_eq!(run_seed(seed, None, false).digest, digest, "seed {seed}");
    }
}

/// So many runs that no change of what they do hides a fault: the rarest is found by
/// several of them.
const FAULTY_SEEDS: u64 = 1000;

/// Looks for the first run from a seed on that finds a planted fault by what it does to
/// clients or to other members. Which seed that is only saves time.
fn find(fault: Fault, expected: &str, first_seed: u64) {
    for seed in first_seed..first_seed + FAULTY_SEEDS {
        let outcome = run_seed(seed, Some(fault), false);
        if let Some(violation) = outcome.violation
            && violation.contains(expected)
        {
            println!("{fault:?} is found by seed {seed}: {violation}");
            return;
        }
    }
    panic!("{fault:?} is not found by {FAULTY_SEEDS} seeds from {first_seed} on");
}

#[test]
fn acknowledging_before_the_sync_is_found() {
    // Raft itself panics when a follower comes back without what it has said
    // it has; here clients lose something.
    find(Fault::AcknowledgeBeforeSync, "what clients were shown", 0);
}

#[test]
fn a_read_without_read_index_is_found() {
    find(Fault::ReadWithoutIndex, "had been shown", 0);
}

#[test]
fn a_read_by_the_clock_is_found() {
    find(Fault::LeaseReads, "had been shown", 150);
}

#[test]
fn a_deposed_leaders_revocation_is_found() {
    find(Fault::ExpireInAnyTerm, "lease", 0);
}

#[test]
fn an_unconfirmed_renewal_is_found() {
    find(Fault::RenewUnconfirmed, "lease", 260);
}

#[test]
fn a_skipped_permission_is_found() {
    find(Fault::SkipPermission, "auth as", 0);
}

#[test]
fn progress_ahead_of_events_is_found() {
    find(Fault::ProgressAhead, "told of progress", 0);
}
