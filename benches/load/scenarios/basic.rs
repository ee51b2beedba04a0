//! Scenarios for single keys, large values, watches, leases and users.

use super::{Headline, Step, Suite, Work, load, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::leases::LeaseWork;
use crate::workloads::lists::List;
use crate::workloads::points::Point;
use crate::workloads::watches::Fan;

pub fn points(sizes: Sizes) -> Suite {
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
            point("txn", Point::Txn { value_bytes: 256 }, 64),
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
            point("get-4KB", get(false), 64),
        ],
    }
}

/// Scenarios with large values. Their cost depends on how often each byte is written and copied.
pub fn large_values(sizes: Sizes) -> Suite {
    let put = |name: &str, value_bytes, clients| {
        let put = Work::Point(Point::Put { value_bytes });
        scenario(format!("{name}/{clients}"), put, clients)
    };
    let steps = vec![
        load(format!("load-{}", short(sizes.large_values)), 1),
        put("put-16KB", 16 << 10, 64),
        put("put-100KB", 100 << 10, 64),
        put("put-1MB", 1 << 20, 8),
    ];
    Suite {
        name: "large values",
        members: 1,
        keys: sizes.large_values,
        steps,
    }
}

pub fn watches(sizes: Sizes) -> Suite {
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

pub fn leases(sizes: Sizes) -> Suite {
    let lease = |name: String, work| scenario(name, Work::Lease(work), 64);
    let keep_alive = LeaseWork::KeepAlive {
        leases: sizes.leases,
    };
    Suite {
        name: "leases",
        members: 1,
        keys: sizes.small,
        steps: vec![
            lease(
                format!("lease-keep-alive-of-{}/64", short(sizes.leases)),
                keep_alive,
            )
            .with_limit(),
            lease("lease-grant/64".to_owned(), LeaseWork::Grant).with_limit(),
        ],
    }
}

pub fn accounts(sizes: Sizes) -> Suite {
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
