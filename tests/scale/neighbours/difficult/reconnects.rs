//! Many watchers that resume at once, as after a network failure.
//!
//! Compactions pause while the watchers need the history, because etcd would cancel them too.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use stele::proto::client::etcdserverpb::WatchCreateRequest;

use crate::keys::Keys;
use crate::members::SCRATCH;
use crate::meter::cpu_of;
use crate::neighbours::scene::Scene;
use crate::neighbours::watcher::{WatchStream, check_not_cancelled};
use crate::requests::{nest, put_op};
use crate::run::{ATTEMPTS, SCALE, judge};
use crate::support::process::Program;

/// The number of events that each watcher has missed.
const VERSIONS: usize = 40;

const VALUE_BYTES: usize = 900;
const KEYS_PER_REVISION: usize = 50;

/// Fits the usual limit of 1,024 open files.
const CONNECTIONS: usize = 500;
const ROUNDS: usize = 3;

const USUAL_WATCHERS: usize = 300;

/// Many clients connect at once, resume one watcher each, and disconnect at once.
pub async fn mass_reconnect(scene: &Scene) -> Result<()> {
    let keys = Keys::new(SCRATCH, CONNECTIONS, VALUE_BYTES);
    for _ in 0..ROUNDS {
        scene.compactor.wait_for_next().await?;
        let _pause = scene.compactor.pause().await;
        let start = write_history(scene, keys).await?;

        let clients = (0..keys.count).map(|number| resume(scene, keys, number..number + 1, start));
        try_join_all(clients).await?;
    }
    Ok(())
}

/// One stream resumes a watcher for each of many keys. All clients share the thread that catches
/// up, so its CPU time must grow linearly.
pub async fn mass_resume(scene: &Scene) -> Result<()> {
    let _pause = scene.compactor.pause().await;
    let keys = Keys::new(SCRATCH, USUAL_WATCHERS, VALUE_BYTES);
    let start = write_history(scene, keys).await?;
    let usual = measure(scene, keys, start).await?;

    let keys = Keys::new(SCRATCH, SCALE * USUAL_WATCHERS, VALUE_BYTES);
    let start = write_history(scene, keys).await?;
    if scene.program == Program::Etcd {
        // etcd's CPU time grows faster than the bound, so only its events are checked.
        measure(scene, keys, start).await?;
        return Ok(());
    }

    // Other work on the machine only ever adds CPU time.
    let mut attempt = 1;
    loop {
        let large = measure(scene, keys, start).await?;
        let verdict = judge(usual, large);
        if verdict.is_ok() || attempt == ATTEMPTS {
            return verdict;
        }
        attempt += 1;
    }
}

/// The member's CPU time while one stream resumes the watchers of all keys.
async fn measure(scene: &Scene, keys: Keys, start_revision: i64) -> Result<Duration> {
    let before = cpu_of(scene.process_id)?;
    resume(scene, keys, 0..keys.count, start_revision).await?;
    let cpu = cpu_of(scene.process_id)? - before;
    println!("  {} watchers took {cpu:?} of CPU time", keys.count);
    Ok(cpu)
}

/// Writes all versions of the keys, from version 1. Returns the revision to resume from.
async fn write_history(scene: &Scene, keys: Keys) -> Result<i64> {
    let client = scene.unlimited_client();
    let deletion = client.call(keys.delete_request()).await?;
    let start_revision = deletion.header.context("no header")?.revision + 1;

    for _ in 0..VERSIONS {
        for first in (0..keys.count).step_by(KEYS_PER_REVISION) {
            let numbers = first..keys.count.min(first + KEYS_PER_REVISION);
            let puts = numbers.map(|number| put_op(keys.put_request(number)));
            client.call(nest(puts.collect())).await?;
        }
    }
    Ok(start_revision)
}

/// Resumes one watcher for each number on a new connection, and checks all their events. Returns
/// the stream, which keeps the connection open.
async fn resume(
    scene: &Scene,
    keys: Keys,
    numbers: Range<usize>,
    start_revision: i64,
) -> Result<WatchStream> {
    let create = |number| WatchCreateRequest {
        key: keys.key(number),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let stub = scene.unlimited_client().watch();
    let mut stream = WatchStream::open(stub, create(numbers.start)).await?;
    for number in numbers.clone().skip(1) {
        stream.add(create(number))?;
    }

    // A stream numbers its watchers from 0.
    let mut versions = vec![0; numbers.len()];
    let mut events = 0;
    while events < VERSIONS * numbers.len() {
        let response = stream.receive().await?;
        check_not_cancelled(&response)?;
        let id = usize::try_from(response.watch_id)?;
        let version = versions.get_mut(id).context("an unknown watch id")?;

        for event in response.events {
            let record = event.kv.context("no record")?;
            keys.check(numbers.start + id, &record)?;
            *version += 1;
            ensure!(record.version == *version, "version {version} is missing");
            events += 1;
        }
    }
    Ok(stream)
}
