//! The leader writes the archive's age to the bucket, in the `heartbeat` object of its run, and the
//! other members read it there. These heartbeats have nothing to do with raft's.
//!
//! So each member proves its own credentials and key long before it needs them, and notices a
//! leader that does not archive.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::age::ArchiveAge;
use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{RunName, Time, WriterHeartbeat};
use crate::archive::{ArchiveError, Bucket};

/// The leader's run is the newest, unless a deposed leader has begun one in the same second.
const WATCHED_RUNS: usize = 3;

pub(super) async fn keep_writing(run: &OpenRun<'_>, age: impl Fn() -> Duration) -> Infallible {
    let name = run.name.heartbeat();
    let attempt = || async {
        let last = run.chain.borrow().uploaded;
        let heartbeat = WriterHeartbeat {
            time_ms: Time::now().0,
            interval_ms: run.heartbeat_interval.as_millis() as u64,
            age_ms: age().as_millis() as u64,
            last,
            retention: run.retention(),
            base: *run.base_size.lock(),
        };
        let stored = run.bucket.encode(&name, &heartbeat);
        run.bucket.put(&name, stored).await
    };
    loop {
        retry_forever(run.heartbeat_interval / 4, attempt).await;
        sleep(run.heartbeat_interval).await;
    }
}

/// Updates a follower's `age` from the leader's heartbeats.
///
/// A heartbeat counts only if it has changed since the previous poll. It is then taken to be recent,
/// without comparing the clocks of two members.
pub(super) async fn keep_reading<F>(
    bucket: &Bucket,
    own_runs: impl Fn() -> F,
    interval: Duration,
    age: &Mutex<ArchiveAge>,
) -> Infallible
where
    F: Future<Output = Result<Vec<RunName>, ArchiveError>>,
{
    let attempt = || async {
        let mut heartbeats: Vec<WriterHeartbeat> = Vec::new();
        for run in own_runs().await?.iter().rev().take(WATCHED_RUNS) {
            let read = bucket.get::<WriterHeartbeat>(&run.heartbeat()).await;
            if let Ok(heartbeat) = unless_bad_object(read)? {
                heartbeats.push(heartbeat);
            }
        }
        Ok(heartbeats)
    };

    // The first poll is only a baseline, because its heartbeats may be of any age.
    let mut seen = retry_forever(interval, attempt).await;
    loop {
        sleep(interval).await;
        let heartbeats = retry_forever(interval, attempt).await;
        if let Some(new) = heartbeats
            .iter()
            .find(|heartbeat| !seen.contains(heartbeat))
        {
            let reported = Duration::from_millis(new.age_ms);
            age.lock().record_heartbeat(reported, Instant::now());
        }
        // After an empty poll, an old heartbeat that reappears must not count as new.
        if !heartbeats.is_empty() {
            seen = heartbeats;
        }
    }
}
