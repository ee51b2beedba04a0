//! Reads a server's keys, events, leases and hash, for comparison with a history.

use std::collections::BTreeSet;

use bytes::Bytes;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    HashKvRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, WatchCreateRequest,
    WatchRequest,
};
use stele::proto::client::mvccpb::{Event, KeyValue};
use tonic::Status;

use super::client::Client;
use super::wait::PATIENCE;

/// Selects all keys when used as both `key` and `range_end`.
pub const EVERYTHING: Bytes = Bytes::from_static(b"\0");

/// Returns the store's current revision and all keys at `revision` (0 for the latest).
pub async fn everything(client: &Client, revision: i64) -> Result<(i64, Vec<KeyValue>), String> {
    let request = RangeRequest {
        key: EVERYTHING,
        range_end: EVERYTHING,
        revision,
        ..RangeRequest::default()
    };
    let reply = client.call(request).await;
    let reply = reply.map_err(failed)?;
    let revision = reply.header.map_or(0, |header| header.revision);
    let (count, shown) = (reply.count, reply.kvs.len());
    if usize::try_from(count) != Ok(shown) {
        return Err(format!("count {count} for {shown} keys"));
    }
    Ok((revision, reply.kvs))
}

/// Returns the events with `after < revision <= up_to`, including their previous values.
pub async fn events(client: &Client, after: i64, up_to: i64) -> Result<Vec<Event>, String> {
    if after >= up_to {
        return Ok(Vec::new());
    }
    let create = WatchCreateRequest {
        key: EVERYTHING,
        range_end: EVERYTHING,
        start_revision: after + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut events: Vec<Event> = Vec::new();
    let read = async {
        let mut stream = client.stream(request).await.map_err(failed)?;
        loop {
            let response = stream.message().await.map_err(failed)?;
            let response = response.ok_or("the watch stream has ended")?;
            if response.canceled {
                return Err(format!("the watch was canceled: {response:?}"));
            }
            events.extend(response.events);
            let last = events.last().and_then(|event| event.kv.as_ref());
            if last.is_some_and(|kv| kv.mod_revision >= up_to) {
                return Ok(());
            }
        }
    };
    let timely = tokio::time::timeout(PATIENCE, read).await;
    timely.unwrap_or_else(|_| Err("timed out waiting for events".to_owned()))?;
    Ok(events)
}

pub async fn leases(client: &Client) -> Result<BTreeSet<i64>, String> {
    let reply = client.call(LeaseLeasesRequest {}).await;
    let reply = reply.map_err(failed)?;
    Ok(reply.leases.iter().map(|lease| lease.id).collect())
}

/// The keys of a lease, ascending.
pub async fn keys_of(client: &Client, lease: i64) -> Result<Vec<Bytes>, String> {
    let request = LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    let reply = client.call(request).await;
    let mut keys = reply.map_err(failed)?.keys;
    keys.sort();
    Ok(keys)
}

/// Returns the hash, its revision and the compacted revision. Restarting the server must not change
/// these values.
pub async fn hash(client: &Client) -> Result<(u32, i64, i64), String> {
    let reply = client.call(HashKvRequest { revision: 0 }).await;
    let reply = reply.map_err(failed)?;
    Ok((reply.hash, reply.hash_revision, reply.compact_revision))
}

fn failed(status: Status) -> String {
    format!("a read failed: {status:?}")
}
