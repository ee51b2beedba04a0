//! Faults that pass: volumes that are mounted late, unwritable mount points, and I/O errors.
//!
//! Each [`case`] is [`fixed`] or drawn from a seed, and gets a [`scene`] of its own: one or three
//! members, with or without `auto`, `--stele-archive-restore` and `--wal-dir`. A [`round`] injects the
//! fault into the members' [`disks`], while a [`supervisor`] restarts failed processes and [`writers`]
//! put keys.
//!
//! | fault of the store, the log or both | made with |
//! |---|---|
//! | The volume comes 1 to 60 s late. Its mount point is writable, read-only or without write permission. | bind mounts |
//! | Reads or writes fail with EIO, EUCLEAN or EBADMSG, once or for up to 20 s, at a start or while running. | a preload library, which does not reach etcd |
//!
//! A case passes if:
//!
//! - Each victim has met the fault.
//! - All members vote and pass `/readyz` without a command, and again after a restart.
//! - Each has every acknowledged write, and its old store and log ([`originals`]), in place or set
//!   aside. Only a repair under the same id may trim the log, as a raft snapshot does.
//! - A single error, an unwritable mount point or a fault of under 10 s has caused no repair.
//! - With `auto`, a member that has rejoined below its mount points joins again after its own restart.
//! - No log advises `--force-new-cluster` or `snapshot restore`.
//!
//! There is one exception. If all members look empty, they cannot tell that from a first start, and
//! found an *interim cluster* on the mount points, as etcd does. They must keep serving it with its
//! writes, and report the volumes. The test then restarts all members, as an operator would, to get
//! the earlier writes back. **That gives up the interim writes**, which the table counts. All other
//! writes must return.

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
