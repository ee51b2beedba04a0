//! Prints the suite's table, one row as soon as its case has ended.

use std::time::Instant;

use anyhow::Result;

use crate::meter::Cost;

/// What is known of a case. A failed case lacks the costs that it did not reach.
pub struct Row {
    pub name: &'static str,
    pub usual_size: Option<usize>,
    pub usual: Option<Cost>,
    pub large: Option<Cost>,
    pub note: String,
    started: Instant,
}

impl Row {
    pub fn new(name: &'static str) -> Row {
        Row {
            name,
            usual_size: None,
            usual: None,
            large: None,
            note: String::new(),
            started: Instant::now(),
        }
    }
}

pub fn print_head() {
    println!("\nCPU time is the sum of all members. Memory is the highest peak of one member.");
    let head = ["size", "CPU ms", "at x10", "MiB", "at x10", "took s"];
    print_line("case", head.map(String::from), "result");
}

pub fn print_row(row: &Row, outcome: &Result<()>) {
    let cpu = |cost: Cost| cost.cpu.as_millis().to_string();
    let memory = |cost: Cost| (cost.peak_bytes >> 20).to_string();
    let cells = [
        row.usual_size.map(|size| size.to_string()),
        row.usual.map(cpu),
        row.large.map(cpu),
        row.usual.map(memory),
        row.large.map(memory),
        Some(row.started.elapsed().as_secs().to_string()),
    ];
    let result = match outcome {
        Ok(()) if row.note.is_empty() => "ok".to_owned(),
        Ok(()) => format!("ok: {}", row.note),
        Err(error) => format!("FAILED: {error:#}"),
    };
    let first_line = result.lines().next().unwrap_or_default();
    print_line(row.name, cells.map(Option::unwrap_or_default), first_line);
}

fn print_line(name: &str, cells: [String; 6], result: &str) {
    let cells = cells.map(|cell| format!("{cell:>8}")).concat();
    println!("{name:<48}{cells}  {result}");
}
