//! Every statement of `docs/behaviour.md` is named in a script, or has a reason
//! here why no script can show it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{run, statements};

const NEEDS_CLUSTER: &str =
    "needs members that come and go: the tests of consensus, of rpc and tests/robustness";
const CONCURRENCY: &str = "needs concurrent calls: the differential and crash tests";
const CLIENTS: &str = "says what clients do, not servers: tests/clients";
const CONNECTION: &str = "concerns connections, not calls: the tests of the listener";
const NO_SNAPSHOT: &str = "a file comes out of it: tests/snapshots, beside etcd and its tools";
const NOT_COPIED: &str = "a fault of etcd's that is not copied";

/// Groups of statements that need no script, with the reasons.
const GROUPS: &[(&str, &str)] = &[("CLU", NEEDS_CLUSTER), ("CLI", CLIENTS)];

/// Statements that have no script, with the reasons.
const EXEMPT: &[(&str, &str)] = &[
    ("GEN-11a", NEEDS_CLUSTER),
    ("GEN-12", NEEDS_CLUSTER),
    ("GEN-13", NEEDS_CLUSTER),
    ("GEN-14", CONCURRENCY),
    ("GEN-17", CONCURRENCY),
    ("GEN-22", "over before a script's first command"),
    (
        "GEN-23",
        "no request to a single member ends in an error without a mapping",
    ),
    ("RNG-27", "cannot be seen from outside"),
    ("CMP-10", CONCURRENCY),
    ("CMP-11", "happens every five minutes; tested in chores"),
    ("CMP-13", "the size of files is each storage's own"),
    ("WAT-13", NEEDS_CLUSTER),
    ("WAT-17", CONNECTION),
    ("WAT-36", NOT_COPIED),
    ("WAT-42", NOT_COPIED),
    ("WAT-43", CLIENTS),
    ("WAT-47", "speed is no promise"),
    ("WAT-49", NEEDS_CLUSTER),
    ("WAT-51", CLIENTS),
    ("WAT-52", CLIENTS),
    (
        "LEA-19",
        "lasts for less than a second, not to be met from outside",
    ),
    ("LEA-22", NEEDS_CLUSTER),
    ("LEA-23", NEEDS_CLUSTER),
    ("LEA-24", CLIENTS),
    ("LEA-24a", NEEDS_CLUSTER),
    ("LEA-27", NEEDS_CLUSTER),
    (
        "LEA-31",
        "needs thousands of leases and minutes; tested in lease",
    ),
    ("LEA-32", "takes five minutes; tested in lease and chores"),
    ("LEA-33", NEEDS_CLUSTER),
    ("MNT-8", CLIENTS),
    ("MNT-11", NOT_COPIED),
    ("MNT-14", NOT_COPIED),
    ("MNT-15", "names the steps; each has its script"),
    ("MNT-22", NEEDS_CLUSTER),
    ("MNT-23", NOT_COPIED),
    ("MNT-24", NO_SNAPSHOT),
    ("MNT-25", NO_SNAPSHOT),
    ("MNT-26", NO_SNAPSHOT),
    ("VEC-12", "needs ports 23800; tested where IDs are made"),
];

/// Statements that share a reason.
const EXEMPT_GROUPS: &[(&[&str], &str)] = &[(
    &[
        "LIM-6", "LIM-7", "LIM-8", "LIM-9", "LIM-10", "LIM-11", "LIM-12",
    ],
    CONNECTION,
)];

pub(crate) fn check() {
    let statements = statements::all();
    let mut named = BTreeSet::new();
    for script in run::all_scripts() {
        let text = std::fs::read_to_string(&script).expect("the script was listed");
        let comments = text.lines().filter_map(|line| line.strip_prefix('#'));
        named.extend(comments.flat_map(statements::cited).map(str::to_owned));
    }
    let mut exempt: BTreeMap<&str, &str> = EXEMPT.iter().copied().collect();
    for (ids, reason) in EXEMPT_GROUPS {
        exempt.extend(ids.iter().map(|id| (*id, *reason)));
    }
    let is_exempt = |id: &str| {
        let group = statements::group(id);
        exempt.contains_key(id) || GROUPS.iter().any(|(name, _)| *name == group)
    };

    let missing: Vec<_> = statements
        .iter()
        .filter(|id| !named.contains(**id) && !is_exempt(id))
        .collect();
    let needless: Vec<_> = exempt
        .keys()
        .filter(|id| named.contains(**id) || !statements.contains(**id))
        .collect();
    assert!(missing.is_empty(), "no script names {missing:?}");
    assert!(
        needless.is_empty(),
        "exempt, but a script names it or it does not exist: {needless:?}"
    );
}
