//! Measures puts during a compaction that drops a million versions.

use std::time::{Duration, Instant};

use stele::internals::proto::etcdserverpb::CompactionRequest;
use tokio::time::sleep;

use crate::load::BATCH;
use crate::measure::{Running, Sample, Timing};
use crate::target::Target;
use crate::workloads::points::{Point, VALUE_BYTES, clients};

/// stele deletes the compacted files up to two seconds after the call, and the deletion delays
/// syncs. A shorter interval would include that delay in some runs only.
const MIN_MEASURED: Duration = Duration::from_secs(3);

/// Compacts the oldest changes; `versions` is their number. Measures puts until the physical
/// compaction has finished and the measuring interval has passed.
pub async fn run(target: &Target, versions: usize, writers: usize, timing: Timing) -> Sample {
    // An empty store is at revision 1, and each transaction that loaded the data added one
    // revision.
    let revision = 1 + i64::try_from(versions / BATCH).expect("a count of revisions");
    assert!(revision < target.loaded_revision, "younger than the load");
    let put = Point::Put {
        value_bytes: VALUE_BYTES,
    };
    let running = Running::begin(clients(target, put, writers));
    sleep(timing.warm_up).await;
    let interval = running.measure(target.processes());
    let began = Instant::now();
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    let answer = target.wire().compact(request).await;
    assert!(answer.header.is_some(), "a compaction is answered");
    let call = began.elapsed();
    sleep(timing.measured.max(MIN_MEASURED).saturating_sub(call)).await;
    let ended = interval.end();
    ended
        .sample(&running.finish().await)
        .with("compaction_ms", as_ms(call))
}

fn as_ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
