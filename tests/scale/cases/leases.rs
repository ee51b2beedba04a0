//! Many leases, and one lease with many keys.

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use stele::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use crate::keys::Keys;
use crate::members::{Members, SCRATCH};
use crate::meter::{Cost, Meter};
use crate::support::client::{Client, Rpc};

/// No lease expires during a case.
const TTL_SECONDS: i64 = 3_600;

/// Concurrent calls, so that they share round trips and syncs.
const IN_FLIGHT: usize = 200;

/// Grants, lists and revokes `count` leases.
pub async fn list_of_leases(members: &Members, count: usize) -> Result<Cost> {
    let client = members.client();
    let ids = 1..=count as i64;
    let meter = Meter::start(members).await?;
    call_all(&client, ids.clone().map(grant_request)).await?;
    let leases = client.call(LeaseLeasesRequest {}).await?.leases;
    let mut listed: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
    listed.sort_unstable();
    ensure!(ids.clone().eq(listed), "other leases are listed");
    call_all(&client, ids.map(|id| LeaseRevokeRequest { id })).await?;
    meter.finish().await
}

/// Lists the `count` keys of a lease, and revokes it.
pub async fn keys_of_a_lease(members: &Members, count: usize) -> Result<Cost> {
    let client = members.client();
    let id = client.call(grant_request(0)).await?.id;
    let keys = Keys {
        lease: id,
        ..Keys::new(SCRATCH, count, 16)
    };
    keys.write(&client).await?;
    let meter = Meter::start(members).await?;
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let mut listed = client.call(request).await?.keys;
    listed.sort_unstable();
    let expected = (0..count).map(|number| keys.key(number));
    ensure!(expected.eq(listed), "the lease has other keys");
    client.call(LeaseRevokeRequest { id }).await?;
    keys.check_deleted(&client).await?;
    meter.finish().await
}

fn grant_request(id: i64) -> LeaseGrantRequest {
    LeaseGrantRequest {
        id,
        ttl: TTL_SECONDS,
    }
}

async fn call_all<R: Rpc>(client: &Client, requests: impl Iterator<Item = R>) -> Result<()> {
    let calls = stream::iter(requests).map(|request| client.call(request));
    let _: Vec<R::Response> = calls.buffer_unordered(IN_FLIGHT).try_collect().await?;
    Ok(())
}
