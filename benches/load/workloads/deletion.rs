//! Measures one request that deletes very many keys: its time, its memory, and the background work
//! that follows.

use std::time::{Duration, Instant};

use stele::proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, RangeRequest};
use tokio::time::sleep;

use crate::keys::KeySpace;
use crate::load::{self, DataSet};
use crate::measure::{Interval, Sample, latencies, record};
use crate::target::Target;
use crate::workloads::leases;

const PREFIX: &str = "/registry/events/default/";

/// A pause before and after the deletion, in which the server finishes its background writes.
const AFTERWARDS: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub struct Deletion {
    pub keys: usize,
    pub value_bytes: usize,
    pub by: By,
}

/// The kind of request that deletes the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    Prefix,
    /// The response contains all deleted pairs.
    PrefixWithPrevious,
    /// The keys are attached to one lease, which is revoked.
    Lease,
}

/// Puts the keys under their own prefix and deletes them with one request. Each key counts as one
/// operation. Latency and peak memory are measured from the moment the request is sent.
///
/// The request may time out (after 7 s in etcd) while the deletion continues. The latency is then
/// the time until the keys are gone.
pub async fn run(target: &mut Target, deletion: Deletion) -> Sample {
    let keys = KeySpace::new(PREFIX, deletion.keys);
    let lease = match deletion.by {
        By::Lease => leases::grant(&mut target.wire(), leases::LONG_SECONDS).await,
        By::Prefix | By::PrefixWithPrevious => 0,
    };
    let data = DataSet {
        keys: keys.clone(),
        value_bytes: deletion.value_bytes,
        lease,
    };
    load::put(target, &data, 1).await;
    target.settle().await;
    sleep(AFTERWARDS).await;
    target.wait_until_idle().await;

    let processes = target.processes();
    let cpu_us_before = processes.cpu_us();
    let mut latencies = latencies();
    let interval = Interval::begin(target.processes());
    let sent = Instant::now();
    let is_in_time = delete(target, &keys, lease, deletion).await;
    if !is_in_time {
        wait_until_gone(target, &keys).await;
    }
    record(&mut latencies, sent.elapsed());
    target.settle().await;
    let ended = interval.end();
    sleep(AFTERWARDS).await;
    let cpu_us = processes.cpu_us() - cpu_us_before;
    ended
        .sample_of(deletion.keys as u64, &latencies)
        .with("is_in_time", f64::from(u8::from(is_in_time)))
        .with("cpu_ms_with_what_follows", cpu_us as f64 / 1e3)
}

/// Returns false if the request timed out on the server.
async fn delete(target: &Target, keys: &KeySpace, lease: i64, deletion: Deletion) -> bool {
    let mut wire = target.wire();
    if deletion.by == By::Lease {
        return wire
            .revoke(LeaseRevokeRequest { id: lease })
            .await
            .is_some();
    }
    let is_previous_wanted = deletion.by == By::PrefixWithPrevious;
    let request = DeleteRangeRequest {
        key: keys.prefix(),
        range_end: keys.end(),
        prev_kv: is_previous_wanted,
    };
    let Some(answer) = wire.delete_range(request).await else {
        return false;
    };
    assert_eq!(answer.deleted, deletion.keys as i64, "every key was there");
    let returned = if is_previous_wanted { deletion.keys } else { 0 };
    assert_eq!(answer.prev_kvs.len(), returned);
    true
}

async fn wait_until_gone(target: &Target, keys: &KeySpace) {
    const ASK_AGAIN: Duration = Duration::from_millis(20);
    let count = RangeRequest {
        key: keys.prefix(),
        range_end: keys.end(),
        count_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    while target.wire().range(count.clone()).await.count > 0 {
        sleep(ASK_AGAIN).await;
    }
}
