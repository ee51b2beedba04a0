//! The result table. Each scenario has a line for each target, and then stele's share of each other
//! target's costs.

use crate::measure::Sample;
use crate::options::Kind;
use crate::rounds::Row;

const HEAD: [&str; 7] = [
    "op/s",
    "time/op us",
    "p50 us",
    "p99 us",
    "CPU/op us",
    "written/op B",
    "peak RSS MB",
];

pub fn print(rows: &[Row]) {
    print_line("scenario", "target", HEAD.map(str::to_owned));
    for row in rows {
        for (kind, sample) in &row.medians {
            print_line(&row.scenario, kind.name(), figures(sample).map(number));
        }
        print_shares(row);
        println!();
    }
}

fn print_shares(row: &Row) {
    let Some(own) = row.medians.get(&Kind::Stele).map(figures) else {
        return;
    };
    for (kind, sample) in row.medians.range(..Kind::Stele) {
        let base = figures(sample);
        let shares = std::array::from_fn(|column| number(own[column] / base[column]));
        print_line(&row.scenario, &format!("stele/{}", kind.name()), shares);
    }
}

/// The columns of [`HEAD`].
fn figures(sample: &Sample) -> [f64; HEAD.len()] {
    [
        sample.operations_per_s,
        1e6 / sample.operations_per_s,
        sample.p50_us as f64,
        sample.p99_us as f64,
        sample.cpu_us_per_operation,
        sample.write_bytes_per_operation,
        sample.peak_rss_bytes as f64 / 1e6,
    ]
}

fn print_line(scenario: &str, target: &str, cells: [String; HEAD.len()]) {
    let cells = cells.map(|cell| format!("{cell:>14}"));
    println!("{scenario:<36}{target:<12}{}", cells.concat());
}

fn number(value: f64) -> String {
    match value {
        value if !value.is_finite() => "-".to_owned(),
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}
