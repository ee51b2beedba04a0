//! Watchers of very large deletions, and many watchers on one stream. All of them read promptly.

use std::collections::HashMap;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use prost::Message as _;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, WatchCreateRequest, WatchRequest,
};
use stele::proto::client::mvccpb::Event;
use stele::proto::client::mvccpb::event::EventType;
// The server's type leaves the events encoded. Decoding millions of them would take minutes.
use stele::internals::proto::etcdserverpb::WatchResponse;
use tonic::client::Grpc;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::keys::Keys;
use crate::members::{LARGE, Members, SCRATCH};
use crate::meter::{Cost, Meter};
use crate::requests::{MARKER, put_marker};
use crate::support::client::{Client, Rpc};
use crate::support::process::Server;
use crate::support::requests::get_request;

/// `watchers` watchers begin 500 revisions in the past.
pub async fn catching_up_on_one_stream(members: &Members, watchers: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, 500, 400);
    let client = members.client();
    let mut revisions = Vec::new();
    for number in 0..keys.count {
        let header = client.call(keys.put_request(number)).await?.header;
        revisions.push(header.context("no header")?.revision);
    }
    let create = WatchCreateRequest {
        start_revision: revisions[0],
        ..watch_request(keys)
    };
    let meter = Meter::start(members).await?;
    let mut watch = Watch::open(&members.servers()[0], create, watchers).await?;
    let events = watch.same_events_for_all(watchers, keys.count).await?;
    for (number, event) in events.into_iter().enumerate() {
        keys.check(number, &Event::decode(event)?.kv.context("no record")?)?;
    }
    meter.finish().await
}

/// `watchers` watchers are up to date when 20,000 keys are deleted.
pub async fn synced_watchers_of_a_deletion(members: &Members, watchers: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, 20_000, 16);
    let client = members.client();
    keys.write(&client).await?;
    let mut watch = Watch::synced(&members.servers()[0], watch_request(keys), watchers).await?;
    let meter = Meter::start(members).await?;
    client.call(keys.delete_request()).await?;
    let events = watch.same_events_for_all(watchers, keys.count).await?;
    for (number, event) in events.into_iter().enumerate() {
        decode_deletion(keys, number, event)?;
    }
    meter.finish().await
}

/// `count` keys are deleted, and their history is compacted at once.
pub async fn deletion_then_compaction(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, 200);
    remove_then_compact(members, keys, keys.delete_request()).await
}

/// A lease with `count` keys is revoked, and their history is compacted at once.
pub async fn revocation_then_compaction(members: &Members, count: usize) -> Result<Cost> {
    let grant = LeaseGrantRequest { id: 0, ttl: 3_600 };
    let id = members.client().call(grant).await?.id;
    let keys = Keys {
        lease: id,
        ..Keys::new(SCRATCH, count, 200)
    };
    remove_then_compact(members, keys, LeaseRevokeRequest { id }).await
}

async fn remove_then_compact(members: &Members, keys: Keys, removal: impl Rpc) -> Result<Cost> {
    let client = members.client();
    keys.write(&client).await?;
    let mut watch = Watch::synced(&members.servers()[0], prev_kv_request(keys), 1).await?;
    let meter = Meter::start(members).await?;
    let write = async {
        client.call(removal).await?;
        compact_to_a_new_revision(&client).await
    };
    tokio::try_join!(write, watch.check_previous_values(keys, false))?;
    meter.finish().await
}

async fn compact_to_a_new_revision(client: &Client) -> Result<()> {
    let header = client.call(put_marker()).await?.header;
    let compaction = CompactionRequest {
        revision: header.context("no header")?.revision,
        physical: false,
    };
    client.call(compaction).await?;
    Ok(())
}

