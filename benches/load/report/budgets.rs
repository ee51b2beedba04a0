//! Compares the results with the project's performance goals. Goals whose scenario did not run are
//! left out.
//!
//! Where possible, a goal is a ratio to another server's result in the same run. Absolute goals
//! assume two cores, shared by client and server.

use serde::Serialize;

use crate::measure::Sample;
use crate::rounds::Row;
use crate::target::Kind;
use crate::workloads::accounts::{P99_CHANGE, RATE_CHANGE};
use crate::workloads::large_calls::IS_LEASE_KEPT;

use super::table::{bytes, time};

#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    pub work: &'static str,
    pub aim: &'static str,
    pub measured: String,
    pub holds: bool,
}

struct Budget {
    work: &'static str,
    scenario: &'static str,
    aim: &'static str,
    judge: Judge,
}

enum Judge {
    /// Minimum rate, relative to another target's.
    RateOf(Kind, f64),
    /// Maximum p99, relative to another target's.
    P99Of(Kind, f64),
    /// Maximum CPU time, relative to another target's.
    CpuOf(Kind, f64),
    /// Maximum written bytes, relative to another target's.
    WrittenOf(Kind, f64),
    /// The slowest put takes at most twice as long as etcd's or less than 100 ms, and the lease is
    /// kept.
    Fair,
    /// Maximum CPU time per operation, in microseconds.
    Cpu(f64),
    /// Maximum median latency, in microseconds. `P99` does the same for the p99.
    Median(f64),
    P99(f64),
    /// Maximum peak memory, in bytes.
    Memory(f64),
    /// Maximum CPU time, relative to another scenario's.
    CpuOfScenario(&'static str, f64),
    /// Maximum median latency, relative to another scenario's.
    MedianOfScenario(&'static str, f64),
    /// Maximum p99, relative to another scenario's.
    P99OfScenario(&'static str, f64),
    /// A bound on one of the sample's `extra` values.
    AtLeast(&'static str, f64),
    AtMost(&'static str, f64),
}

#[rustfmt::skip]
const BUDGETS: &[Budget] = &[
    Budget { work: "put 256 B, durable, 64 clients", scenario: "put-256B/64", aim: "4 x etcd", judge: Judge::RateOf(Kind::Etcd, 4.0) },
    Budget { work: "put 256 B, CPU", scenario: "put-256B/64", aim: "at most 30 us", judge: Judge::Cpu(30.0) },
    Budget { work: "linearizable get, 64 clients", scenario: "get/64", aim: "5 x etcd", judge: Judge::RateOf(Kind::Etcd, 5.0) },
    Budget { work: "get, then compare-and-put", scenario: "get-then-txn/64", aim: "2.5 x etcd", judge: Judge::RateOf(Kind::Etcd, 2.5) },
    Budget { work: "list 500 of 10k keys, CPU", scenario: "list-500-of-10k/8", aim: "at most 200 us", judge: Judge::Cpu(200.0) },
    Budget { work: "list 500 of 1M keys, CPU", scenario: "list-500-of-1M/8", aim: "as of 10k (1.5 x)", judge: Judge::CpuOfScenario("list-500-of-10k/8", 1.5) },
    Budget { work: "count of 1M keys, CPU", scenario: "count-1M/1", aim: "at most 100 us", judge: Judge::Cpu(100.0) },
    Budget { work: "size of a prefix of 10M keys, p99", scenario: "prefix-size-of-10M/1", aim: "at most 1 ms", judge: Judge::P99(1e3) },
    Budget { work: "watch fan-out to 100, CPU", scenario: "watch-fan-out-100", aim: "at most 2 us an event", judge: Judge::Cpu(2.0) },
    Budget { work: "watch fan-out to 100, p99", scenario: "watch-fan-out-100", aim: "half of etcd's", judge: Judge::P99Of(Kind::Etcd, 0.5) },
    Budget { work: "put of one client, p50", scenario: "put-256B/1", aim: "at most 500 us", judge: Judge::Median(500.0) },
    Budget { work: "memory after loading 1M keys", scenario: "load-1M", aim: "at most 300 MB", judge: Judge::Memory(300e6) },
    Budget { work: "memory after loading 10M keys", scenario: "load-10M", aim: "at most 300 MB", judge: Judge::Memory(300e6) },
    Budget { work: "restart, 1M keys", scenario: "restart-clean-1M", aim: "at most 0.3 s", judge: Judge::Median(300e3) },
    Budget { work: "restart after kill -9, 1M keys", scenario: "restart-killed-1M", aim: "at most 1 s", judge: Judge::Median(1e6) },
    Budget { work: "restart, 10M keys", scenario: "restart-clean-10M", aim: "at most 0.3 s", judge: Judge::Median(300e3) },
    Budget { work: "restart after kill -9, 10M keys", scenario: "restart-killed-10M", aim: "at most 1 s", judge: Judge::Median(1e6) },
    Budget { work: "puts while compacting 1M versions, p99", scenario: "put-256B-while-compacting-1M/8", aim: "1.5 x that before", judge: Judge::P99OfScenario("put-256B-before-compaction/8", 1.5) },
    Budget { work: "puts while 1 GB is saved, p99", scenario: "put-256B-while-saving/8", aim: "2 x that before", judge: Judge::P99OfScenario("put-256B-before-compaction/8", 2.0) },
    Budget { work: "get beside lists of 1M keys, p99", scenario: "get-beside-lists-of-1M/1", aim: "not above etcd's", judge: Judge::P99Of(Kind::Etcd, 1.0) },
    Budget { work: "get beside 1,000 writers, p99", scenario: "get-beside-1000-writers/1", aim: "not above etcd's", judge: Judge::P99Of(Kind::Etcd, 1.0) },
    Budget { work: "get with auth, 64 clients", scenario: "get-with-auth/64", aim: "0.95 of that without", judge: Judge::AtLeast(RATE_CHANGE, 0.95) },
    Budget { work: "put with auth, 64 clients", scenario: "put-256B-with-auth/64", aim: "0.95 of that without", judge: Judge::AtLeast(RATE_CHANGE, 0.95) },
    Budget { work: "put beside 64 wrong logins, p99", scenario: "put-beside-64-wrong-logins/1", aim: "2 x that alone", judge: Judge::AtMost(P99_CHANGE, 2.0) },
    Budget { work: "slowest put beside gzip lists", scenario: "slowest-put-beside-4-gzip-lists/1", aim: "2 x etcd or 100 ms", judge: Judge::Fair },
    Budget { work: "slowest put beside read transactions", scenario: "slowest-put-beside-4-read-txns/1", aim: "2 x etcd or 100 ms", judge: Judge::Fair },
    Budget { work: "slowest put beside JSON bodies", scenario: "slowest-put-beside-4-json-bodies/1", aim: "2 x etcd or 100 ms", judge: Judge::Fair },
    Budget { work: "slowest put beside a lease's keys", scenario: "slowest-put-beside-4-lease-keys/1", aim: "2 x etcd or 100 ms", judge: Judge::Fair },
    Budget { work: "slowest put beside old revisions", scenario: "slowest-put-beside-4-old-revisions/1", aim: "2 x etcd or 100 ms", judge: Judge::Fair },
    Budget { work: "get of the first of 1M versions", scenario: "get-first-of-1M-versions/1", aim: "at most 5 ms", judge: Judge::Median(5e3) },
    Budget { work: "queue of 20k items, bytes written", scenario: "queue-of-20k-beside-40k/1", aim: "at most 2 x etcd", judge: Judge::WrittenOf(Kind::Etcd, 2.0) },
    Budget { work: "queue of 200k items, bytes written", scenario: "queue-of-200k-beside-400k/1", aim: "at most 2 x etcd", judge: Judge::WrittenOf(Kind::Etcd, 2.0) },
    Budget { work: "queue of 200k items, CPU", scenario: "queue-of-200k-beside-400k/1", aim: "as of 20k (1.25 x)", judge: Judge::CpuOfScenario("queue-of-20k-beside-40k/1", 1.25) },
    Budget { work: "HashKV of 2M keys", scenario: "hashkv-of-2M-compacted", aim: "2.2 x that of 1M", judge: Judge::MedianOfScenario("hashkv-of-1M-compacted", 2.2) },
    Budget { work: "HashKV of 2M keys, CPU", scenario: "hashkv-of-2M-compacted", aim: "not above etcd's", judge: Judge::CpuOf(Kind::Etcd, 1.0) },
    Budget { work: "snapshot of 2M keys", scenario: "snapshot-of-2M-compacted", aim: "2.2 x that of 1M", judge: Judge::MedianOfScenario("snapshot-of-1M-compacted", 2.2) },
    Budget { work: "snapshot of 2M keys, CPU", scenario: "snapshot-of-2M-compacted", aim: "not above etcd's", judge: Judge::CpuOf(Kind::Etcd, 1.0) },
];

/// Checks each performance goal whose scenario was measured.
pub fn verdicts(rows: &[Row]) -> Vec<Verdict> {
    let stele = |scenario: &str| {
        let row = rows.iter().find(|row| row.scenario == scenario)?;
        Some((row, row.of(Kind::Stele)?))
    };
    let verdict = |budget: &Budget| {
        let (row, sample) = stele(budget.scenario)?;
        let (measured, holds) = match budget.judge {
            Judge::RateOf(other, at_least) => {
                let share = sample.operations_per_s / row.of(other)?.operations_per_s;
                (format!("{share:.2}"), share >= at_least)
            }
            Judge::P99Of(other, at_most) => share(p99, sample, row.of(other)?, at_most),
            Judge::CpuOf(other, at_most) => share(cpu, sample, row.of(other)?, at_most),
            Judge::WrittenOf(other, at_most) => share(written, sample, row.of(other)?, at_most),
            Judge::P99OfScenario(other, at_most) => share(p99, sample, stele(other)?.1, at_most),
            Judge::CpuOfScenario(other, at_most) => share(cpu, sample, stele(other)?.1, at_most),
            Judge::MedianOfScenario(other, at_most) => {
                share(|one| one.p50_us as f64, sample, stele(other)?.1, at_most)
            }
            Judge::Fair => {
                let etcd_us = row.of(Kind::Etcd)?.max_us;
                let is_quick = sample.max_us <= 2 * etcd_us || sample.max_us < 100_000;
                let is_lease_kept = sample.extra[IS_LEASE_KEPT] == 1.0;
                (time(sample.max_us as f64), is_quick && is_lease_kept)
            }
            Judge::AtLeast(name, at_least) => {
                let number = sample.extra[name];
                (format!("{number:.2}"), number >= at_least)
            }
            Judge::AtMost(name, at_most) => {
                let number = sample.extra[name];
                (format!("{number:.2}"), number <= at_most)
            }
            Judge::Cpu(at_most) => {
                let cpu_us = sample.cpu_us_per_operation;
                (time(cpu_us), cpu_us <= at_most)
            }
            Judge::Median(at_most) => {
                let median_us = sample.p50_us as f64;
                (time(median_us), median_us <= at_most)
            }
            Judge::P99(at_most) => {
                let p99_us = sample.p99_us as f64;
                (time(p99_us), p99_us <= at_most)
            }
            Judge::Memory(at_most) => {
                let peak_bytes = sample.peak_rss_bytes as f64;
                (bytes(peak_bytes), peak_bytes <= at_most)
            }
        };
        Some(Verdict {
            work: budget.work,
            aim: budget.aim,
            measured,
            holds,
        })
    };
    BUDGETS.iter().filter_map(verdict).collect()
}

/// One figure of `sample` divided by that of `other`, and whether the result is within the limit.
fn share(
    figure: fn(&Sample) -> f64,
    sample: &Sample,
    other: &Sample,
    at_most: f64,
) -> (String, bool) {
    let share = figure(sample) / figure(other);
    (format!("{share:.2}"), share <= at_most)
}

fn p99(sample: &Sample) -> f64 {
    sample.p99_us as f64
}

fn written(sample: &Sample) -> f64 {
    sample.write_bytes_per_operation
}

fn cpu(sample: &Sample) -> f64 {
    sample.cpu_us_per_operation
}

pub fn text(verdicts: &[Verdict]) -> String {
    let mut text = String::new();
    for verdict in verdicts {
        let Verdict {
            work,
            aim,
            measured,
            holds,
        } = verdict;
        let word = if *holds { "holds" } else { "misses" };
        text.push_str(&format!("{work:<40} {aim:<22} {measured:>9}  {word}\n"));
    }
    text
}
