//! The `process_*` metrics, read from /proc at each scrape.
//!
//! The prometheus crate rounds CPU time to whole seconds, which is too coarse for rates over short
//! intervals. It also lacks three metrics of Go's client library. This file fixes both problems.

use std::fs;
use std::sync::LazyLock;

use prometheus::core::Collector as _;
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge};

const CPU_SECONDS: &str = "process_cpu_seconds_total";

/// The unit of times in /proc. It is the same on every Linux machine.
const TICKS_PER_SECOND: f64 = 100.0;

static LIBRARY: LazyLock<ProcessCollector> = LazyLock::new(ProcessCollector::for_self);

/// Counters keep their last value if /proc cannot be read, so that they never decrease.
static COUNTERS: LazyLock<[Counter; 3]> = LazyLock::new(|| {
    let counter = |name, help| Counter::new(name, help).expect("the name is valid");
    [
        counter(CPU_SECONDS, "User and system CPU time, in seconds."),
        counter(
            "process_network_receive_bytes_total",
            "Bytes received in the network namespace of the process.",
        ),
        counter(
            "process_network_transmit_bytes_total",
            "Bytes sent in the network namespace of the process.",
        ),
    ]
});

pub(super) fn collect() -> Vec<MetricFamily> {
    let mut families = LIBRARY.collect();
    families.retain(|family| family.name() != CPU_SECONDS);

    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let cpu = cpu_seconds(&read("/proc/self/stat")).unwrap_or_default();
    let (received, sent) = network_bytes(&read("/proc/self/net/netstat")).unwrap_or_default();
    for (counter, value) in COUNTERS.iter().zip([cpu, received, sent]) {
        // A concurrent scrape may already have stored a later value.
        counter.inc_by((value - counter.get()).max(0.0));
        families.extend(counter.collect());
    }

    let name = "process_virtual_memory_max_bytes";
    let limit = Gauge::new(name, "Limit on virtual memory.").expect("the name is valid");
    limit.set(rlimit::Resource::AS.get_soft().unwrap_or_default() as f64);
    families.extend(limit.collect());
    families
}

/// Sums user and system time, which are fields 14 and 15 of /proc/self/stat. Parsing starts after
/// field 2, the command name in parentheses, because that field may contain spaces.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut times = fields.split(' ').skip(11);
    let mut ticks = || times.next()?.parse::<u64>().ok();
    Some((ticks()? + ticks()?) as f64 / TICKS_PER_SECOND)
}

/// Finds the received and sent bytes in /proc/self/net/netstat. Each group in that file has one
/// line of names and one line of numbers.
fn network_bytes(netstat: &str) -> Option<(f64, f64)> {
    let mut lines = netstat.lines().filter(|line| line.starts_with("IpExt: "));
    let (names, numbers) = (lines.next()?.split(' '), lines.next()?.split(' '));
    let fields = names.zip(numbers);
    let number = |name| fields.clone().find(|field| field.0 == name)?.1.parse().ok();
    Some((number("InOctets")?, number("OutOctets")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_has_fractions() {
        let stat = "42 (a ) b) S 1 42 42 0 -1 4194560 100 0 0 0 123 45 0 0 20 0 9 0 7 8 9";
        assert_eq!(cpu_seconds(stat), Some(1.68));
        assert_eq!(cpu_seconds("42 (a) S"), None);
    }

    #[test]
    fn bytes_of_the_network_are_found_by_name() {
        let netstat = "TcpExt: SyncookiesSent InOctets\nTcpExt: 1 2\n\
                       IpExt: InNoRoutes InOctets OutOctets\nIpExt: 3 40 50\n";
        assert_eq!(network_bytes(netstat), Some((40.0, 50.0)));
        assert_eq!(network_bytes(""), None);
    }
}
