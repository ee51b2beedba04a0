//! Cluster scenarios: gets, puts, and a member that joins with an empty disk. The clients are
//! spread over the members. Both etcd and stele use their default timeouts and sync their logs.

use super::{Suite, Work, load, load_large, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::points::Point;

pub fn suite(sizes: Sizes) -> Suite {
    let get = Point::Get {
        is_serializable: false,
    };
    let put = Point::Put { value_bytes: 256 };
    let point = |name: &str, point, clients| {
        scenario(
            format!("cluster-{name}/{clients}"),
            Work::Point(point),
            clients,
        )
    };
    let steps = vec![
        load(format!("cluster-load-{}", short(sizes.points)), 1),
        point("get", get, 1),
        point("get", get, 64),
        point("get", get, 1000),
        point("put-256B", put, 1),
        point("put-256B", put, 64),
        point("put-256B", put, 1000),
    ];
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
