//! Scenarios that list keys, both in a small data set with a long history and in a large data set.
//! Other scenarios that reuse these data sets are here too.

use super::{Step, Suite, Work, load, load_large, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::fairness::Neighbour;
use crate::workloads::lists::List;
use crate::workloads::points::Point;
use crate::workloads::restarts::Stop;

/// Lists a small data set while its history grows, then watches and compacts that history.
pub fn small(sizes: Sizes) -> Suite {
    let keys = short(sizes.small);
    let versions = sizes.versions;
    let history = short(sizes.history);
    let list = |name: String| scenario(name, Work::List(List::Page), 8);
    let mut steps = vec![
        load(format!("load-small-{keys}"), 1),
        list(format!("list-500-of-{keys}/8")).with_limit(),
        load(
            format!("load-small-{keys}-to-{versions}-versions"),
            versions - 1,
        ),
        list(format!("list-500-of-{keys}-with-{versions}-versions/8")),
    ];
    let catch_up = Work::CatchUp {
        events: sizes.history,
    };
    let put = Work::Point(Point::Put { value_bytes: 256 });
    let compaction = Work::Compaction {
        versions: sizes.history,
    };
    steps.extend([
        // The 4 clients of this scenario are the writers that run during the catch-up.
        scenario(format!("watch-catch-up-{history}/4"), catch_up, 4),
        scenario("put-256B-before-compaction/8".to_owned(), put, 8),
        scenario("put-256B-while-saving/8".to_owned(), Work::Saving, 8)
            .by_p99()
            .once(),
        scenario(
            format!("put-256B-while-compacting-{history}/8"),
            compaction,
            8,
        )
        .by_p99()
        .once(),
    ]);
    Suite {
        name: "small lists and history",
        members: 1,
        keys: sizes.small,
        steps,
    }
}

pub fn large(sizes: Sizes) -> Suite {
    let keys = short(sizes.large);
    let list = |name, list, clients| scenario(name, Work::List(list), clients);
    let beside = |name, neighbour| {
        scenario(name, Work::Beside(neighbour), 1)
            .with_limit()
            .by_p99()
    };
    let writers = Neighbour::Writes { writers: 1000 };
    let steps = vec![
        load_large(&keys),
        list(format!("list-500-of-{keys}/8"), List::Page, 8).with_limit(),
        list(format!("list-all-{keys}/1"), List::Whole, 1).with_limit(),
        list(format!("stream-all-{keys}/1"), List::Stream, 1).with_limit(),
        beside(format!("get-beside-lists-of-{keys}/1"), Neighbour::Lists),
        beside("get-beside-1000-writers/1".to_owned(), writers),
        list(format!("pages-pinned-of-{keys}/8"), List::PinnedPages, 8),
        restart_after_kill(&keys),
    ];
    Suite {
        name: "large lists",
        members: 1,
        keys: sizes.large,
        steps,
    }
}

/// Lists at an old revision, whose cost must not grow with the later history of another key.
pub fn old_pages(sizes: Sizes) -> Suite {
    let keys = short(sizes.points);
    let revisions = sizes.history;
    let name = format!("pages-of-{keys}-after-{}-revisions/1", short(revisions));
    Suite {
        name: "old revisions",
        members: 1,
        keys: sizes.points,
        steps: vec![
            load(format!("load-before-history-{keys}"), 1),
            scenario(name, Work::List(List::OldPages { revisions }), 1).once(),
        ],
    }
}

/// Measures a data set that does not fit in memory. No scenario lists all keys, because the client
/// would not have enough memory for the response.
pub fn scale(sizes: Sizes) -> Suite {
    let keys = short(sizes.large);
    let list = |name, list, clients| scenario(name, Work::List(list), clients);
    let point = |name: &str, point| scenario(name.to_owned(), Work::Point(point), 64);
    let get = Point::Get {
        is_serializable: false,
    };
    let steps = vec![
        load_large(&keys),
        point(&format!("get-of-{keys}/64"), get),
        point(
            &format!("put-256B-of-{keys}/64"),
            Point::Put { value_bytes: 256 },
        ),
        list(format!("list-500-of-{keys}/8"), List::Page, 8),
        list(format!("count-{keys}/1"), List::Count, 1),
        list(format!("prefix-size-of-{keys}/1"), List::PrefixSize, 1),
        scenario(
            format!("restart-clean-{keys}"),
            Work::Restart(Stop::Clean),
            1,
        ),
        restart_after_kill(&keys),
    ];
    Suite {
        name: "scale",
        members: 1,
        keys: sizes.large,
        steps,
    }
}

fn restart_after_kill(keys: &str) -> Step {
    let name = format!("restart-killed-{keys}");
    scenario(name, Work::Restart(Stop::Kill), 64)
}
