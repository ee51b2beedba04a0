//! The counts of each row, their verdict, and the table that shows both.

use std::collections::BTreeMap;

use super::condition::{self, Condition};
use crate::columns::align;

/// What happened to one server in one row.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub lost_leases: usize,
    /// How far the term has risen.
    pub elections: u64,
    /// The error of each call.
    pub failed_calls: Vec<String>,
    /// The reason of each break.
    pub broken_watches: Vec<String>,
    /// The resident memory of the largest member.
    pub peak_mib: u64,
    /// Broken guarantees, such as a lost write or a lock that was held twice.
    pub violations: Vec<String>,
    /// The measured effect of each condition.
    pub effects: Vec<String>,
    /// A condition was so much harsher than planned that calls had to time out.
    pub are_timeouts_excused: bool,
    pub locks: usize,
    pub renewals: usize,
}

/// A tally is `None` if its run has panicked.
pub struct Row {
    pub conditions: Vec<Condition>,
    pub etcd: Option<Tally>,
    pub stele: Option<Tally>,
}

impl Row {
    pub fn has_failed(&self) -> bool {
        match (&self.etcd, &self.stele) {
            (Some(etcd), Some(stele)) => !faults(&self.conditions, etcd, stele).is_empty(),
            _ => true,
        }
    }

    fn verdict(&self) -> String {
        let (Some(etcd), Some(stele)) = (&self.etcd, &self.stele) else {
            return "FAILED: see the panic above".to_owned();
        };
        match faults(&self.conditions, etcd, stele).join(", ") {
            faults if faults.is_empty() => "ok".to_owned(),
            faults => format!("FAILED: {faults}"),
        }
    }
}

/// The counts in which stele is worse than etcd. Nothing excuses a broken guarantee, or a lease
/// that is lost under a slow apply (invariant 12 of ARCHITECTURE.md).
fn faults(conditions: &[Condition], etcd: &Tally, stele: &Tally) -> Vec<&'static str> {
    let is_judged = |error: &&String| !(stele.are_timeouts_excused && error.contains("timed out"));
    let failed_calls = stele.failed_calls.iter().filter(is_judged).count();
    let broken_watches = stele.broken_watches.len();
    let excused_leases = match conditions.contains(&Condition::SlowApply) {
        true => 0,
        false => etcd.lost_leases,
    };
    let columns = [
        ("lost leases", stele.lost_leases, excused_leases),
        (
            "elections",
            stele.elections as usize,
            etcd.elections as usize,
        ),
        ("failed calls", failed_calls, etcd.failed_calls.len()),
        ("broken watches", broken_watches, etcd.broken_watches.len()),
        ("a broken guarantee", stele.violations.len(), 0),
    ];
    let is_fault = |(name, on_stele, on_etcd)| (on_stele > allowance(on_etcd)).then_some(name);
    columns.into_iter().filter_map(is_fault).collect()
}

/// The most failures that stele may have. Counts vary between runs, so it gets a margin of half
/// of etcd's count, rounded up.
fn allowance(on_etcd: usize) -> usize {
    on_etcd + on_etcd.div_ceil(2)
}

/// The table, followed by the errors behind its counts.
pub fn render(rows: &[Row]) -> String {
    const HEADINGS: &str =
        "row|server|lost leases|elections|failed calls|broken watches|peak MiB|effect|verdict";
    let mut lines = vec![HEADINGS.to_owned()];
    let mut notes = String::new();
    for row in rows {
        let name = condition::name(&row.conditions);
        for (server, tally, label, verdict) in [
            ("etcd", &row.etcd, name.clone(), String::new()),
            ("stele", &row.stele, String::new(), row.verdict()),
        ] {
            let counts = tally.as_ref().map(cells).unwrap_or_default();
            lines.push(format!("{label}|{server}|{}|{verdict}", counts.join("|")));
            for (error, times) in tally.iter().flat_map(errors) {
                notes += &format!("\n{name}, {server}, {times} times: {error:.600}");
            }
        }
    }
    align(&lines) + &notes
}

fn cells(tally: &Tally) -> [String; 6] {
    [
        tally.lost_leases.to_string(),
        tally.elections.to_string(),
        tally.failed_calls.len().to_string(),
        tally.broken_watches.len().to_string(),
        tally.peak_mib.to_string(),
        tally.effects.join("; "),
    ]
}

/// Each distinct error, and how often it occurred.
fn errors(tally: &Tally) -> BTreeMap<&String, usize> {
    let mut errors = BTreeMap::new();
    let lists = [
        &tally.violations,
        &tally.failed_calls,
        &tally.broken_watches,
    ];
    for error in lists.into_iter().flatten() {
        *errors.entry(error).or_default() += 1;
    }
    errors
}

#[test]
fn a_failure_of_the_reference_excuses_only_a_similar_number() {
    let kinds: [fn(&mut Tally, usize); 4] = [
        |tally, count| tally.lost_leases = count,
        |tally, count| tally.elections = count as u64,
        |tally, count| tally.failed_calls = vec!["no leader".to_owned(); count],
        |tally, count| tally.broken_watches = vec!["reset".to_owned(); count],
    ];
    let has_failed = |condition, kind: usize, counts: [usize; 2]| {
        let [etcd, stele] = counts.map(|count| {
            let mut tally = Tally::default();
            kinds[kind](&mut tally, count);
            tally
        });
        !faults(&[condition], &etcd, &stele).is_empty()
    };
    for kind in 0..kinds.len() {
        for (etcd, allowed) in [(0, 0), (1, 2), (100, 150)] {
            assert!(!has_failed(Condition::SlowSyncs, kind, [etcd, allowed]));
            assert!(has_failed(Condition::SlowSyncs, kind, [etcd, allowed + 1]));
        }
        let is_lease = kind == 0;
        assert_eq!(has_failed(Condition::SlowApply, kind, [2_000, 1]), is_lease);
    }
}

#[test]
fn a_row_fails_if_only_stele_suffers_or_if_it_breaks_a_guarantee() {
    let has_failed = |etcd: &Tally, stele: &Tally| {
        let (etcd, stele) = (Some(etcd.clone()), Some(stele.clone()));
        let conditions = Vec::new();
        Row {
            conditions,
            etcd,
            stele,
        }
        .has_failed()
    };
    let with = |change: fn(&mut Tally)| {
        let mut tally = Tally::default();
        change(&mut tally);
        tally
    };
    let clean = Tally::default();
    let mut timed_out = with(|tally| tally.failed_calls.push("request timed out".to_owned()));
    for harmed in [
        with(|tally| tally.lost_leases = 1),
        with(|tally| tally.elections = 1),
        with(|tally| tally.broken_watches.push("reset".to_owned())),
        timed_out.clone(),
    ] {
        assert!(has_failed(&clean, &harmed), "{harmed:?}");
        assert!(!has_failed(&harmed, &harmed), "{harmed:?}");
        assert!(!has_failed(&harmed, &clean), "{harmed:?}");
    }
    let wrong = with(|tally| tally.violations.push("a lock is held twice".to_owned()));
    assert!(has_failed(&wrong, &wrong));
    timed_out.are_timeouts_excused = true;
    assert!(!has_failed(&clean, &timed_out));
    timed_out.failed_calls.push("leader changed".to_owned());
    assert!(has_failed(&clean, &timed_out));
}
