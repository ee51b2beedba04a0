//! The list of all scenarios, with their data and their number of clients. A suite starts fresh
//! servers and runs its steps in order. Each scenario has several rounds, in which the targets (the
//! servers being compared) take turns.
//!
//! A scenario's name usually ends with a slash and the number of clients.
//! [`crate::target::connections`] decides how many connections those clients share.

mod basic;
mod cluster;
mod ranges;

use serde::Serialize;

use crate::measure::{Sample, Timing};
use crate::options::{Mode, Options};
use crate::sizes::Sizes;
use crate::target::{Kind, Target};
use crate::workloads::accounts;
use crate::workloads::catch_up;
use crate::workloads::compaction;
use crate::workloads::fairness::{self, Neighbour};
use crate::workloads::leases::{self, LeaseWork};
use crate::workloads::lists::{self, List};
use crate::workloads::points::{self, Point, VALUE_BYTES};
use crate::workloads::progress::{self, Askers};
use crate::workloads::rejoin;
use crate::workloads::restarts::{self, Stop};
use crate::workloads::saving;
use crate::workloads::watches::{self, Fan};

/// The steps that run on one set of servers with one data set.
pub struct Suite {
    pub name: &'static str,
    /// The number of members in each target's cluster.
    pub members: usize,
    pub keys: usize,
    pub steps: Vec<Step>,
}

pub enum Step {
    /// Puts every key and measures the puts. `times` is the number of passes over the keys.
    Load {
        name: String,
        times: usize,
        value_bytes: usize,
        headline: Headline,
    },
    Measure(Scenario),
}

/// A scenario's main result, which the table compares with an earlier build's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Headline {
    /// Operations per second. For a single operation, this is 1 divided by its duration.
    Rate,
    P99,
    Memory,
    /// There is no main result, because the step only prepares data for later steps.
    None,
}

pub struct Scenario {
    pub name: String,
    pub work: Work,
    pub clients: usize,
    /// Whether the scenario also runs against the limit server, which stores nothing.
    pub has_limit: bool,
    pub headline: Headline,
    /// The scenario runs for only one round, because it uses up its data or takes a long time.
    pub is_once: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Work {
    Point(Point),
    List(List),
    Watch(Fan),
    CatchUp {
        events: usize,
    },
    Saving,
    Compaction {
        versions: usize,
    },
    Lease(LeaseWork),
    Beside(Neighbour),
    BesideAskers(Point, Askers),
    /// Compares the same load with and without auth.
    Authorised(Point),
    BesideWrongLogins {
        logins: usize,
    },
    Restart(Stop),
    Rejoin,
}

/// The suites, in the order in which they run.
pub fn suites(options: &Options) -> Vec<Suite> {
    let sizes = Sizes::of(options.mode);
    if options.is_cluster {
        return vec![
            cluster::suite(sizes),
            cluster::saturation(),
            cluster::rejoin(sizes),
        ];
    }
    match options.mode {
        Mode::Full | Mode::Quick => vec![
            basic::points(sizes),
            basic::large_values(sizes),
            ranges::small(sizes),
            basic::watches(sizes),
            basic::leases(sizes),
            basic::accounts(sizes),
            ranges::large(sizes),
            ranges::old_pages(sizes),
        ],
        Mode::Scale => vec![ranges::scale(sizes)],
    }
}

fn load(name: String, times: usize) -> Step {
    Step::Load {
        name,
        times,
        value_bytes: VALUE_BYTES,
        headline: Headline::None,
    }
}

/// Loads a large data set and reports the memory that it needs.
fn load_large(keys: &str) -> Step {
    Step::Load {
        name: format!("load-{keys}"),
        times: 1,
        value_bytes: VALUE_BYTES,
        headline: Headline::Memory,
    }
}

fn scenario(name: String, work: Work, clients: usize) -> Step {
    Step::Measure(Scenario {
        name,
        work,
        clients,
        has_limit: false,
        headline: Headline::Rate,
        is_once: false,
    })
}

impl Step {
    fn with_limit(mut self) -> Step {
        if let Step::Measure(scenario) = &mut self {
            scenario.has_limit = true;
        }
        self
    }

    fn by_p99(mut self) -> Step {
        if let Step::Measure(scenario) = &mut self {
            scenario.headline = Headline::P99;
        }
        self
    }

    fn once(mut self) -> Step {
        if let Step::Measure(scenario) = &mut self {
            scenario.is_once = true;
        }
        self
    }

    pub fn name(&self) -> &str {
        match self {
            Step::Load { name, .. } => name,
            Step::Measure(scenario) => &scenario.name,
        }
    }
}

impl Scenario {
    pub fn runs_on(&self, kind: Kind) -> bool {
        match self.work {
            Work::List(List::PrefixSize) => kind == Kind::Stele,
            _ => kind.stores() || self.has_limit,
        }
    }

    /// Runs one round of the scenario against one target.
    pub async fn run(&self, target: &mut Target, timing: Timing) -> Sample {
        let clients = self.clients;
        match self.work {
            Work::Point(point) => points::run(target, point, clients, timing).await,
            Work::List(list) => lists::run(target, list, clients, timing).await,
            Work::Watch(fan) => watches::run(target, fan, clients, timing).await,
            Work::CatchUp { events } => catch_up::run(target, events, clients).await,
            Work::Saving => saving::run(target, clients, timing).await,
            Work::Compaction { versions } => {
                compaction::run(target, versions, clients, timing).await
            }
            Work::Lease(work) => leases::run(target, work, clients, timing).await,
            Work::Beside(neighbour) => fairness::run(target, neighbour, clients, timing).await,
            Work::BesideAskers(point, askers) => {
                progress::run(target, point, askers, clients, timing).await
            }
            Work::Authorised(point) => accounts::run(target, point, clients, timing).await,
            Work::BesideWrongLogins { logins } => {
                accounts::beside_wrong_logins(target, logins, timing).await
            }
            Work::Restart(stop) => restarts::run(target, stop, clients).await,
            Work::Rejoin => rejoin::run(target).await,
        }
    }
}
