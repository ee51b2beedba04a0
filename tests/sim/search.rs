//! Measures the power of random runs: how many seeds they need to find each planted fault.
//!
//! The runs are those of `no_seed_violates_anything`, apart from the fault. Any violation counts.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use super::{Fault, cores, first_seed, run_seed};

/// Over ten times the seeds that the rarest fault needs on average.
const MAX_SEEDS: u64 = 3000;

#[test]
#[ignore = "slow; `make sim-faults` runs it"]
fn ordinary_runs_find_each_planted_fault() {
    let first = first_seed();
    let mut missed = Vec::new();
    for fault in Fault::ALL {
        match search(fault, first) {
            Some((seed, violation)) => {
                let count = seed - first + 1;
                println!("{fault:?} is found after {count} seeds, by {seed}: {violation:.120}");
            }
            None => missed.push(fault),
        }
    }
    assert!(
        missed.is_empty(),
        "{MAX_SEEDS} seeds from {first} on do not find {missed:?}"
    );
}

/// Returns the lowest seed that has a violation, and that violation.
fn search(fault: Fault, first: u64) -> Option<(u64, String)> {
    let next = AtomicU64::new(first);
    let end = AtomicU64::new(first + MAX_SEEDS);
    let try_seeds = || {
        loop {
            let seed = next.fetch_add(1, Relaxed);
            if seed >= end.load(Relaxed) {
                return None;
            }
            if let Some(violation) = run_seed(seed, Some(fault), false).violation {
                end.fetch_min(seed, Relaxed);
                return Some((seed, violation));
            }
        }
    };
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..cores()).map(|_| scope.spawn(try_seeds)));
        let found = threads
            .into_iter()
            .filter_map(|thread| thread.join().unwrap());
        found.min()
    })
}
