//! Counts the rows that code reads, so that tests can check its cost without timing it.

use rocksdb::perf::{PerfContext, PerfStatsLevel, set_perf_stats};

/// RocksDB's counters of look-ups, seeks, steps and skipped tombstones. They are read by name
/// because the crate has no constant for some of them.
const COUNTERS: [&str; 4] = [
    "get_from_memtable_count",
    "iter_seek_count",
    "iter_next_count",
    "internal_delete_skipped_count",
];

/// Runs `work` and counts the rows that it touches on this thread. A look-up is counted only if the
/// column has unflushed rows.
pub(crate) fn rows_touched(work: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    work();
    let report = context.report(false);
    let count = |name: &&str| {
        let mut counters = report.split(", ").filter_map(|pair| pair.split_once(" = "));
        let (_, count) = counters.find(|(found, _)| found == name).expect(name);
        count.parse::<u64>().expect(name)
    };
    COUNTERS.iter().map(count).sum()
}
