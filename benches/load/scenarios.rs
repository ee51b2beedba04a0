//! The list of all scenarios, with their data and their number of clients. A suite starts fresh
//! servers and runs its steps in order. Each scenario has several rounds, in which the targets (the
//! servers being compared) take turns.
//!
//! A scenario's name usually ends with a slash and the number of clients.
//! [`crate::target::connections`] decides how many connections those clients share.

mod cluster;
mod costs;
mod ranges;

use serde::Serialize;

use crate::accounts;
use crate::catch_up;
use crate::compaction;
use crate::crowd;
use crate::deletion::{self, By, Deletion};
use crate::elections;
use crate::fairness::{self, Neighbour};
use crate::floods::{self, Flood};
use crate::history::{self, Scan};
use crate::keys::short;
use crate::large_calls::{self, LargeCall};
use crate::leases::{self, LeaseWork};
use crate::lists::{self, List};
use crate::measure::{Sample, Timing};
use crate::options::{Mode, Options};
use crate::points::{self, Point, VALUE_BYTES};
use crate::rejoin;
use crate::restarts::{self, Stop};
use crate::saving;
use crate::sizes::Sizes;
use crate::target::{Kind, Target};
use crate::watches::{self, Fan};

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

/// A scenario's main result, which the chart shows.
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
    Deletion(Deletion),
    Lease(LeaseWork),
    FirstVersion {
        versions: usize,
    },
    Scan(Scan),
    Beside(Neighbour),
    BesideLargeCalls(LargeCall),
    BesideFlood(Flood),
    BesideCrowd {
        listing: usize,
    },
    /// Compares the same load with and without auth.
    Authorised(Point),
    BesideWrongLogins {
        logins: usize,
    },
    Restart(Stop),
    /// Measures gets right after a start, when the caches are empty.
    Cold,
    FollowerCatchUp,
    Rejoin,
    Election {
        kills: usize,
    },
}

pub fn suites(options: &Options) -> Vec<Suite> {
    let sizes = Sizes::of(options.mode);
    if options.is_cluster {
        return vec![cluster::suite(sizes), cluster::rejoin(sizes)];
    }
    if options.is_overload {
        return vec![ranges::overload(sizes)];
    }
    match options.mode {
        Mode::Full | Mode::Quick => vec![
            points(sizes),
            large_values(sizes),
            ranges::small(sizes),
            watches(sizes),
            leases(sizes),
            accounts(sizes),
            ranges::large(sizes),
            costs::large_calls(sizes),
            costs::floods(sizes),
            costs::old_revisions(sizes),
            costs::scans(sizes.large),
            costs::scans(2 * sizes.large),
        ],
        Mode::Scale => vec![ranges::scale(sizes)],
    }
}

fn points(sizes: Sizes) -> Suite {
    let get = |is_serializable| Point::Get { is_serializable };
    let put = |value_bytes| Point::Put { value_bytes };
    let point = |name: &str, point, clients| {
        scenario(format!("{name}/{clients}"), Work::Point(point), clients).with_limit()
    };
    Suite {
        name: "single keys",
        members: 1,
        keys: sizes.points,
        steps: vec![
            load(format!("load-single-{}", short(sizes.points)), 1),
            point("get", get(false), 1),
            point("get", get(false), 64),
            point("get", get(false), 1000),
            point("get-serializable", get(true), 64),
            point("put-256B", put(256), 1),
            point("put-256B", put(256), 64),
            point("put-256B", put(256), 1000),
            point("txn", Point::Txn, 64),
            point("get-then-txn", Point::Update, 64),
            point("mix-80-20", Point::Mix, 64),
            point("put-4KB", put(4096), 1),
            point("put-4KB", put(4096), 64),
            point("put-4KB", put(4096), 1000),
            // The puts above reach more keys on a faster server. Put every key, so that all servers
            // list the same data below.
            Step::Load {
                name: format!("load-{}-of-4KB", short(sizes.points)),
                times: 1,
                value_bytes: 4096,
                headline: Headline::None,
            },
            scenario("list-500-of-4KB/8".to_owned(), Work::List(List::Page), 8),
            scenario("list-all-of-4KB/1".to_owned(), Work::List(List::Whole), 1),
            point("get-4KB", get(false), 64),
            scenario(
                "put-beside-4-lists-of-4KB/1".to_owned(),
                Work::BesideCrowd { listing: 4 },
                1,
            )
            .by_p99(),
        ],
    }
}

