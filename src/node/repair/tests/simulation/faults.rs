//! Searches ordinary runs for each planted fault, and prints how many seeds that takes.

use super::first_seed;
use super::run::run;
use super::world::Fault;
use crate::node::repair::planted::PlantedFault;

/// Over twenty times the seeds that the rarest fault needs on average.
const MAX_SEEDS: u64 = 20_000;

#[test]
fn an_alarm_that_the_log_keeps_up_is_found() {
    find(Fault::NoTrimWhenFull, "the alarm stays");
}

#[test]
fn a_refusal_in_a_rolling_restart_is_found() {
    find(Fault::FullWhenShort, "2 of 2 running voters");
}

#[test]
fn a_member_that_cannot_catch_up_and_reports_room_is_found() {
    let fault = Fault::InServer(PlantedFault::StrandedHasRoom);
    find(fault, "there is no alarm");
}

/// Looks for a seed that fails with the planted fault, and passes without it.
fn find(fault: Fault, expected: &str) {
    let first = first_seed();
    for seed in first..first + MAX_SEEDS {
        if let Some(violation) = run(seed, Some(fault)).violation
            && violation.contains(expected)
            && run(seed, None).violation.is_none()
        {
            let count = seed - first + 1;
            println!("{fault:?} is found after {count} seeds, by {seed}: {violation}");
            return;
        }
    }
    panic!("{fault:?} is not found by {MAX_SEEDS} seeds from {first} on");
}
