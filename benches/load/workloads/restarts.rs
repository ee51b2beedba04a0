//! Measures the time from a server's start to its first response, after a clean stop and after
//! SIGKILL, and checks that no key is lost.

use std::time::Instant;

use stele::internals::proto::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;

use crate::measure::{Sample, repeat};
use crate::target::{Kind, Target};
use crate::workloads::points::{Point, VALUE_BYTES, clients};

#[derive(Clone, Copy, Debug)]
pub enum Stop {
    Clean,
    /// SIGKILL after some puts, so that there is something to recover.
    Kill,
}

/// The number of puts that a restarted member must recover. If the puts ran for a
/// fixed time instead, a faster server would have more to recover.
const PUTS_BEFORE: usize = 20_000;

pub async fn run(target: &mut Target, stop: Stop, writers: usize) -> Sample {
    match stop {
        Stop::Clean => terminate(target).await,
        Stop::Kill => {
            put_some(target, writers).await;
            target.server.kill();
        }
    }
    let began = Instant::now();
    target.server.restart().await;
    let sample = Sample::of_start(target.processes(), began);

    let count = RangeRequest {
        key: target.keys.prefix(),
        range_end: target.keys.end(),
        count_only: true,
        ..RangeRequest::default()
    };
    let count = target.wire().range(count).await.count;
    assert_eq!(
        usize::try_from(count),
        Ok(target.keys.len()),
        "keys are lost"
    );
    sample
}

async fn put_some(target: &Target, writers: usize) {
    let put = Point::Put {
        value_bytes: VALUE_BYTES,
    };
    let mut tasks = JoinSet::new();
    for client in clients(target, put, writers) {
        tasks.spawn(repeat(client, PUTS_BEFORE / writers, target.processes()));
    }
    tasks.join_all().await;
}

async fn terminate(target: &mut Target) {
    let status = target.server.terminate().await;
    // etcd exits by raising the signal again, so its status is not 0.
    let is_orderly = status.success() || target.kind == Kind::Etcd;
    assert!(is_orderly, "{} ended with {status}", target.kind.name());
}
