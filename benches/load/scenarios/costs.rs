//! Scenarios at sizes that unit tests do not reach: long histories, and scans of the whole store.

use super::{Suite, Work, load, scenario};
use crate::keys::short;
use crate::sizes::Sizes;
use crate::workloads::history::Scan;
use crate::workloads::lists::List;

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
