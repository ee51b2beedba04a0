//! Clients that list without a pause, beside an ordinary write whose reply has 1.2 MB.
//!
//! The write's delay is counted in the lists that finish meanwhile, so it does not depend on the
//! speed of the machine.

use std::cell::Cell;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use stele::proto::client::etcdserverpb::RangeRequest;
use stele::proto::client::etcdserverpb::range_request::{SortOrder, SortTarget};
use stele::proto::client::mvccpb::KeyValue;

use crate::keys::Keys;
use crate::members::SCRATCH;
use crate::neighbours::client::OrdinaryClient;
use crate::neighbours::scene::Scene;
use crate::support::client::Client;

/// One transaction replaces all of them. The ordinary watchers get its events.
const CONFIG: Keys = Keys::new("watched/config/", 120, 10_000);

const WRITES: usize = 5;

/// More than the member has threads for long reads.
const LISTERS: usize = 3;

/// A reply that waits once for each operation sees at least 120 lists finish.
const MAX_LISTS_PER_WRITE: usize = 30;

/// The clients ask for the newest of 100,000 keys.
pub async fn sorted_lists(scene: &Scene) -> Result<()> {
    const KEYS: Keys = Keys::new(SCRATCH, 100_000, 50);
    let client = scene.unlimited_client();
    KEYS.write(&client).await?;
    // The first key becomes the newest one.
    client.call(KEYS.put_request(0)).await?;

    let request = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        limit: 1,
        ..KEYS.list_request()
    };
    write_beside_lists(scene, &request, KEYS.first(1)).await
}

/// The clients list 30 MB. One more client asks for that list, and does not read it.
pub async fn large_replies(scene: &Scene) -> Result<()> {
    const KEYS: Keys = Keys::new(SCRATCH, 300, 100_000);
    let client = scene.unlimited_client();
    KEYS.write(&client).await?;

    let _unread = client.stream(KEYS.list_request()).await?;
    write_beside_lists(scene, &KEYS.list_request(), KEYS).await
}

async fn write_beside_lists(scene: &Scene, request: &RangeRequest, expected: Keys) -> Result<()> {
    let lists = Cell::new(0);
    let is_done = Cell::new(false);
    let keep_listing = async |client: Client| {
        while !is_done.get() {
            let reply = client.call(request.clone()).await?;
            expected.check_all(&reply.kvs)?;
            lists.set(lists.get() + 1);
        }
        anyhow::Ok(())
    };
    let listers = (0..LISTERS).map(|_| keep_listing(scene.unlimited_client()));
    let writer = async {
        let written = replace_config(scene, &lists).await;
        is_done.set(true);
        written
    };

    let (listed, written) = tokio::join!(join_all(listers), writer);
    for outcome in listed {
        scene.journal.report("a listing client", outcome);
    }
    written
}

async fn replace_config(scene: &Scene, lists: &Cell<usize>) -> Result<()> {
    let mut client = OrdinaryClient::new(scene);
    let mut current = CONFIG;
    client.replace(current).await?;

    let mut delays = Vec::new();
    for _ in 0..WRITES {
        scene.compactor.wait_for_next().await?;
        // The size tells the versions of a value apart.
        let previous = current;
        current.value_bytes += 1;

        let lists_before = lists.get();
        let puts = client.replace(current).await?.puts;
        delays.push(lists.get() - lists_before);

        let records: Vec<KeyValue> = puts.into_iter().filter_map(|put| put.prev_kv).collect();
        previous.check_all(&records)?;
    }

    println!("  {} lists; during each write: {delays:?}", lists.get());
    delays.sort_unstable();
    let median = delays[WRITES / 2];
    ensure!(
        median <= MAX_LISTS_PER_WRITE,
        "an ordinary write waits for {median} lists"
    );
    Ok(())
}
