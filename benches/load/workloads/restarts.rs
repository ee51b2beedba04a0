//! Measures the time from a server's start to its first response, after a clean stop and after
//! SIGKILL, and checks that no key is lost. Also measures reads with cold caches.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise};
use stele::proto::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;

use crate::measure::{Sample, Timing, repeat};
use crate::target::{Kind, Target};
use crate::usage::Processes;
use crate::workloads::points::{self, Point, VALUE_BYTES, clients};

#[derive(Clone, Copy, Debug)]
pub enum Stop {
    Clean,
    /// SIGKILL after some puts, so that there is something to recover.
    Kill,
}

/// The number of puts that a restarted member must recover or catch up on. If the puts ran for a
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

/// Measures random gets with cold caches. The startup time counts too, because etcd reads its whole
/// database at startup.
pub async fn cold(target: &mut Target, clients: usize, timing: Timing) -> Sample {
    terminate(target).await;
    forget(&target.server.data_dir()).expect("the server's files can be read");
    let began = Instant::now();
    target.server.restart().await;
    let start = began.elapsed().as_secs_f64();
    let get = Point::Get {
        is_serializable: false,
    };
    let timing = Timing {
        warm_up: Duration::ZERO,
        ..timing
    };
    let sample = points::run(target, get, clients, timing).await;
    let seconds = start + sample.seconds;
    Sample {
        seconds,
        operations_per_s: sample.operations as f64 / seconds,
        ..sample
    }
    .with("start_ms", start * 1000.0)
}

/// Measures how long a follower needs to start and apply the puts that it missed.
pub async fn catch_up(target: &mut Target, writers: usize) -> Sample {
    let mut follower = target.others.pop().expect("a cluster has followers");
    follower.terminate().await;
    put_some(target, writers).await;
    let began = Instant::now();
    follower.restart().await;
    let process = Processes::new(follower.process_id().into_iter());
    target.others.push(follower);
    target.settle().await;
    Sample::of_start(process, began)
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

/// Evicts all files under `folder` from the page cache.
fn forget(folder: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            forget(&path)?;
        } else {
            let file = File::open(&path)?;
            // Dirty pages cannot be evicted.
            file.sync_all()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
