//! Reports stele's CPU time per operation by thread. With enough cores, the busiest thread limits
//! the rate.

use std::fmt::Write as _;

use super::table::time;
use crate::rounds::Row;
use crate::target::Kind;

/// A thread is left out of the report if it uses less than this share of the CPU time.
const LEAST_SHARE: f64 = 0.01;

/// One line per scenario and build, busiest thread first. Threads with the same name are summed.
pub fn text(rows: &[Row]) -> String {
    let mut text = String::from("CPU time an operation, by thread:\n");
    let ours = |row: &Row| {
        let measured = row.measured.clone().into_iter();
        measured.filter(|one| matches!(one.target, Kind::Stele | Kind::Former))
    };
    for (row, one) in rows
        .iter()
        .flat_map(|row| ours(row).map(move |one| (row, one)))
    {
        let mut threads: Vec<(&String, &f64)> = one.median.thread_us_per_operation.iter().collect();
        threads.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        let least_us = LEAST_SHARE * one.median.cpu_us_per_operation;
        let named = threads.into_iter().take_while(|(_, us)| **us >= least_us);
        let named: Vec<String> = named
            .map(|(name, us)| format!("{name} {}", time(*us)))
            .collect();
        let (scenario, target) = (&row.scenario, one.target.name());
        writeln!(text, "  {scenario}, {target}: {}", named.join(", "))
            .expect("writing to a String does not fail");
    }
    text
}
