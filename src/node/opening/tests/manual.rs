//! Checks the table in docs/reference/repair.md against [`decide`], for every input.

use std::collections::BTreeSet;

use crate::node::opening::decision::{
    ClusterState, Decision, DiskState, Evidence, FaultKind, PassFinding, decide,
};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/repair.md");

const DISKS: [(&str, DiskState); 7] = [
    ("sound", DiskState::Sound),
    ("empty", DiskState::Empty),
    (
        "unreadable store",
        DiskState::BadStore(FaultKind::Unreadable),
    ),
    ("corrupt store", DiskState::BadStore(FaultKind::Corrupt)),
    ("unreadable log", DiskState::BadLog(FaultKind::Unreadable)),
    ("corrupt log", DiskState::BadLog(FaultKind::Corrupt)),
    ("removed", DiskState::Removed),
];
const CLUSTERS: [(&str, ClusterState); 6] = [
    ("cannot help", ClusterState::CannotHelp),
    ("is all empty", ClusterState::AllEmpty),
    ("lists the id", ClusterState::ListsId),
    ("lists only the URL", ClusterState::ListsUrl),
    ("lists neither id nor URL", ClusterState::ListsNeither),
    ("is unknown", ClusterState::Unknown),
];
const AUTO: [(&str, bool); 2] = [("yes", true), ("no", false)];
const EVIDENCE: [(&str, Evidence); 3] = [
    ("one pass", Evidence::Once),
    ("two passes", Evidence::Twice),
    ("the grace period", Evidence::Lasting),
];
const DECISIONS: [(&str, Decision); 7] = [
    ("starts", Decision::Start),
    ("bootstraps as etcd does", Decision::Bootstrap),
    ("founds a cluster", Decision::CreateCluster),
    ("joins under a new id", Decision::Join),
    ("fetches a peer's store", Decision::FetchStore),
    ("exits", Decision::Exit),
    ("waits", Decision::Wait),
];

#[test]
fn the_manual_has_every_decision() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let lines = page
        .lines()
        .skip_while(|line| !line.starts_with("| the directory |"));
    let lines = lines.skip(2).take_while(|line| line.starts_with('|'));
    let rows: Vec<Vec<_>> = lines
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();

    let mut used = BTreeSet::new();
    for finding in all_findings() {
        let fits = |row: &&Vec<&str>| {
            values(row[0], &DISKS).contains(&finding.disk)
                && values(row[1], &CLUSTERS).contains(&finding.cluster)
                && values(row[2], &AUTO).contains(&finding.is_auto)
        };
        let row = rows.iter().find(fits).expect("the last row fits all");
        used.insert(row);
        for (_, evidence) in EVIDENCE {
            let expected = if evidence >= values(row[3], &EVIDENCE)[0] {
                values(row[4], &DECISIONS)[0]
            } else {
                Decision::Wait
            };
            assert_eq!(
                decide(finding, evidence),
                expected,
                "{finding:?}, {evidence:?}"
            );
        }
    }
    assert_eq!(used.len(), rows.len(), "a row never applies");
}

#[test]
fn one_pass_never_changes_the_cluster_or_moves_data() {
    for finding in all_findings() {
        let decision = decide(finding, Evidence::Once);
        let is_harmless = matches!(
            decision,
            Decision::Start | Decision::Bootstrap | Decision::Wait
        );
        assert!(is_harmless, "{finding:?}: {decision:?}");
    }
}

fn all_findings() -> Vec<PassFinding> {
    let mut findings = Vec::new();
    for (_, disk) in DISKS {
        for (_, cluster) in CLUSTERS {
            findings.extend(AUTO.map(|(_, is_auto)| PassFinding {
                disk,
                cluster,
                is_auto,
            }));
        }
    }
    findings
}

/// The values that a cell names. A blank cell stands for all.
fn values<T: Copy>(cell: &str, names: &[(&str, T)]) -> Vec<T> {
    if cell.is_empty() {
        return names.iter().map(|(_, value)| *value).collect();
    }
    let value_of = |word| match names.iter().find(|(name, _)| *name == word) {
        Some((_, value)) => *value,
        None => panic!("the table has the unknown term {word:?}"),
    };
    cell.split(", ").map(value_of).collect()
}
