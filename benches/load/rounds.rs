//! Runs a suite: starts fresh servers, loads their data, and runs each scenario for several rounds.
//! The servers (*targets*) take turns in each round, so a slowdown of the machine affects them all.
//! Only one server is under load at a time, and it finishes its background work before the next
//! server's turn.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::leader;
use crate::load;
use crate::measure::{Sample, Timing};
use crate::options::{Kind, Options};
use crate::scenarios::{Scenario, Suite};
use crate::target::Target;

/// Long enough for connections, caches and the allocator to settle.
const WARM_UP: Duration = Duration::from_millis(500);

/// The results of one scenario.
pub struct Row {
    pub scenario: String,
    pub medians: BTreeMap<Kind, Sample>,
}

pub async fn run(suite: &Suite, options: &Options) -> Vec<Row> {
    let mut targets = Vec::new();
    for &kind in &options.targets {
        let target = Target::start(kind, &suite.setup, options).await;
        leader::lead_with_first(&target).await;
        load::put_all(&target).await;
        target.settle().await;
        target.wait_until_idle().await;
        targets.push(target);
    }

    let mut rows = Vec::new();
    for scenario in &suite.scenarios {
        rows.push(measure(scenario, &targets, options).await);
    }
    rows
}

async fn measure(scenario: &Scenario, targets: &[Target], options: &Options) -> Row {
    let timing = Timing {
        warm_up: WARM_UP,
        measured: options.measured,
    };
    let mut samples: BTreeMap<Kind, Vec<Sample>> = BTreeMap::new();
    let mut order: Vec<&Target> = targets.iter().collect();
    for _ in 0..options.rounds {
        for target in &order {
            let sample = scenario.run(target, timing).await;
            let rate = sample.operations_per_s;
            eprintln!("{}, {}: {rate:.0}/s", scenario.name, target.kind.name());
            samples.entry(target.kind).or_default().push(sample);
            target.wait_until_idle().await;
        }
        // No target always runs first.
        order.reverse();
    }

    let medians = samples.iter().map(|(kind, rounds)| (*kind, median(rounds)));
    Row {
        scenario: scenario.name.clone(),
        medians: medians.collect(),
    }
}

/// The round with the median rate. Its CPU time is replaced by the average of all rounds, because
/// RocksDB compacts in some rounds and not in others.
fn median(rounds: &[Sample]) -> Sample {
    let mut sorted: Vec<&Sample> = rounds.iter().collect();
    sorted.sort_by(|a, b| a.operations_per_s.total_cmp(&b.operations_per_s));
    let operations: u64 = rounds.iter().map(|round| round.operations).sum();
    let mut median = sorted[sorted.len() / 2].clone();
    median.cpu_us_per_operation = 0.0;
    for round in rounds {
        let share = round.operations as f64 / operations as f64;
        median.cpu_us_per_operation += share * round.cpu_us_per_operation;
    }
    median
}
