//! Measures puts while another client saves a snapshot.
//!
//! The measurement ends when the snapshot has been downloaded.

use tokio::time::sleep;

use crate::measure::{Running, Sample, Timing};
use crate::target::Target;
use crate::wire::Wire;
use crate::workloads::points::{Point, VALUE_BYTES, clients};

pub async fn run(target: &Target, writers: usize, timing: Timing) -> Sample {
    let put = Point::Put {
        value_bytes: VALUE_BYTES,
    };
    let running = Running::begin(clients(target, put, writers));
    sleep(timing.warm_up).await;
    let interval = running.measure(target.processes());
    let saved_bytes = download(&mut target.wire()).await;
    let ended = interval.end();
    let rate = saved_bytes as f64 / 1e6 / ended.seconds();
    ended
        .sample(&running.finish().await)
        .with("saved_mb", saved_bytes as f64 / 1e6)
        .with("saved_mb_per_s", rate)
}

/// Reads a snapshot to its end and returns its size in bytes.
async fn download(wire: &mut Wire) -> usize {
    let mut pieces = wire.snapshot().await;
    let mut saved_bytes = 0;
    loop {
        match pieces.message().await {
            Ok(Some(piece)) => saved_bytes += piece.blob.len(),
            Ok(None) => break,
            Err(status) => panic!("a snapshot failed: {status}"),
        }
    }
    assert!(saved_bytes > 0, "there was something to save");
    saved_bytes
}