/// Scenarios with large values. Their cost depends on how often each byte is written and copied.
fn large_values(sizes: Sizes) -> Suite {
    let put = |name: &str, value_bytes, clients| {
        let put = Work::Point(Point::Put { value_bytes });
        scenario(format!("{name}/{clients}"), put, clients)
    };
    let mut steps = vec![
        load(format!("load-{}", short(sizes.large_values)), 1),
        put("put-16KB", 16 << 10, 64),
        put("put-100KB", 100 << 10, 64),
        put("put-1MB", 1 << 20, 8),
    ];
    steps.extend(deletions("", sizes));
    Suite {
        name: "large values and deletions",
        members: 1,
        keys: sizes.large_values,
        steps,
    }
}

fn deletions(prefix: &str, sizes: Sizes) -> Vec<Step> {
    let deletion = |name: &str, keys, value_bytes, by| {
        let deletion = Deletion {
            keys,
            value_bytes,
            by,
        };
        let name = format!("{prefix}{}", name.replace('#', &short(keys)));
        scenario(name, Work::Deletion(deletion), 1).once()
    };
    let (many, most) = (sizes.deleted, 10 * sizes.deleted);
    vec![
        deletion("delete-#-of-100B", many, 100, By::Prefix),
        deletion("delete-#-of-2KB", many, 2 << 10, By::Prefix),
        deletion(
            "delete-#-of-2KB-with-prev-kv",
            many,
            2 << 10,
            By::PrefixWithPrevious,
        ),
        deletion("delete-#-of-100B", most, 100, By::Prefix),
        deletion("revoke-lease-of-#", many, 100, By::Lease),
    ]
}

fn watches(sizes: Sizes) -> Suite {
    // In watch scenarios, the client count is the number of writers.
    let watch = |name: String, fan| scenario(name, Work::Watch(fan), 16).with_limit();
    let mut steps = Vec::new();
    for &watchers in sizes.watchers {
        steps.push(watch(
            format!("watch-fan-out-{}", short(watchers)),
            Fan::OnePrefix { watchers },
        ));
    }
    steps.push(watch(
        format!("watch-each-of-{}", short(sizes.watched_keys)),
        Fan::EachKey,
    ));
    Suite {
        name: "watches",
        members: 1,
        keys: sizes.watched_keys,
        steps,
    }
}

fn leases(sizes: Sizes) -> Suite {
    let lease = |name: String, work| scenario(name, Work::Lease(work), 64);
    let keep_alive = LeaseWork::KeepAlive {
        leases: sizes.leases,
    };
    let expiry = LeaseWork::Expiry {
        leases: sizes.expiring,
    };
    Suite {
        name: "leases",
        members: 1,
        keys: sizes.expiring,
        steps: vec![
            lease(
                format!("lease-keep-alive-of-{}/64", short(sizes.leases)),
                keep_alive,
            )
            .with_limit(),
            lease("lease-grant/64".to_owned(), LeaseWork::Grant).with_limit(),
            lease(format!("lease-expiry-{}", short(sizes.expiring)), expiry).once(),
        ],
    }
}

fn accounts(sizes: Sizes) -> Suite {
    let point = |name: &str, point| {
        let work = Work::Authorised(point);
        scenario(format!("{name}-with-auth/64"), work, 64)
    };
    let get = Point::Get {
        is_serializable: false,
    };
    let logins = Work::BesideWrongLogins { logins: 64 };
    Suite {
        name: "users and roles",
        members: 1,
        keys: sizes.watched_keys,
        steps: vec![
            load(format!("load-with-auth-{}", short(sizes.watched_keys)), 1),
            point("get", get),
            point("put-256B", Point::Put { value_bytes: 256 }),
            scenario("put-beside-64-wrong-logins/1".to_owned(), logins, 1).by_p99(),
        ],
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
            Work::Deletion(deletion) => deletion::run(target, deletion).await,
            Work::Lease(work) => leases::run(target, work, clients, timing).await,
            Work::FirstVersion { versions } => history::get_first_version(target, versions).await,
            Work::Scan(scan) => history::scan_after_compaction(target, scan).await,
            Work::BesideLargeCalls(call) => large_calls::run(target, call).await,
            Work::BesideFlood(flood) => floods::run(target, flood, timing).await,
            Work::Beside(neighbour) => fairness::run(target, neighbour, clients, timing).await,
            Work::BesideCrowd { listing } => crowd::run(target, listing, timing).await,
            Work::Authorised(point) => accounts::run(target, point, clients, timing).await,
            Work::BesideWrongLogins { logins } => {
                accounts::beside_wrong_logins(target, logins, timing).await
            }
            Work::Restart(stop) => restarts::run(target, stop, clients).await,
            Work::Cold => restarts::cold(target, clients, timing).await,
            Work::FollowerCatchUp => restarts::catch_up(target, clients).await,
            Work::Rejoin => rejoin::run(target).await,
            Work::Election { kills } => elections::run(target, kills).await,
        }
    }
}
