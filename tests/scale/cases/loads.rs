//! Writes at full speed through all members. Each member has one connection, with a thread of its own.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::future::try_join_all;
use prost::Message;
use stele::internals::proto::etcdserverpb::WatchResponse;
use stele::proto::client::etcdserverpb::compare::TargetUnion;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    CompactionRequest, PutRequest, ResponseHeader, TxnRequest, WatchRequest,
};
use tokio::task::spawn_blocking;

use super::watches::prev_kv_request;
use crate::connection::{Connection, PREFIX_BYTES, Received};
use crate::frames;
use crate::keys::Keys;
use crate::members::{Members, SCRATCH};
use crate::meter::Meter;
use crate::requests::{put_marker, range_op};
use crate::support::client::Rpc;
use crate::support::requests::{get_request, put_if_unchanged};

/// Kubernetes' updates of 1 KB, with 1,536 in flight. No call may fail.
pub async fn saturation(members: &Members) -> Result<String> {
    const IN_FLIGHT_PER_MEMBER: usize = 512;
    const DURATION: Duration = Duration::from_secs(120);
    let keys = Keys::new(SCRATCH, 30_000, 1_000);
    let meter = Meter::start(members).await?;
    let deadline = Instant::now() + DURATION;
    let mut writers = Vec::new();
    for (member, server) in members.servers().iter().enumerate() {
        let connection = Connection::open(&server.address(), TxnRequest::PATH)?;
        let updates = (member..keys.count).step_by(3);
        let updates = updates.map(|number| Update::new(keys, number)).collect();
        let write = move || compare_and_put(connection, updates, IN_FLIGHT_PER_MEMBER, deadline);
        writers.push(in_thread(write));
    }
    let (writes, ()) = tokio::try_join!(try_join_all(writers), compact_until(members, deadline))?;
    let writes: u32 = writes.iter().sum();
    let cost = meter.finish().await?;
    Ok(format!(
        "{} writes/s, {} µs of CPU each, {} MiB",
        u64::from(writes) / DURATION.as_secs(),
        (cost.cpu / writes).as_micros(),
        cost.peak_bytes >> 20
    ))
}

/// Every 10 s, compacts to the revision of 10 s before, as kube-apiserver does every five minutes.
async fn compact_until(members: &Members, deadline: Instant) -> Result<()> {
    const INTERVAL: Duration = Duration::from_secs(10);
    let client = members.client();
    while Instant::now() + INTERVAL < deadline {
        let next = Instant::now() + INTERVAL;
        // The first compaction needs a revision that is newer than the last case's compaction.
        let header = client.call(put_marker()).await?.header;
        tokio::time::sleep_until(next.into()).await;
        let compaction = CompactionRequest {
            revision: header.context("no header")?.revision,
            physical: false,
        };
        client.call(compaction).await.context("a compaction")?;
    }
    Ok(())
}

/// The compare-and-put of one key. No other writer has this key, so the compare must hold.
struct Update {
    /// Only the compare, with the key's last revision.
    compare: TxnRequest,
    /// The encoded put and get. Protobuf merges them with the compare that precedes them.
    branches: Vec<u8>,
}

impl Update {
    fn new(keys: Keys, number: usize) -> Update {
        let key = keys.key(number);
        let mut request = put_if_unchanged(&key, 0, &keys.value(number));
        request.failure.push(range_op(get_request(key)));
        let compare = TxnRequest {
            compare: std::mem::take(&mut request.compare),
            ..TxnRequest::default()
        };
        Update {
            compare,
            branches: request.encode_to_vec(),
        }
    }
}

