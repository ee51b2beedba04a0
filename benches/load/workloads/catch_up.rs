//! Measures how fast a watcher catches up from an old revision, and how that affects concurrent
//! writers.
//!
//! Each past event counts as one operation. The reported latencies are those of the puts.

use stele::internals::proto::etcdserverpb::WatchCreateRequest;

use crate::load::BATCH;
use crate::measure::{Running, Sample};
use crate::target::Target;
use crate::wire::put_record;
use crate::workloads::points::{Point, VALUE_BYTES, clients};

/// The watcher reads the latest `events` changes of the store. [`crate::load`] must have written
/// these changes, because the start revision is computed from its batch size.
pub async fn run(target: &Target, events: usize, writers: usize) -> Sample {
    let last = target.loaded_revision;
    let revisions = i64::try_from(events / BATCH).expect("a count of revisions");
    let first = last - revisions + 1;
    let put = Point::Put {
        value_bytes: VALUE_BYTES,
    };
    let running = Running::begin(clients(target, put, writers));
    let mut wire = target.wire();
    let interval = running.measure(target.processes());
    let all = WatchCreateRequest {
        key: target.keys.prefix(),
        range_end: target.keys.end(),
        start_revision: first,
        ..WatchCreateRequest::default()
    };
    let mut stream = wire.watch(all).await;

    let mut past = 0;
    let mut newest = first;
    // Revisions after `last` come from the concurrent writers. The watcher has caught up once it
    // receives such a revision.
    while newest <= last {
        let (_, events) = stream.events().await;
        for event in &events {
            let revision = put_record(event).mod_revision;
            assert!(revision >= newest, "events come in order");
            newest = revision;
            past += usize::from(revision <= last);
        }
    }
    let ended = interval.end();
    assert_eq!(past, events, "events of the past");
    let puts = running.finish().await;
    let seconds = ended.seconds();
    ended
        .sample_of(events as u64, &puts)
        .with("puts_per_s", puts.len() as f64 / seconds)
}
