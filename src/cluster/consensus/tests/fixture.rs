//! Members, messages and mocks that the tests of consensus share.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::cluster::consensus::*;
use crate::formats::entries::EntryDecoder;
use crate::formats::wal::Losses;
use crate::proto::etcdserverpb::{Member as MemberRow, PutRequest, RangeRequest};
use crate::proto::mvccpb::KeyValue;
use crate::state::machine::command::{Origin, Request};
use crate::state::machine::members::{Identity, Start};
use crate::state::machine::{Effects, LeaseChange, Machine};
use crate::state::mvcc::Store;
use crate::state::storage::{self, Engine, StorageError, copy_dir};

/// Polls `check` until it returns a value. The timeout is long, to allow for busy machines.
pub(crate) async fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(result) = check() {
            return result;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(())).await;
}

/// A message of term 2.
pub(crate) fn message(kind: MessageType, from: u64, to: u64, index: u64) -> Message {
    Message {
        msg_type: kind,
        from,
        to,
        index,
        term: 2,
        ..Message::default()
    }
}

/// Adds an entry with the index `message.index + 1`.
pub(crate) fn with_entry(mut message: Message, data: impl Into<Bytes>) -> Message {
    message.entries.push(Entry {
        index: message.index + 1,
        term: message.term,
        data: data.into(),
        ..Entry::default()
    });
    message
}

pub(crate) fn put(key: impl Into<String>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into().into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

pub(crate) fn member_of(id: u64) -> MemberRow {
    MemberRow {
        id,
        peer_ur_ls: vec![format!("http://member{id}:2380")],
        ..Default::default()
    }
}

/// Opens the log, and starts the threads as a node does.
pub(crate) fn start(
    settings: ConsensusSettings,
    machine: Machine,
    engine: Arc<Engine>,
    events: Events,
    links: Links,
    on_effects: Box<dyn FnMut(&Effects) + Send>,
) -> Result<(Consensus, Threads), ConsensusStartError> {
    let log = open_log(
        &settings,
        &settings.wal(),
        &machine,
        &engine,
        0,
        Losses::Accepted,
    )?;
    let parts = MemberParts {
        machine,
        engine,
        turns: None,
        log,
        events,
        links,
        on_effects,
        first_id: rand::random(),
    };
    crate::cluster::consensus::start(DriveRuntime::new().unwrap(), &settings, parts)
}

pub(crate) fn settings(dir: &Path, member_id: u64) -> ConsensusSettings {
    ConsensusSettings {
        raft_dir: dir.join("raft"),
        member_id,
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        max_request_bytes: 1_572_864,
        slow_apply: Duration::from_secs(1),
        unsafe_no_fsync: false,
        pre_vote: true,
        initial_election_tick_advance: true,
        is_forced_new: false,
        entries_per_flush: ENTRIES_PER_FLUSH,
        catch_up_entries: None,
        decoder: EntryDecoder::default(),
        applies_before_sync: false,
        memory_bytes: None,
    }
}

pub(crate) fn open_engine(dir: &Path) -> Arc<Engine> {
    Arc::new(Engine::open(&dir.join("state"), &storage::Settings::default()).unwrap())
}

/// The directory of a new member, in a cluster of the members 1 to `size`.
pub(crate) fn bootstrap(member_id: u64, size: u64, start: Start) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity {
        cluster_id: 7,
        member_id,
    };
    let members: Vec<_> = (1..=size).map(member_of).collect();
    let engine = open_engine(dir.path());
    identity.bootstrap(&engine, &members, start).unwrap();
    dir
}

/// A client's access to a member.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) consensus: Consensus,
    pub(super) store: Store,
}

impl Client {
    pub(super) async fn propose<R: Request>(&self, request: R) -> Result<R::Reply, ProposeError> {
        self.consensus.propose(Origin::Anybody, request).await
    }

    pub(super) async fn put(&self, key: &str, value: &str) {
        self.propose(put(key, value.to_owned())).await.unwrap();
    }

    pub(super) async fn put_many(&self, prefix: &str, count: usize, concurrency: usize) {
        let mut clients = JoinSet::new();
        for first in 0..concurrency {
            let (client, prefix) = (self.clone(), prefix.to_owned());
            clients.spawn(async move {
                for i in (first..count).step_by(concurrency) {
                    client.put(&format!("{prefix}{i:06}"), "v").await;
                }
            });
        }
        clients.join_all().await;
    }

