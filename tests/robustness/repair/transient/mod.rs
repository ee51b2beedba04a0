//! Faults that pass: volumes that are mounted late, unwritable mount points, and I/O errors.
//!
//! Each [`case`] is [`fixed`] or drawn from a seed, and gets a [`scene`] of its own. A [`round`]
//! injects the fault into the members' [`disks`], while a [`supervisor`] restarts failed processes
//! and [`writers`] put keys. Afterwards the cluster must serve without a command, and have every
//! acknowledged write and its [`originals`].
//!
//! There is one exception. If all members look empty, they cannot tell that from a first start, and
//! found an *interim cluster* on the mount points, as etcd does. They keep serving it until the test
//! restarts them all, as an operator would. That gives up the interim writes, which the table counts.
//! All other writes must return.

mod case;
mod disks;
mod fixed;
mod io_errors;
mod mount;
mod originals;
mod round;
mod scene;
mod supervisor;
mod writers;

use self::case::{Case, Fault};
use self::round::Outcome;
use crate::columns::align;
use crate::stage::measure_all;
use crate::support::process::Program;
use crate::support::settings::{is_set, seed, seed_or, setting};

const CASES: &str = "STELE_REPAIR_CASES";

#[test]
#[ignore = "slow, and needs a mount namespace; `make repair` runs it"]
fn a_fault_that_passes_does_no_harm() {
    let program = Program::subject("STELE_REPAIR_SUBJECT");
    let mut names = chosen_names();
    if program == Program::Etcd {
        names.retain(|name| can_run_on_etcd(name));
    }
    assert!(!names.is_empty(), "there is no case to run");

    let at_once = setting("STELE_REPAIR_CLUSTERS", 8);
    let outcomes = measure_all(&names, at_once, async |name| {
        let case = find(name);
        println!("case {name}: {case}");
        round::play(name, case.for_program(program), program).await
    });

    let mut lines = vec![format!("case|fault|{}", Outcome::HEADINGS)];
    let mut failed = Vec::new();
    for (name, outcome) in names.iter().zip(outcomes) {
        let case = find(name).for_program(program);
        match outcome {
            Some(outcome) => lines.push(format!("{name}|{case}|{outcome}")),
            None => {
                lines.push(format!("{name}|{case}|FAILED"));
                failed.push(name.as_str());
            }
        }
    }
    println!("\n{}", align(&lines));
    assert!(failed.is_empty(), "{CASES}={}", failed.join(","));
}

/// The name of a drawn case is its seed.
fn chosen_names() -> Vec<String> {
    const SEED: &str = "STELE_REPAIR_SEED";
    let mut fixed = fixed::SHORT.to_vec();
    let seeds = if is_set("STELE_REPAIR_SHORT") {
        (seed_or(SEED, 1)..).take(setting("STELE_REPAIR_FAULTS", 3))
    } else {
        fixed.extend(fixed::LONG);
        (seed(SEED)..).take(setting("STELE_REPAIR_FAULTS", 60))
    };
    let mut names = Vec::from_iter(fixed.iter().map(|(name, _)| name.to_string()));
    names.extend(seeds.map(|seed| seed.to_string()));
    let chosen = setting(CASES, names.join(","));
    chosen.split(',').map(str::to_owned).collect()
}

fn find(name: &str) -> Case {
    if let Ok(seed) = name.parse() {
        return Case::draw(seed);
    }
    let mut cases = fixed::SHORT.iter().chain(fixed::LONG);
    match cases.find(|(known, _)| *known == name) {
        Some((_, case)) => *case,
        None => panic!("{CASES} has {name:?}, which is neither a seed nor a fixed case"),
    }
}

fn can_run_on_etcd(name: &str) -> bool {
    let is_late_volume = matches!(find(name).fault, Fault::LateVolume(_));
    if !is_late_volume {
        println!("NOT RUN on etcd, whose system calls bypass the preload library: case {name}");
    }
    is_late_volume
}
