//! Runs clients in closed loops, and records their latencies and the server's resource usage over
//! the same interval.
//!
//! A client is a task that sends its next request as soon as it has a response. An operation counts
//! if it ends inside the interval. Latencies are kept in microseconds, with three significant
//! digits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::usage::{Processes, disk_bytes};

type Latencies = Histogram<u32>;

/// Upper bound of the histograms. Servers time out well before this.
const MAX_LATENCY_US: u64 = 600_000_000;

fn latencies() -> Latencies {
    Histogram::new_with_bounds(1, MAX_LATENCY_US, 3).expect("the bounds are in order")
}

fn record(latencies: &mut Latencies, latency: Duration) {
    let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    latencies.saturating_record(us);
}

pub trait Client: Send + 'static {
    /// Performs one operation and checks the response.
    fn operation(&mut self) -> impl Future<Output = ()> + Send;
}

/// How long a closed loop warms up, and how long it is then measured.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub warm_up: Duration,
    pub measured: Duration,
}

/// One measured interval of one scenario on one server.
#[derive(Clone, Debug)]
pub struct Sample {
    pub operations: u64,
    pub operations_per_s: f64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub cpu_us_per_operation: f64,
    pub write_bytes_per_operation: f64,
    /// Peak resident memory during the interval.
    pub peak_rss_bytes: u64,
}

/// The phases of a run. Only operations that end during `MEASURED` count.
const WARM_UP: u8 = 0;
const MEASURED: u8 = 1;
const OVER: u8 = 2;

/// Runs all clients concurrently, first for the warm-up and then for the measured interval.
pub async fn closed_loop(
    clients: Vec<impl Client>,
    timing: Timing,
    processes: Processes,
) -> Sample {
    let phase = Arc::new(AtomicU8::new(WARM_UP));
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(one_loop(client, Arc::clone(&phase)));
    }
    sleep(timing.warm_up).await;

    processes.reset_peak();
    let disk_bytes_before = disk_bytes();
    let cpu_us_before = processes.cpu_us();
    let began = Instant::now();
    phase.store(MEASURED, Ordering::Relaxed);
    sleep(timing.measured).await;

    phase.store(OVER, Ordering::Relaxed);
    let elapsed = began.elapsed();
    let cpu_us = processes.cpu_us() - cpu_us_before;
    let peak_rss_bytes = processes.peak_rss_bytes();
    let written_bytes = disk_bytes() - disk_bytes_before;

    let mut all = latencies();
    for one in tasks.join_all().await {
        all.add(one).expect("all histograms have the same bounds");
    }
    assert!(
        !all.is_empty(),
        "no operation ended within {elapsed:?}: measure for longer"
    );
    let count = all.len() as f64;
    Sample {
        operations: all.len(),
        operations_per_s: count / elapsed.as_secs_f64(),
        p50_us: all.value_at_quantile(0.5),
        p99_us: all.value_at_quantile(0.99),
        cpu_us_per_operation: cpu_us as f64 / count,
        write_bytes_per_operation: written_bytes as f64 / count,
        peak_rss_bytes,
    }
}

async fn one_loop(mut client: impl Client, phase: Arc<AtomicU8>) -> Latencies {
    let mut latencies = latencies();
    let mut sent = Instant::now();
    loop {
        client.operation().await;
        // The end of one operation is the beginning of the next.
        let answered = Instant::now();
        match phase.load(Ordering::Relaxed) {
            WARM_UP => {}
            MEASURED => record(&mut latencies, answered - sent),
            _ => return latencies,
        }
        sent = answered;
    }
}
