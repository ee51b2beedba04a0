//! The list of all scenarios, with their data and their number of clients.
//!
//! A scenario's name ends with a slash and the number of clients.
//! [`crate::target::connections`] decides how many connections those clients share.

use crate::measure::{Sample, Timing};
use crate::options::Options;
use crate::points::{self, Point};
use crate::progress::{self, Askers};
use crate::target::{Setup, Target};

/// The scenarios that run on one set of servers with one data set.
pub struct Suite {
    pub setup: Setup,
    pub scenarios: Vec<Scenario>,
}

pub struct Scenario {
    pub name: String,
    point: Point,
    clients: usize,
    askers: Option<Askers>,
}

impl Scenario {
    /// Runs one round against one target.
    pub async fn run(&self, target: &Target, timing: Timing) -> Sample {
        match self.askers {
            Some(askers) => progress::run(target, self.point, askers, self.clients, timing).await,
            None => points::run(target, self.point, self.clients, timing).await,
        }
    }
}

/// The suites with the selected scenarios, in the order in which they run.
pub fn suites(options: &Options) -> Vec<Suite> {
    let keys = if options.is_quick { 10_000 } else { 100_000 };
    let mut suites = if options.is_cluster {
        vec![gets_and_puts("cluster-", 3, keys), saturation()]
    } else {
        vec![gets_and_puts("", 1, keys)]
    };
    for suite in &mut suites {
        let scenarios = &mut suite.scenarios;
        scenarios.retain(|scenario| options.selects(&scenario.name));
    }
    suites.retain(|suite| !suite.scenarios.is_empty());
    suites
}

fn gets_and_puts(prefix: &str, members: usize, keys: usize) -> Suite {
    let mut scenarios = Vec::new();
    for (name, point) in [("get", Point::Get), ("put-256B", Point::Put)] {
        for clients in [1, 64, 1000] {
            scenarios.push(Scenario {
                name: format!("{prefix}{name}/{clients}"),
                point,
                clients,
                askers: None,
            });
        }
    }
    Suite {
        setup: Setup {
            members,
            keys,
            value_bytes: 256,
        },
        scenarios,
    }
}

/// Kubernetes' update at the highest rate, also beside streams that ask for progress.
fn saturation() -> Suite {
    const CLIENTS: usize = 384;
    let many_streams = Askers {
        streams: 200,
        watchers_per_stream: 1,
    };
    let many_watchers = Askers {
        streams: 1,
        watchers_per_stream: 10_000,
    };
    let cases = [
        ("txn-1KB", None),
        ("beside-200-streams", Some(many_streams)),
        ("beside-10k-watchers", Some(many_watchers)),
    ];
    let scenarios = cases.map(|(name, askers)| Scenario {
        name: format!("saturation-{name}/{CLIENTS}"),
        point: Point::Txn,
        clients: CLIENTS,
        askers,
    });
    Suite {
        setup: Setup {
            members: 3,
            keys: 30_000,
            value_bytes: 1024,
        },
        scenarios: scenarios.into(),
    }
}