/// `count` values of 1 MB are deleted, while each member has a `prev_kv` watcher of another key.
pub async fn unrelated_prev_kv(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, LARGE.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let create = WatchCreateRequest {
        key: MARKER.into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let mut watches = Vec::new();
    for server in members.servers() {
        watches.push(Watch::synced(server, create.clone(), 1).await?);
    }
    let meter = Meter::start(members).await?;
    client.call(keys.delete_request()).await?;
    keys.check_deleted(&client).await?;
    client.call(put_marker()).await?;
    for watch in &mut watches {
        let event = watch.same_events_for_all(1, 1).await?.remove(0);
        let record = Event::decode(event)?.kv.context("no record")?;
        ensure!(record.key == MARKER, "a watcher got another key's event");
    }
    meter.finish().await
}

/// `count` values of 1 MB are deleted, and a watcher gets them all.
pub async fn prev_kv_in_fragments(members: &Members, count: usize) -> Result<Cost> {
    watch_large_values(members, count, true).await
}

/// The same, in one response that is larger than the cap (WAT-33).
pub async fn prev_kv_in_one_response(members: &Members, count: usize) -> Result<Cost> {
    watch_large_values(members, count, false).await
}

async fn watch_large_values(members: &Members, count: usize, fragment: bool) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, LARGE.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let create = WatchCreateRequest {
        fragment,
        ..prev_kv_request(keys)
    };
    let mut watch = Watch::synced(&members.servers()[0], create, 1).await?;
    let meter = Meter::start(members).await?;
    let delete = async { Ok(client.call(keys.delete_request()).await?) };
    tokio::try_join!(delete, watch.check_previous_values(keys, fragment))?;
    meter.finish().await
}

fn watch_request(keys: Keys) -> WatchCreateRequest {
    WatchCreateRequest {
        key: keys.key(0),
        range_end: keys.key(keys.count),
        ..WatchCreateRequest::default()
    }
}

pub fn prev_kv_request(keys: Keys) -> WatchCreateRequest {
    WatchCreateRequest {
        prev_kv: true,
        ..watch_request(keys)
    }
}

fn decode_deletion(keys: Keys, number: usize, event: Bytes) -> Result<Event> {
    let event = Event::decode(event)?;
    let record = event.kv.as_ref().context("no record")?;
    let is_expected = event.r#type() == EventType::Delete && record.key == keys.key(number);
    ensure!(is_expected, "event {number} is not that key's deletion");
    Ok(event)
}

/// One stream, on a connection of its own.
struct Watch(Streaming<WatchResponse>);

impl Watch {
    /// Asks for `watchers` equal watchers.
    async fn open(server: &Server, create: WatchCreateRequest, watchers: usize) -> Result<Watch> {
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let requests = stream::iter(vec![request; watchers]).chain(stream::pending());
        let mut grpc = Grpc::new(server.channel()).max_decoding_message_size(usize::MAX);
        grpc.ready().await?;
        let path = PathAndQuery::from_static(WatchRequest::PATH);
        let responses = grpc.streaming(Request::new(requests), path, ProstCodec::default());
        Ok(Watch(responses.await?.into_inner()))
    }

    /// Also waits until the member has applied all earlier writes, and has created the watchers.
    async fn synced(server: &Server, create: WatchCreateRequest, watchers: usize) -> Result<Watch> {
        server.client().insist(get_request(MARKER)).await?;
        let mut watch = Watch::open(server, create, watchers).await?;
        for _ in 0..watchers {
            ensure!(watch.next().await?.created, "a watcher was not created");
        }
        Ok(watch)
    }

    async fn next(&mut self) -> Result<WatchResponse> {
        let response = self.0.message().await?.context("the watch stream ended")?;
        ensure!(
            !response.canceled,
            "a watcher was cancelled: compacted to {}, reason {:?}",
            response.compact_revision,
            response.cancel_reason
        );
        Ok(response)
    }

    /// Reads until each watcher has got `count` events. They must be the same for all.
    async fn same_events_for_all(&mut self, watchers: usize, count: usize) -> Result<Vec<Bytes>> {
        let mut events = Vec::new();
        let mut received: HashMap<i64, usize> = HashMap::new();
        let mut missing = watchers * count;
        while missing > 0 {
            let response = self.next().await?;
            let position = received.entry(response.watch_id).or_default();
            for event in response.events {
                ensure!(*position < count, "a watcher got too many events");
                match events.get(*position) {
                    Some(known) => ensure!(*known == event, "two watchers got different events"),
                    None => events.push(event),
                }
                *position += 1;
                missing -= 1;
            }
        }
        Ok(events)
    }

    /// Reads one revision, which must delete all keys and have their previous values.
    async fn check_previous_values(&mut self, keys: Keys, may_fragment: bool) -> Result<()> {
        let mut previous = Vec::new();
        loop {
            let response = self.next().await?;
            for event in response.events {
                let number = previous.len();
                let record = decode_deletion(keys, number, event)?.prev_kv;
                previous.push(record.with_context(|| format!("event {number} lacks prev_kv"))?);
            }
            if !response.fragment {
                return keys.check_all(&previous);
            }
            ensure!(may_fragment, "the watcher did not ask for fragments");
        }
    }
}
