//! Neighbours of an ordinary watcher that is 10 MB behind for a moment.
//!
//! The watcher begins to read when a burst of writes is over. The burst has fewer revisions than
//! etcd queues for a stream, so etcd sends each in its own response, even after a compaction.

use std::time::Duration;

use anyhow::{Result, ensure};
use stele::proto::client::etcdserverpb::WatchCreateRequest;

use crate::keys::Keys;
use crate::members::SCRATCH;
use crate::neighbours::client::OrdinaryClient;
use crate::neighbours::scene::Scene;
use crate::neighbours::watcher::{OrdinaryWatcher, WatchStream, prefix_request};
use crate::support::operation::Change;

const JOBS: Keys = Keys::new("jobs/", 50, 200_000);

const ROUNDS: usize = 3;

/// How often another client retries its stale watch in one round.
const RETRIES: usize = 10;

/// Lets a request reach the member, while its response is stuck behind unread events.
const DELIVERY: Duration = Duration::from_millis(200);

/// The burst is compacted. Then watches from an even older revision are created, on the ordinary
/// watcher's stream and by another client. Goroutines that share a Go client also share a stream.
pub async fn stale_watchers(scene: &Scene) -> Result<()> {
    let mut client = OrdinaryClient::new(scene);
    for _ in 0..ROUNDS {
        scene.compactor.wait_for_next().await?;
        let _pause = scene.compactor.pause().await;
        let stale = WatchCreateRequest {
            start_revision: scene.compactor.revision() - 1,
            ..prefix_request(SCRATCH, false)
        };

        let mut watcher = OrdinaryWatcher::open(scene, prefix_request(JOBS.prefix, false)).await?;
        let last = put_jobs(&mut client).await?;
        scene.compactor.compact(last).await?;
        watcher.stream.add(stale.clone())?;
        tokio::time::sleep(DELIVERY).await;

        let (read, retried) = tokio::join!(watcher.read_until(scene, last), retry(scene, stale));
        watcher.close(scene, read);
        retried?;
    }
    Ok(())
}

/// The values are deleted one by one. The events are tiny, but the watcher asks for `prev_kv`.
pub async fn large_deletions(scene: &Scene) -> Result<()> {
    let mut client = OrdinaryClient::new(scene);
    for _ in 0..ROUNDS {
        scene.compactor.wait_for_next().await?;
        let _pause = scene.compactor.pause().await;

        let mut watcher = OrdinaryWatcher::open(scene, prefix_request(JOBS.prefix, true)).await?;
        let mut last = put_jobs(&mut client).await?;
        for number in 0..JOBS.count {
            last = client.write(Change::delete(JOBS.key(number), "")).await?;
        }

        let read = watcher.read_until(scene, last).await;
        watcher.close(scene, read);
    }
    Ok(())
}

/// Returns the last revision.
async fn put_jobs(client: &mut OrdinaryClient<'_>) -> Result<i64> {
    let mut revision = 0;
    for number in 0..JOBS.count {
        let put = Change::put(JOBS.key(number), JOBS.value(number), 0);
        revision = client.write(put).await?;
    }
    Ok(revision)
}

async fn retry(scene: &Scene, stale: WatchCreateRequest) -> Result<()> {
    let client = scene.unlimited_client();
    for _ in 0..RETRIES {
        let mut stream = WatchStream::open(client.watch(), stale.clone()).await?;
        let first = stream.receive().await?;
        ensure!(first.created, "a stale watcher was not created");

        let second = stream.receive().await?;
        let is_compacted = second.canceled && second.compact_revision > stale.start_revision;
        ensure!(is_compacted, "a stale watcher got {second:?}");
    }
    Ok(())
}
