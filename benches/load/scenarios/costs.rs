//! Scenarios at sizes that unit tests do not reach: long histories, scans of the whole store, and
//! large calls that compete with another client's puts.

use super::{Headline, Step, Suite, Work, load, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::floods::FLOODS;
use crate::workloads::history::Scan;
use crate::workloads::large_calls::{CALLERS, LargeCall};
use crate::workloads::lists::List;

fn put_beside(name: &str, call: LargeCall) -> Step {
    let name = format!("slowest-put-beside-{CALLERS}-{name}/1");
    scenario(name, Work::BesideLargeCalls(call), 1)
        .by(Headline::Slowest)
        .once()
}

pub fn large_calls(sizes: Sizes) -> Suite {
    Suite {
        name: "large calls",
        members: 1,
        keys: sizes.small,
        steps: vec![
            put_beside("gzip-lists", LargeCall::GzipList),
            put_beside("read-txns", LargeCall::ReadTxn),
            put_beside("json-bodies", LargeCall::JsonBody),
            put_beside("lease-keys", LargeCall::LeaseKeys),
        ],
    }
}

pub fn floods(sizes: Sizes) -> Suite {
    let mut steps = vec![load(format!("load-for-floods-{}", short(sizes.small)), 1)];
    steps.extend(FLOODS.map(|(name, flood)| {
        let name = format!("get-beside-flood-of-{name}/1");
        scenario(name, Work::BesideFlood(flood), 1).by_p99().once()
    }));
    Suite {
        name: "floods of frames",
        members: 1,
        keys: sizes.small,
        steps,
    }
}

pub fn old_revisions(sizes: Sizes) -> Suite {
    let versions = sizes.history;
    let (keys, many) = (short(sizes.points), short(versions));
    let pages = Work::List(List::OldPages {
        revisions: versions,
    });
    Suite {
        name: "old revisions",
        members: 1,
        keys: sizes.points,
        steps: vec![
            load(format!("load-before-history-{keys}"), 1),
            scenario(
                format!("get-first-of-{many}-versions/1"),
                Work::FirstVersion { versions },
                1,
            ),
            scenario(
                format!("pages-of-{keys}-after-{many}-revisions/1"),
                pages,
                1,
            )
            .once(),
            put_beside("old-revisions", LargeCall::OldRevision { versions }),
        ],
    }
}

/// Passes `items` through a queue, beside twice as many keys that never change.
pub fn queue(items: usize) -> Suite {
    let keys = 2 * items;
    let name = format!("queue-of-{}-beside-{}/1", short(items), short(keys));
    Suite {
        name: "a queue",
        members: 1,
        keys,
        steps: vec![
            load(format!("load-for-queue-{}", short(keys)), 1),
            scenario(name, Work::Queue { items }, 1).once(),
        ],
    }
}

pub fn scans(keys: usize) -> Suite {
    let scan = |name: &str, scan| {
        let name = format!("{name}-of-{}-compacted", short(keys));
        scenario(name, Work::Scan(scan), 1)
    };
    Suite {
        name: "scans of the whole store",
        members: 1,
        keys,
        steps: vec![
            load(format!("load-for-scans-{}", short(keys)), 1),
            scan("hashkv", Scan::HashKv),
            scan("snapshot", Scan::Snapshot),
        ],
    }
}