/// The first fields of a `TxnResponse`.
#[derive(Message)]
struct Outcome {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

struct Pending {
    update: Update,
    response: Vec<u8>,
}

/// Sends the updates in turn until the deadline. Returns the number of writes.
fn compare_and_put(
    mut connection: Connection,
    mut idle: VecDeque<Update>,
    in_flight: usize,
    deadline: Instant,
) -> Result<u32> {
    let mut pending = HashMap::new();
    let mut writes = 0;
    loop {
        let is_running = Instant::now() < deadline;
        while is_running && pending.len() < in_flight {
            let update = idle.pop_front().expect("there are more keys than calls");
            let id = connection.call(&[&update.compare.encode_to_vec(), &update.branches]);
            let response = Vec::new();
            pending.insert(id, Pending { update, response });
        }
        if pending.is_empty() {
            return Ok(writes);
        }
        let exchanged = connection.exchange(|id, received| {
            match received {
                Received::Data(bytes) => {
                    let call = pending.get_mut(&id).context("an unknown stream")?;
                    call.response.extend_from_slice(bytes);
                }
                Received::End => {
                    let call = pending.remove(&id).context("an unknown stream")?;
                    idle.push_back(call.next_update()?);
                    writes += 1;
                }
            }
            Ok(())
        });
        exchanged.with_context(|| format!("after {writes} writes through one member"))?;
    }
}

impl Pending {
    fn next_update(mut self) -> Result<Update> {
        let message = self.response.get(PREFIX_BYTES..).context("no response")?;
        let outcome = Outcome::decode(message)?;
        ensure!(outcome.succeeded, "a compare failed without a rival");
        let revision = outcome.header.context("no header")?.revision;
        self.update.compare.compare[0].target_union = Some(TargetUnion::ModRevision(revision));
        Ok(self.update)
    }
}

/// Puts of 12 KB with 384 in flight, and a `prev_kv` watcher on each member. The watchers must get
/// all events. Their delay and the CPU time are printed, but not judged.
pub async fn prev_kv_watchers_under_load(members: &Members) -> Result<String> {
    const IN_FLIGHT_PER_MEMBER: usize = 128;
    const PUTS_PER_MEMBER: usize = 10_000;
    const PUTS: usize = 3 * PUTS_PER_MEMBER;
    let keys = Keys::new(SCRATCH, 6_000, 12_000);
    let start_revision = keys.write(&members.client()).await? + 1;
    let meter = Meter::start(members).await?;
    let mut watchers = Vec::new();
    let mut writers = Vec::new();
    for server in members.servers() {
        let connection = watch(&server.address(), keys, start_revision)?;
        let watcher = move || read_events(connection, keys, PUTS);
        watchers.push(in_thread(watcher));
    }
    for (member, server) in members.servers().iter().enumerate() {
        let connection = Connection::open(&server.address(), PutRequest::PATH)?;
        let numbers = (member..keys.count).step_by(3);
        let encode = |number| keys.put_request(number).encode_to_vec();
        let requests: Vec<Vec<u8>> = numbers.map(encode).collect();
        let write = move || put(connection, &requests, IN_FLIGHT_PER_MEMBER, PUTS_PER_MEMBER);
        writers.push(in_thread(write));
    }
    let started = Instant::now();
    let (replies, events) = tokio::try_join!(try_join_all(writers), try_join_all(watchers))?;
    let last_reply = replies.into_iter().max().expect("there are writers");
    let last_event = events.into_iter().max().expect("there are watchers");
    let cost = meter.finish().await?;
    Ok(format!(
        "{:.0} writes/s, {} µs of CPU each, {} MiB; the last event {} ms after the last reply",
        PUTS as f64 / (last_reply - started).as_secs_f64(),
        (cost.cpu / PUTS as u32).as_micros(),
        cost.peak_bytes >> 20,
        last_event.saturating_duration_since(last_reply).as_millis()
    ))
}

/// Sends the requests in turn, `count` in all. Returns the time of the last reply.
fn put(
    mut connection: Connection,
    requests: &[Vec<u8>],
    in_flight: usize,
    count: usize,
) -> Result<Instant> {
    let mut sent = 0;
    let mut answered = 0;
    while answered < count {
        while sent < count.min(answered + in_flight) {
            connection.call(&[&requests[sent % requests.len()]]);
            sent += 1;
        }
        connection.exchange(|_, received| {
            if let Received::End = received {
                answered += 1;
            }
            Ok(())
        })?;
    }
    Ok(Instant::now())
}

fn watch(address: &str, keys: Keys, start_revision: i64) -> Result<Connection> {
    let mut create = prev_kv_request(keys);
    create.start_revision = start_revision;
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut connection = Connection::open(address, WatchRequest::PATH)?;
    connection.call(&[&request.encode_to_vec()]);
    Ok(connection)
}

/// Reads `count` events that each have two values. Returns the time of the last one.
fn read_events(mut connection: Connection, keys: Keys, count: usize) -> Result<Instant> {
    let mut input = BytesMut::new();
    let mut events = 0;
    while events < count {
        connection.exchange(|_, received| match received {
            Received::Data(bytes) => {
                input.extend_from_slice(bytes);
                Ok(())
            }
            Received::End => bail!("the watch stream ended"),
        })?;
        while let Some(message) = take_message(&mut input) {
            let response = WatchResponse::decode(message)?;
            ensure!(!response.canceled, "a watcher was cancelled");
            for event in &response.events {
                ensure!(event.len() > 2 * keys.value_bytes, "an event lacks prev_kv");
            }
            events += response.events.len();
        }
    }
    ensure!(events == count, "{events} events for {count} puts");
    Ok(Instant::now())
}

/// Removes the first gRPC message from `input`, if it is complete.
fn take_message(input: &mut BytesMut) -> Option<Bytes> {
    let len = frames::number(input.get(1..PREFIX_BYTES)?) as usize;
    if input.len() < PREFIX_BYTES + len {
        return None;
    }
    input.advance(PREFIX_BYTES);
    Some(input.split_to(len).freeze())
}

/// Starts `work` when it is first polled. After a failure, it ends with the members' connections.
async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await?
}
