//! Measures a queue beside keys that never change: one client puts some items, reads the first
//! ones and deletes them. Each read begins where all earlier items were deleted.

use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use stele::proto::etcdserverpb::request_op::Request as Operation;
use stele::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tokio::time::sleep;

use crate::keys::{KeySpace, random_value};
use crate::load;
use crate::measure::{Interval, Sample, latencies, record};
use crate::target::Target;

/// Sorts after the other keys, so that a file with the queue and the store's revision spans them.
const PREFIX: &str = "/work/";
const ITEMS_PER_CALL: usize = 20;
const ITEM_BYTES: usize = 100;

/// After a pause of this length, a server has begun to write what it held in memory.
const PAUSE: Duration = Duration::from_secs(3);

/// An operation is one item, and a latency covers the three calls for its batch. The CPU time and the
/// written bytes include the background work that follows.
pub async fn run(target: &mut Target, items: usize) -> Sample {
    let keys = KeySpace::new(PREFIX, items);
    let (mut wire, mut random) = (target.wire(), StdRng::seed_from_u64(0));
    let head = RangeRequest {
        key: keys.prefix(),
        range_end: keys.end(),
        limit: ITEMS_PER_CALL as i64,
        ..RangeRequest::default()
    };
    assert_eq!(wire.range(head.clone()).await.count, 0);
    sleep(PAUSE).await;
    target.wait_until_idle().await;

    let mut latencies = latencies();
    let with_background = Interval::begin(target.processes());
    let interval = Interval::begin(target.processes());
    for first in (0..items).step_by(ITEMS_PER_CALL) {
        let batch = || (first..first + ITEMS_PER_CALL).map(|number| keys.key(number));
        let puts = load::all_of(batch().map(|key| PutRequest {
            key,
            value: random_value(&mut random, ITEM_BYTES),
            ..PutRequest::default()
        }));
        let delete = |key| RequestOp {
            request: Some(Operation::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            })),
        };
        let deletions = TxnRequest {
            success: batch().map(delete).collect(),
            ..TxnRequest::default()
        };
        let sent = Instant::now();
        wire.txn(puts).await;
        let count = wire.range(head.clone()).await.count;
        assert_eq!(count, head.limit, "the queue has only the last batch");
        wire.txn(deletions).await;
        record(&mut latencies, sent.elapsed());
    }
    let seconds = interval.end().seconds();
    sleep(PAUSE).await;
    target.wait_until_idle().await;
    Sample {
        seconds,
        operations_per_s: items as f64 / seconds,
        ..with_background.end().sample_of(items as u64, &latencies)
    }
}
