//! Cluster scenarios: gets, puts, and a member that joins with an empty disk. The clients are
//! spread over the members. Both etcd and stele use their default timeouts and sync their logs.

use super::{Headline, Step, Suite, Work, load, load_large, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::points::Point;
use crate::workloads::progress::Askers;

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

/// Kubernetes' update at the highest rate, also beside streams that ask for progress.
pub fn saturation() -> Suite {
    const CLIENTS: usize = 384;
    const VALUE_BYTES: usize = 1024;
    let txn = Point::Txn {
        value_bytes: VALUE_BYTES,
    };
    let beside = |name: &str, streams, watchers_per_stream| {
        let askers = Askers {
            streams,
            watchers_per_stream,
        };
        let name = format!("saturation-beside-{name}/{CLIENTS}");
        scenario(name, Work::BesideAskers(txn, askers), CLIENTS)
    };
    let steps = vec![
        Step::Load {
            name: "cluster-load-30k-1KB".to_owned(),
            times: 1,
            value_bytes: VALUE_BYTES,
            headline: Headline::None,
        },
        scenario(
            format!("saturation-txn-1KB/{CLIENTS}"),
            Work::Point(txn),
            CLIENTS,
        ),
        beside("200-streams", 200, 1),
        beside("10k-watchers", 1, 10_000),
    ];
    Suite {
        name: "clusters of three at saturation",
        members: 3,
        keys: 30_000,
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