    /// The values of all keys with this prefix, without a read barrier.
    pub(super) fn values(&self, prefix: &str) -> Vec<Bytes> {
        let request = RangeRequest {
            key: prefix.to_owned().into(),
            range_end: storage::keys::prefix_end(prefix.as_bytes()).unwrap().into(),
            ..RangeRequest::default()
        };
        let records = self.store.range(&request).unwrap().kvs.into_iter();
        records
            .map(|kv| KeyValue::decode(kv).unwrap().value)
            .collect()
    }

    /// Checks a key with a linearizable read.
    pub(super) async fn expect(&self, key: &str, value: &str) {
        self.consensus.read_barrier().await.unwrap();
        assert_eq!(self.values(key), [value]);
    }
}

/// A member with a real state machine, store, log and threads. Dropping it stops it.
pub(super) struct Member {
    pub(super) client: Client,
    threads: Option<Threads>,
    pub(super) commits: Arc<Mutex<Vec<Commit>>>,
    pub(super) dir: Arc<TempDir>,
}

/// The effects of one commit, and the thread that made it.
pub(super) struct Commit {
    pub(super) thread: String,
    pub(super) revision: i64,
    pub(super) events: usize,
    pub(super) leases: Vec<LeaseChange>,
}

impl Member {
    pub(super) fn start(
        dir: &Arc<TempDir>,
        settings: ConsensusSettings,
        connect: impl FnOnce(PeerInbox, Arc<Engine>) -> Links,
    ) -> Result<Member, ConsensusStartError> {
        let engine = open_engine(dir.path());
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        let commits = Arc::new(Mutex::new(Vec::new()));
        let seen = commits.clone();
        let on_effects = Box::new(move |effects: &Effects| {
            seen.lock().push(Commit {
                thread: thread::current().name().unwrap().to_owned(),
                revision: effects.revision,
                events: effects.events.len(),
                leases: effects.leases.clone(),
            });
        });
        let (inbox, events) = inbox();
        let links = connect(inbox, engine.clone());
        let (consensus, threads) = start(settings, machine, engine, events, links, on_effects)?;
        Ok(Member {
            client: Client { consensus, store },
            threads: Some(threads),
            commits,
            dir: dir.clone(),
        })
    }

    pub(super) fn threads(&self) -> &Threads {
        self.threads.as_ref().unwrap()
    }

    /// Stops the member and returns its directory.
    pub(super) fn stop(self) -> Arc<TempDir> {
        self.dir.clone()
    }

    /// Stops the member, and returns a copy of its files as `kill -9` would have left them.
    pub(super) fn crash(self) -> Arc<TempDir> {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.dir.path(), copy.path());
        Arc::new(copy)
    }
}

impl Deref for Member {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // After a failed assertion, the threads may be stuck.
        if !thread::panicking() {
            self.threads.take().unwrap().stop();
        }
    }
}

impl Links {
    /// Links that drop all messages. The test simulates any peers itself.
    pub(crate) fn none() -> Links {
        Links {
            transport: Box::new(Nowhere),
            source: Box::new(NoSnapshots),
            installer: Box::new(NoSnapshots),
        }
    }
}

/// For tests in which no member needs a snapshot.
pub(crate) struct NoSnapshots;

impl SnapshotSource for NoSnapshots {
    fn offer(&self, _: u64, _: &SnapshotMetadata, _: u64) -> Option<Snapshot> {
        None
    }
}

impl SnapshotInstaller for NoSnapshots {
    fn install(&mut self, _: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError> {
        panic!("unexpected snapshot {:?}", snapshot.get_metadata());
    }
}

/// Offers a snapshot that has the applied index and contains no data.
pub(crate) struct AppliedSnapshot;

impl SnapshotSource for AppliedSnapshot {
    fn offer(&self, _to: u64, current: &SnapshotMetadata, _truncated: u64) -> Option<Snapshot> {
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(current.clone());
        Some(snapshot)
    }
}

/// Drops all messages.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _messages: Vec<Message>) {}

    fn set_peers(&mut self, _peers: &[Peer], _removed: &[u64]) {}
}
