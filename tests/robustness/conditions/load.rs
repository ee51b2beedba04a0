//! The load beside a [`Trial`](crate::trial::Trial)'s own writers, readers and watchers: locks,
//! watches that stay open, and reads of data that is rarely used.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rand::Rng as _;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest};
use stele::proto::client::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::sleep;
use tonic::Status;

use super::scene::{Scene, key};
use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::requests::{get_request, op, txn_request};
use crate::support::settings::random;

/// The *stock* is 4 MB of keys that are written once and then only read.
pub const STOCK_KEYS: usize = 500;
pub const STOCK_VALUE_BYTES: usize = 8_000;

/// The pause before a client tries again after an error.
const RETRY: Duration = Duration::from_millis(500);

/// Runs each part of the load on each healthy member, until the scene stops.
pub async fn run(scene: &Scene<'_>) {
    let holders = &Cell::new(0);
    let on_member = |member| async move {
        let client = scene.client(member);
        tokio::join!(
            contend(scene, member, holders),
            scene.stop.run_until_cancelled(watch(scene, &client)),
            read_stock(scene, member),
        );
    };
    join_all(scene.healthy.iter().copied().map(on_member)).await;
}

pub fn stock_key(number: usize) -> Bytes {
    key(&format!("stock/{number:03}"))
}

pub async fn write_stock(client: &Client) {
    const KEYS_PER_TXN: usize = 50;
    for first in (0..STOCK_KEYS).step_by(KEYS_PER_TXN) {
        let put = |number| {
            // Random bytes, so that compression does not make the stock fit into a cache.
            let mut value = vec![0_u8; STOCK_VALUE_BYTES];
            rand::fill(&mut value[..]);
            op(&Change::put(stock_key(number), value, 0))
        };
        let puts = (first..first + KEYS_PER_TXN).map(put);
        client.must(txn_request(puts)).await;
    }
}

async fn read_stock(scene: &Scene<'_>, member: usize) {
    const PAUSE: Duration = Duration::from_millis(50);
    let client = scene.client(member);
    let mut random = random(scene.scale.seed + member as u64);
    while !scene.stop.is_cancelled() {
        let key = stock_key(random.random_range(0..STOCK_KEYS));
        let response = scene.call(&client, get_request(key.clone())).await;
        if response.is_some_and(|response| response.kvs.is_empty()) {
            let violation = format!("an acknowledged write is lost: {key:?}");
            scene.tally.borrow_mut().violations.push(violation);
        }
        sleep(PAUSE).await;
    }
}

/// Watches the key of the trial's probe forever, and counts each time that the watch ends. The
/// trial's own watchers check the events, but they reconnect at will and hide breaks.
pub async fn watch(scene: &Scene<'_>, client: &Client) -> Infallible {
    let create = WatchCreateRequest {
        key: "probe".into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    loop {
        let follow = async {
            let mut responses = client.stream(request.clone()).await?;
            while let Some(response) = responses.message().await? {
                if response.canceled {
                    return Ok(format!("canceled: {}", response.cancel_reason));
                }
            }
            Ok::<_, Status>("the server ended the stream".to_owned())
        };
        let reason = follow.await.unwrap_or_else(|end| end.message().to_owned());
        scene.tally.borrow_mut().broken_watches.push(reason);
        sleep(RETRY).await;
    }
}

/// Takes one lock again and again. Its lease is renewed on the stream of all the other leases.
///
/// A call that has failed may still take or release the lock later. So after a failure the client
/// lets its lease expire, and continues on the next member with a new one.
async fn contend(scene: &Scene<'_>, first_member: usize, holders: &Cell<usize>) {
    let members = scene.healthy.iter().copied().cycle();
    for member in members.skip_while(|member| *member != first_member) {
        if scene.stop.is_cancelled() {
            return;
        }
        let client = scene.client(member);
        match scene.keeper.grant(&client).await {
            Ok(id) => {
                while !scene.stop.is_cancelled() && hold(scene, &client, id, holders).await {}
                scene.keeper.release(id);
            }
            Err(status) => {
                scene.fail("LeaseGrant", &status);
                sleep(RETRY).await;
            }
        }
    }
}

/// Locks, waits and unlocks. Returns false if a call has failed.
async fn hold(scene: &Scene<'_>, client: &Client, lease: i64, holders: &Cell<usize>) -> bool {
    /// Long enough for the other clients to arrive while the lock is held.
    const HOLD: Duration = Duration::from_millis(200);
    let name = key("lock");
    let Some(locked) = scene.call(client, LockRequest { name, lease }).await else {
        return false;
    };
    scene.tally.borrow_mut().locks += 1;
    if holders.replace(holders.get() + 1) > 0 {
        let violation = "a lock is held twice".to_owned();
        scene.tally.borrow_mut().violations.push(violation);
    }
    sleep(HOLD).await;
    holders.set(holders.get() - 1);
    let unlock = UnlockRequest { key: locked.key };
    scene.call(client, unlock).await.is_some()
}
