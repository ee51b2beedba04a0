//! Every statement of `docs/internals/behaviour.md` must be cited in a script, or be listed here with the
//! reason why no script can test it.

use std::collections::BTreeSet;

use crate::{run, statements};

/// The statements that have no script. A bare prefix such as `CLU` exempts all its statements.
const EXEMPT: &[&str] = &[
    // These need members that fail or change: see tests/robustness and the tests of consensus.
    "CLU GEN-11a GEN-12 GEN-13 WAT-13 WAT-49 LEA-22 LEA-23 LEA-24a LEA-27 LEA-33 MNT-22",
    // These need concurrent calls: see tests/differential and tests/robustness.
    "GEN-14 GEN-17 CMP-10",
    // These describe clients: see tests/clients.
    "CLI WAT-43 WAT-51 WAT-52 LEA-24 MNT-8",
    // These concern connections: see protocols.rs and the tests of http.
    "WAT-17 LIM-6 LIM-7 LIM-8 LIM-9 LIM-10 LIM-11 LIM-12",
    // These produce files: see tests/snapshots.
    "MNT-24 MNT-25 MNT-26",
    // These take minutes: see the tests of lease and chores.
    "CMP-11 LEA-31 LEA-32",
    // These are bugs of etcd that stele does not copy.
    "WAT-36 WAT-42 MNT-11 MNT-14 MNT-23",
    // A script cannot observe these: they are too brief, internal, or impossible with one member.
    "GEN-22 LEA-19 RNG-27 GEN-23",
    // These concern file sizes and speed, which differ between servers.
    "CMP-13 WAT-47",
    // This statement lists how to recover from NOSPACE: compact, defragment and disarm the alarm.
    // Each of those calls has its own scripts.
    "MNT-15",
    // This needs the fixed port 23800: see the tests of member IDs.
    "VEC-12",
];

#[test]
fn every_statement_has_a_script_or_a_reason() {
    let statements = statements::all();
    let mut named = BTreeSet::new();
    for script in run::all_scripts() {
        let text = std::fs::read_to_string(&script).expect("the script was listed");
        let comments = text.lines().filter_map(|line| line.strip_prefix('#'));
        named.extend(comments.flat_map(statements::cited).map(str::to_owned));
    }
    let exempt: BTreeSet<&str> = EXEMPT.iter().flat_map(|ids| ids.split(' ')).collect();
    let is_exempt = |id: &str| exempt.contains(id) || exempt.contains(statements::group(id));
    let missing: Vec<_> = statements
        .iter()
        .filter(|id| !named.contains(**id) && !is_exempt(id))
        .collect();
    let needless: Vec<_> = EXEMPT
        .iter()
        .flat_map(|ids| statements::cited(ids))
        .filter(|id| named.contains(*id) || !statements.contains(id))
        .collect();
    assert!(missing.is_empty(), "no script names {missing:?}");
    assert!(
        needless.is_empty(),
        "exempt, but a script names it or it does not exist: {needless:?}"
    );
}
