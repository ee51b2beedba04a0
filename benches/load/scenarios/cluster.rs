//! Cluster scenarios: elections, and the same workloads as for a single server. The clients are
//! spread over the members. Both etcd and stele use their default timeouts and sync their logs.

use super::basic::deletions;
use super::{Suite, Work, load, load_large, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::points::Point;

pub fn suite(sizes: Sizes) -> Suite {
    let get = |is_serializable| Point::Get { is_serializable };
    let put = Point::Put { value_bytes: 256 };
    let point = |name: &str, point, clients| {
        scenario(
            format!("cluster-{name}/{clients}"),
            Work::Point(point),
            clients,
        )
    };
    let mut steps = vec![
        load(format!("cluster-load-{}", short(sizes.points)), 1),
        point("get", get(false), 1),
        point("get", get(false), 64),
        point("get", get(false), 1000),
        point("get-serializable", get(true), 64),
        point("get-serializable", get(true), 1000),
        point("put-256B", put, 1),
        point("put-256B", put, 64),
        point("put-256B", put, 1000),
        point("mix-80-20", Point::Mix, 64),
        scenario(
            "cluster-follower-catches-up".to_owned(),
            Work::FollowerCatchUp,
            64,
        ),
    ];
    steps.extend(deletions("cluster-", sizes));
    let kills = sizes.kills;
    let name = format!("cluster-leader-killed-{kills}-times");
    steps.push(scenario(name, Work::Election { kills }, 1).once());
    Suite {
        name: "clusters of three",
        members: 3,
        keys: sizes.points,
        steps,
    }
}

/// Uses a data set that is large enough for a snapshot transfer to take measurable time.
pub fn rejoin(sizes: Sizes) -> Suite {
    let keys = short(sizes.large);
    Suite {
        name: "a member that begins anew",
        members: 3,
        keys: sizes.large,
        steps: vec![
            load_large(&format!("cluster-{keys}")),
            scenario(format!("rejoin-with-{keys}"), Work::Rejoin, 1),
        ],
    }
}
