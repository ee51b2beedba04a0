//! The leader writes its age to the bucket, and the other members read it there.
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
        run.bucket
            .put(&name, run.bucket.encode(&name, &heartbeat))
            .await
    };
    loop {
        retry_forever(run.heartbeat_interval / 4, attempt).await;
        sleep(run.heartbeat_interval).await;
    }
}

/// A heartbeat counts only if it was not there at the last look, so no clocks are compared.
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
        let mut found: Vec<WriterHeartbeat> = Vec::new();
        for run in own_runs().await?.iter().rev().take(WATCHED_RUNS) {
            found.extend(
                unless_bad_object(bucket.get::<WriterHeartbeat>(&run.heartbeat()).await)?.ok(),
            );
        }
        Ok(found)
    };
    let mut seen = retry_forever(interval, attempt).await;
    loop {
        sleep(interval).await;
        let found = retry_forever(interval, attempt).await;
        if let Some(new) = found.iter().find(|it| !seen.contains(it)) {
            age.lock()
                .note_heartbeat(Duration::from_millis(new.age_ms), Instant::now());
        }
        if !found.is_empty() {
            seen = found;
        }
    }
}
