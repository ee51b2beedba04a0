//! Simulates three members with `auto`, whose disks fill, fail, come late and recover.
//!
//! A seed determines a run. The server's own state machines make the decisions, and `start`, `space`
//! and `repair` mirror the loops around them: change those together. `disk`, `raft` and `inquiry`
//! model files, consensus and replies. `troubles` causes faults, and `oracle` has the checks.
//! After the faults, an operator restarts the members that run below late volumes, as the manual says.
//!
//! The checks are that no member gives up an acknowledged write, that NOSPACE follows the majority's room
//! within 8 s, that a transient error starts no repair, and that every alarm and mark ends unless the
//! manual leaves the case to a person. Three planted `faults` test these checks, one of them in the
//! server's own rules (`src/node/repair/planted.rs`). CI therefore leaves most slow cases of these rules
//! to `make space` and `make repair`.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_SIM_SEEDS | the number of runs | 2000 |
//! | STELE_SIM_FIRST_SEED, or else STELE_SEED | the first run's seed | 0 |
//! | STELE_SIM_SEED | run only this seed, and print its steps | |
//!
//! Partitions, quotas, leases, `--wal-dir`, the archive and the limit on repairs are not simulated.

mod disk;
mod faults;
mod inquiry;
mod journal;
mod oracle;
mod raft;
mod repair;
mod run;
mod space;
mod start;
mod troubles;
mod world;

use std::collections::BTreeMap;

use crate::test_settings::{seed_or, setting, share_of};
use journal::Event;
use run::run;

/// Enough to reach each event several times.
const DEFAULT_SEEDS: u32 = 2000;

fn first_seed() -> u64 {
    seed_or("STELE_SIM_FIRST_SEED", 0)
}

#[test]
fn no_seed_violates_anything() {
    if std::env::var_os("STELE_SIM_SEED").is_some() {
        let journal = run(setting("STELE_SIM_SEED", 0), None);
        println!("{journal}");
        assert_eq!(journal.violation, None);
        return;
    }

    let first = first_seed();
    let count = u64::from(setting("STELE_SIM_SEEDS", share_of(DEFAULT_SEEDS)));
    let mut failed = Vec::new();
    let mut totals = BTreeMap::<Event, u64>::new();
    for seed in first..first + count {
        let journal = run(seed, None);
        for step in &journal.steps {
            *totals.entry(step.event).or_default() += 1;
        }
        if let Some(violation) = journal.violation {
            println!("seed {seed}: {violation}");
            failed.push(seed);
        }
    }
    println!("{count} seeds from {first} on: {totals:?}");
    assert!(
        failed.is_empty(),
        "violations in seeds {failed:?}; STELE_SIM_SEED=<seed> shows the steps"
    );

    if count >= DEFAULT_SEEDS.into() {
        assert_eq!(totals.len(), Event::KINDS, "a kind of event never occurs");
        assert!(
            totals[&Event::NeedsPerson] < count / 5,
            "too few runs recover"
        );
    }
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 0..10 {
        assert_eq!(run(seed, None).steps, run(seed, None).steps, "seed {seed}");
    }
}
