//! The load that runs beside every neighbour: gets, swaps, watches, renewals and compactions.
//!
//! Each client has its own connection and task. After a failed call it reports the error and goes on.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::client::{DEADLINE, OrdinaryClient};
use super::scene::Scene;
use super::watcher::{OrdinaryWatcher, prefix_request};
use crate::keys::Keys;
use crate::support::client::keeper::Keeper;
use crate::support::operation::Change;
use crate::support::wait::PATIENCE;

/// The ordinary watchers get all keys with this prefix, so only an [`OrdinaryClient`] may write them.
const WATCHED: &str = "watched/";

/// There are few keys, so that some swaps conflict.
const SWAPPED: Keys = Keys::new("watched/swapped/", 2, 0);

/// One swapping client for each size. stele stores the larger values apart from their keys.
const VALUE_BYTES: [usize; 3] = [20, 500, 5_000];

/// Keeps the load's CPU time small beside the neighbour's.
const SWAP_PAUSE: Duration = Duration::from_millis(100);

const LEASES: usize = 20;

/// Shorter than most neighbours run, so the leases depend on their renewals.
const TTL_SECONDS: i64 = 5;

pub struct Load {
    keeper: Keeper,
    writers: JoinSet<()>,
    stop_writers: CancellationToken,
    watchers: JoinSet<()>,
    /// Changes once, to the revision at which the watchers end.
    last_revision: watch::Sender<i64>,
}

impl Load {
    pub async fn start(scene: &Arc<Scene>) -> Result<Load> {
        let keeper = Keeper::start(std::slice::from_ref(&scene.url), 0, TTL_SECONDS);
        let client = scene.unlimited_client().timeout(DEADLINE);
        keeper.grant_many(&client, LEASES).await?;

        let last_revision = watch::Sender::new(0);
        let mut watchers = JoinSet::new();
        for prev_kv in [false, true] {
            let watcher = OrdinaryWatcher::open(scene, prefix_request(WATCHED, prev_kv)).await?;
            let last = last_revision.subscribe();
            watchers.spawn(keep_watching(scene.clone(), watcher, last));
        }

        let stop = CancellationToken::new();
        let mut writers = JoinSet::new();
        for value_bytes in VALUE_BYTES {
            writers.spawn(keep_swapping(scene.clone(), value_bytes, stop.clone()));
        }
        writers.spawn(keep_compacting(scene.clone(), stop.clone()));

        Ok(Load {
            keeper,
            writers,
            stop_writers: stop,
            watchers,
            last_revision,
        })
    }

    pub async fn finish(self, scene: &Scene) -> Result<()> {
        self.stop_writers.cancel();
        self.writers.join_all().await;

        let leases = check_leases(&self.keeper).await;
        scene.journal.report("the ordinary leases", leases);

        // The watchers must reach one last write, so no event can be missing at the end.
        let put = Change::put(WATCHED, "end", 0);
        let revision = OrdinaryClient::new(scene).write(put).await?;
        self.last_revision.send_replace(revision);
        self.watchers.join_all().await;
        Ok(())
    }
}

async fn keep_watching(
    scene: Arc<Scene>,
    mut watcher: OrdinaryWatcher,
    mut last_revision: watch::Receiver<i64>,
) {
    let outcome = tokio::select! {
        failure = watcher.read_until(&scene, i64::MAX) => failure,
        Ok(()) = last_revision.changed() => {
            let revision = *last_revision.borrow();
            watcher.read_until(&scene, revision).await
        }
    };
    watcher.close(&scene, outcome);
}

async fn keep_swapping(scene: Arc<Scene>, value_bytes: usize, stop: CancellationToken) {
    let mut client = OrdinaryClient::new(&scene);
    let keys = Keys {
        value_bytes,
        ..SWAPPED
    };

    let mut round = 0;
    while !stop.is_cancelled() {
        let outcome = get_and_swap(&mut client, keys, round).await;
        scene.journal.report("a swapping client", outcome);
        tokio::time::sleep(SWAP_PAUSE).await;
        round += 1;
    }
}

async fn get_and_swap(client: &mut OrdinaryClient<'_>, keys: Keys, round: usize) -> Result<()> {
    let key = keys.key(round % keys.count);
    let seen = client.get(key.clone()).await?;
    client.swap(key, seen, keys.value(round)).await
}

async fn keep_compacting(scene: Arc<Scene>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let outcome = scene.compactor.run_round().await;
        scene.journal.report("the compactor", outcome);
    }
}

/// Renews all leases once more. None may be lost, and their stream must never have broken.
pub async fn check_leases(keeper: &Keeper) -> Result<()> {
    let kept = keeper.confirm(PATIENCE).await;
    ensure!(kept.lost == 0 && kept.breaks.is_empty(), "{kept:?}");
    Ok(())
}
