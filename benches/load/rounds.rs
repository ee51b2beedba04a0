//! Runs a suite: starts fresh servers, loads their data, and runs each scenario for several rounds.
//! The servers (*targets*) take turns in each round, so a slowdown of the machine affects them all.
//! Only one server is under load at a time, and it finishes its background work before the next
//! server's turn.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::apart;
use crate::keys::{KeySpace, PREFIX};
use crate::leader;
use crate::load;
use crate::measure::{Sample, Timing};
use crate::options::Options;
use crate::scenarios::{Headline, Scenario, Step, Suite};
use crate::target::{Kind, Target};
use crate::tls::TlsPort;
use crate::workloads::points::VALUE_BYTES;

/// Long enough for connections, caches and the allocator to settle.
const WARM_UP: Duration = Duration::from_millis(500);

/// The results of one scenario.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub scenario: String,
    pub headline: Headline,
    pub clients: usize,
    pub measured: Vec<Measured>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Measured {
    pub target: Kind,
    /// The round with the median rate. Its CPU time is replaced by the average of all rounds,
    /// because RocksDB compacts in some rounds and not in others.
    pub median: Sample,
    pub rounds: Vec<Sample>,
}

impl Row {
    pub fn of(&self, kind: Kind) -> Option<&Sample> {
        let measured = self.measured.iter().find(|one| one.target == kind)?;
        Some(&measured.median)
    }
}

/// Runs the selected scenarios of a suite.
pub async fn run(mut suite: Suite, options: &Options) -> Vec<Row> {
    suite.keep_selected(options);
    if suite.steps.is_empty() {
        return Vec::new();
    }
    eprintln!("{}:", suite.name);
    let mut targets = start(&suite, options).await;
    let mut rows = Vec::new();
    for step in &suite.steps {
        match step {
            Step::Load {
                name,
                times,
                value_bytes,
                headline,
            } => {
                for target in &mut targets {
                    target.value_bytes = *value_bytes;
                }
                rows.push(load_all(name, *times, *headline, &mut targets).await);
            }
            Step::Measure(scenario) => rows.push(measure(scenario, &mut targets, options).await),
        }
    }
    rows.retain(|row| options.selects(&row.scenario));
    rows
}

impl Suite {
    /// Drops the unselected scenarios, and the loading steps that no selected scenario needs.
    fn keep_selected(&mut self, options: &Options) {
        self.steps.retain(|step| match step {
            Step::Load { .. } => true,
            Step::Measure(_) => options.selects(step.name()),
        });
        while let Some(Step::Load { name, .. }) = self.steps.last() {
            if options.selects(name) {
                break;
            }
            self.steps.pop();
        }
    }

    fn has_limit(&self) -> bool {
        self.steps.iter().any(|step| match step {
            Step::Load { .. } => false,
            Step::Measure(scenario) => scenario.has_limit,
        })
    }
}

async fn start(suite: &Suite, options: &Options) -> Vec<Target> {
    let space = KeySpace::new(PREFIX, suite.keys);
    let mut targets = Vec::new();
    for &kind in &options.targets {
        if kind.stores() || suite.has_limit() {
            let space = space.clone();
            let processors = options.is_apart.then(apart::for_servers);
            let data = &options.data;
            let target = Target::start(kind, suite.members, data, space, VALUE_BYTES, processors);
            let mut target = target.await;
            if suite.members > 1 {
                leader::lead_with_first(&target).await;
            }
            target.is_tonic_only = options.is_tonic_only;
            if options.is_tls && kind.stores() {
                target.tls = Some(TlsPort::add_to(&mut target.server).await);
            }
            targets.push(target);
        }
    }
    targets
}

async fn load_all(name: &str, times: usize, headline: Headline, targets: &mut [Target]) -> Row {
    let mut measured = Vec::new();
    for target in targets.iter_mut().filter(|target| target.kind.stores()) {
        let sample = load::put_all(target, times).await;
        target.settle().await;
        measured.push(Measured {
            target: target.kind,
            median: sample.clone(),
            rounds: vec![sample],
        });
        target.wait_until_idle().await;
    }
    let row = Row {
        scenario: name.to_owned(),
        headline,
        clients: load::IN_FLIGHT,
        measured,
    };
    eprintln!("  {}", row.line());
    row
}

async fn measure(scenario: &Scenario, targets: &mut [Target], options: &Options) -> Row {
    let timing = Timing {
        warm_up: WARM_UP,
        measured: options.measured,
    };
    let began = Instant::now();
    let mut trial = Trial {
        scenario,
        targets,
        measured: Vec::new(),
    };
    let rounds = if scenario.is_once { 1 } else { options.rounds };
    for round in 0..rounds {
        trial.run_round(round, timing).await;
    }
    let row = trial.into_row();
    eprintln!("  {} ({:.0} s)", row.line(), began.elapsed().as_secs_f64());
    row
}

/// A scenario with its servers, and the rounds that have run so far.
struct Trial<'a> {
    scenario: &'a Scenario,
    targets: &'a mut [Target],
    measured: Vec<Measured>,
}

impl Trial<'_> {
    async fn run_round(&mut self, round: usize, timing: Timing) {
        let mut order: Vec<&mut Target> = self.targets.iter_mut().collect();
        // Alternate the order, so that no target always runs first.
        if round % 2 == 1 {
            order.reverse();
        }
        for target in order {
            if !self.scenario.runs_on(target.kind) {
                continue;
            }
            let sample = self.scenario.run(target, timing).await;
            target.wait_until_idle().await;
            let mut measured = self.measured.iter_mut();
            match measured.find(|one| one.target == target.kind) {
                Some(one) => one.rounds.push(sample),
                None => self.measured.push(Measured {
                    target: target.kind,
                    median: Sample::default(),
                    rounds: vec![sample],
                }),
            }
        }
    }

    fn into_row(mut self) -> Row {
        for one in &mut self.measured {
            one.median = median(&one.rounds);
        }
        Row {
            scenario: self.scenario.name.clone(),
            headline: self.scenario.headline,
            clients: self.scenario.clients,
            measured: self.measured,
        }
    }
}

impl Row {
    /// The progress line that is printed during the run.
    fn line(&self) -> String {
        let mut line = self.scenario.clone();
        for one in &self.measured {
            let rate = one.median.operations_per_s;
            line.push_str(&format!(", {} {rate:.0}/s", one.target.name()));
        }
        line
    }
}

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
