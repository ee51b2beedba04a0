//! Tests the sender against the receiver, over a pipe that can break and corrupt data.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use futures_util::future::join_all;
use raft::eraftpb::{Message, MessageType, SnapshotMetadata};
use tempfile::TempDir;
use tonic::Code;

use super::*;
use crate::cluster::consensus::DriveEvent;
use crate::cluster::consensus::tests::fixture::{
    bootstrap, member_of, message, open_engine, put, until, wait_for,
};
use crate::cluster::consensus::{Events, SnapshotInstaller, SnapshotSource, inbox};
use crate::cluster::peers::transport::{SnapshotOutbox, SnapshotReceiver, wire};
use crate::proto::etcdserverpb::LeaseGrantRequest;
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::{SnapshotChunk, SnapshotFile, SnapshotHeader};
use crate::state::machine::command::{MemberChange, MemberChangeKind};
use crate::state::machine::members::{Identity, Start};
use crate::state::machine::{Body, Command, Machine};
use crate::state::mvcc::{HashKv, Store};
use crate::state::storage::StorageError;
use crate::state::storage::data_dir::FORMAT_VERSION;

const SENDER: u64 = 1;
const RECEIVER: u64 = 2;

/// A member without its threads.
struct Member {
    machine: Machine,
    store: Store,
    outgoing: OutgoingSnapshots,
    incoming: IncomingSnapshots,
    /// The events sent to this member's raft.
    events: Events,
    dir: TempDir,
}

impl Member {
    fn new(id: u64, start: Start) -> Member {
        let dir = bootstrap(id, 2, start);
        let engine = open_engine(dir.path());
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        let (inbox, events) = inbox();
        let settings = TransferSettings {
            outgoing_dir: dir.path().join("outgoing"),
            incoming_dir: dir.path().join("incoming"),
            member_id: id,
        };
        let (outgoing, incoming) =
            open(settings, engine, store.clone(), inbox, Handle::current()).unwrap();
        Member {
            machine,
            store,
            outgoing,
            incoming,
            events,
            dir,
        }
    }

    fn apply(&mut self, body: Body) {
        let index = self.machine.last_applied().index;
        let command = Command {
            body: Some(body),
            ..Command::default()
        };
        let applied = self.machine.apply(index + 1, 2, &command);
        applied.unwrap().unwrap();
        self.machine.commit().unwrap();
    }

    /// Puts values that do not compress.
    fn fill(&mut self, values: usize, value_bytes: usize) {
        for _ in 0..values {
            let mut value = vec![0; value_bytes];
            rand::fill(&mut value[..]);
            self.apply(Body::Put(put(rand::random::<u64>().to_string(), value)));
        }
    }

    fn hash(&self) -> HashKv {
        self.store.hash_kv(0).unwrap()
    }

    /// Asks for a snapshot repeatedly, as raft does, until one is ready.
    async fn offer(&self, to: u64) -> Message {
        let offer = || self.outgoing.offer(to, &SnapshotMetadata::default(), 0);
        let mut message = message(MessageType::MsgSnapshot, SENDER, to, 0);
        message.set_snapshot(wait_for("a checkpoint", offer).await);
        message
    }

    /// Sends the offered snapshot, and returns the outcome that is reported to raft.
    async fn send(&self, term: u64) -> bool {
        let offer = self.offer(RECEIVER).await;
        self.outgoing.clone().send(Message { term, ..offer });
        match self.event().await {
            DriveEvent::SnapshotSent { id: RECEIVER, ok } => ok,
            _ => panic!("another event"),
        }
    }

    /// Waits for the `MsgSnapshot` of a received snapshot.
    async fn message(&self) -> Message {
        match self.event().await {
            DriveEvent::Received(received) => received.take(),
            _ => panic!("another event"),
        }
    }

    async fn event(&self) -> DriveEvent {
        wait_for("an event", || self.events.next()).await
    }

    fn install(&mut self, message: &Message) -> Result<(), StorageError> {
        self.incoming
            .install(&mut self.machine, message.get_snapshot())
    }

    /// The number of received snapshots on disk.
    fn on_disk(&self) -> usize {
        fs::read_dir(self.dir.path().join("incoming")).map_or(0, Iterator::count)
    }

    /// Waits until exactly `count` snapshots are on disk, because removal runs in the background.
    async fn keeps(&self, count: usize) {
        until("a removal", || self.on_disk() == count).await;
    }
}

fn bytes_below(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries
        .map(|entry| match entry.file_type().unwrap().is_dir() {
            true => bytes_below(&entry.path()),
            false => entry.metadata().unwrap().len(),
        })
        .sum()
}

/// A fault that the pipe injects into its first call.
#[derive(Clone, Copy)]
enum Fault {
    None,
    Header(fn(&mut SnapshotHeader)),
    ThirdChunk(fn(&mut SnapshotChunk)),
    BreakAtThirdChunk,
    Panic,
}

struct Pipe {
    to: IncomingSnapshots,
    fault: Fault,
    calls: AtomicUsize,
    /// Total size of the chunks that have left the sender.
    sent_bytes: AtomicU64,
}

impl SnapshotCalls for Arc<Pipe> {
    fn snapshot(&self, _to: u64, parts: mpsc::Receiver<SnapshotPart>) -> Calling {
        let is_first = self.calls.fetch_add(1, Ordering::Relaxed) == 0;
        let fault = if is_first { self.fault } else { Fault::None };
        assert!(!matches!(fault, Fault::Panic), "injected");
        let (pipe, mut chunks) = (self.clone(), 0);
        let parts = ReceiverStream::new(parts).map(move |mut part| {
            if let Some(Part::Chunk(chunk)) = &part.part {
                let bytes = chunk.data.len() as u64;
                pipe.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
                chunks += 1;
            }
            match (fault, &mut part.part, chunks) {
                (Fault::Header(damage), Some(Part::Header(header)), _) => damage(header),
                (Fault::ThirdChunk(damage), Some(Part::Chunk(chunk)), 3) => damage(chunk),
                (Fault::BreakAtThirdChunk, _, 3) => return Err(Status::unavailable("cut")),
                _ => {}
            }
            Ok(part)
        });
        let replies = self.to.receive(SENDER, Box::pin(parts));
        Box::pin(async { Ok(replies) })
    }
}

/// A sender with a megabyte of data, a joining receiver, and the pipe between them.
fn pair(fault: Fault) -> (Member, Member, Arc<Pipe>) {
    let mut sender = Member::new(SENDER, Start::NewCluster);
    let receiver = Member::new(RECEIVER, Start::Joining);
    let pipe = Arc::new(Pipe {
        to: receiver.incoming.clone(),
        fault,
        calls: 0.into(),
        sent_bytes: 0.into(),
    });
    sender.outgoing.call_by(Box::new(pipe.clone()));
    sender.fill(100, 10_000);
    (sender, receiver, pipe)
}

/// A valid header that announces two files.
fn header(from: u64, term: u64, number: u64) -> SnapshotHeader {
    let mut message = message(MessageType::MsgSnapshot, from, RECEIVER, 0);
    message.mut_snapshot().mut_metadata().index = 5;
    message.mut_snapshot().data = TransferKey { from, number }.to_bytes().into();
    let files = ["CURRENT", "LOCK"].map(String::from);
    SnapshotHeader {
        transfer_id: number,
        message: Some(wire::to_wire(Message { term, ..message })),
        files: files.map(|name| SnapshotFile { name, bytes: 1 }).into(),
        data_format: FORMAT_VERSION,
    }
}

/// Begins a call that stays open, and returns its first reply.
async fn call(receiver: &Member, from: u64, header: SnapshotHeader) -> Result<(), Code> {
    let part = Some(Part::Header(header));
    let parts = tokio_stream::once(Ok(SnapshotPart { part })).chain(tokio_stream::pending());
    let mut replies = receiver.incoming.receive(from, Box::pin(parts));
    let reply = replies.next().await.unwrap();
    reply.map(drop).map_err(|status| status.code())
}

/// Raft ignores a snapshot that does not list the receiver, so the leader would keep resending it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_is_not_offered_a_snapshot_from_before_it_joined() {
    let mut sender = Member::new(SENDER, Start::NewCluster);
    let before = sender.offer(RECEIVER).await;
    sender.apply(Body::MemberChange(MemberChange {
        kind: MemberChangeKind::Add as i32,
        member: Some(member_of(3)),
        max_learners: 1,
    }));
    let after = sender.offer(3).await;
    let metadata = after.get_snapshot().get_metadata();
    assert!(metadata.get_conf_state().voters.contains(&3));
    assert!(metadata.index > before.get_snapshot().get_metadata().index);
    // Both receivers share the new checkpoint.
    assert_eq!(sender.offer(RECEIVER).await.snapshot, after.snapshot);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_gets_the_state_of_another() {
    let (mut sender, mut receiver, _) = pair(Fault::None);
    sender.fill(300, 1000);
    sender.apply(Body::LeaseGrant(LeaseGrantRequest { id: 9, ttl: 600 }));
    assert!(receiver.machine.conf().voters.is_empty());
    let message = sender.offer(RECEIVER).await;
    let applied = sender.machine.last_applied();
    let metadata = message.get_snapshot().get_metadata().clone();
    assert_eq!(applied, (metadata.index, metadata.term).into());
    assert_eq!(metadata.get_conf_state().voters, [SENDER, RECEIVER]);
    // Later changes are not in the snapshot.
    let hash = sender.hash();
    sender.fill(10, 100);
    assert!(sender.send(2).await);
    let message = receiver.message().await;
    assert_eq!(message.get_snapshot().get_metadata(), &metadata);

    receiver.install(&message).unwrap();
    assert_eq!(receiver.machine.last_applied(), applied);
    assert_eq!(receiver.hash(), hash);
    let effects = receiver.machine.commit().unwrap();
    let reloaded = effects.reloaded.expect("the install is reported");
    assert_eq!(reloaded.revision, receiver.store.revision());
    assert_eq!(reloaded.leases.len(), 1);
    assert_eq!(receiver.machine.conf().voters, [SENDER, RECEIVER]);
    assert_eq!(receiver.on_disk(), 0);
    assert!(receiver.install(&message).is_err(), "its files have moved");

    // The snapshot is durable, and the receiver keeps its own identity.
    drop((receiver.machine, receiver.store, receiver.outgoing));
    let engine = open_engine(receiver.dir.path());
    let identity = Identity::load(&engine).unwrap().unwrap();
    assert_eq!(identity.member_id, RECEIVER);
    let (machine, store) = Machine::open(engine).unwrap();
    assert_eq!(machine.last_applied(), applied);
    assert_eq!(store.hash_kv(0).unwrap(), hash);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_transfer_starts_over_in_the_current_term() {
    let (sender, mut receiver, _) = pair(Fault::BreakAtThirdChunk);
    assert!(!sender.send(2).await);
    receiver.keeps(0).await;
    assert!(sender.send(3).await);
    let message = receiver.message().await;
    assert_eq!(message.term, 3);
    receiver.install(&message).unwrap();
    assert_eq!(receiver.hash(), sender.hash());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_raft_drops_is_removed_and_can_be_sent_again() {
    let (sender, receiver, _) = pair(Fault::None);
    for term in [2, 3] {
        assert!(sender.send(term).await);
        receiver.keeps(1).await;
        assert_eq!(receiver.message().await.term, term);
        receiver.keeps(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_data_format_is_refused_and_an_earlier_one_is_not() {
    for (fault, is_accepted) in [
        (Fault::Header(|header| header.data_format += 1), false),
        (Fault::Header(|header| header.data_format -= 1), true),
    ] {
        let (sender, _receiver, pipe) = pair(fault);
        assert_eq!(sender.send(2).await, is_accepted);
        assert_eq!(pipe.sent_bytes.load(Ordering::Relaxed) > 0, is_accepted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_or_a_damaged_chunk_is_reported_and_leaves_no_files() {
    let faults = [
        Fault::Panic,
        Fault::ThirdChunk(|chunk| {
            let mut data = chunk.data.to_vec();
            data[7] ^= 1;
            chunk.data = data.into();
        }),
        Fault::ThirdChunk(|chunk| chunk.crc32c ^= 1),
        Fault::ThirdChunk(|chunk| chunk.offset += 1),
        Fault::ThirdChunk(|chunk| chunk.file += 1),
        Fault::ThirdChunk(|chunk| {
            chunk.data = vec![0; CHUNK_BYTES + 1].into();
            chunk.crc32c = crc32c::crc32c(&chunk.data);
        }),
        Fault::ThirdChunk(|chunk| chunk.data.clear()),
    ];
    let check = async |fault| {
        let (sender, receiver, pipe) = pair(fault);
        assert!(!sender.send(2).await);
        assert_eq!(pipe.calls.load(Ordering::Relaxed), 1, "only raft retries");
        receiver.keeps(0).await;
        assert!(receiver.events.next().is_none(), "raft got the snapshot");
    };
    join_all(faults.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_error_ends_a_transfer() {
    let (sender, receiver, _) = pair(Fault::None);
    let obstacle = receiver.dir.path().join("incoming");
    fs::write(&obstacle, "not a directory").unwrap();
    assert!(!sender.send(2).await);
    assert!(receiver.events.next().is_none());
    fs::remove_file(obstacle).unwrap();
    assert!(sender.send(2).await);
    assert!(matches!(receiver.event().await, DriveEvent::Received(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_headers_are_refused() {
    let receiver = Member::new(RECEIVER, Start::Joining);
    let damages: [fn(&mut SnapshotHeader); 9] = [
        |header| header.transfer_id += 1,
        |header| header.message = None,
        |header| header.message.as_mut().unwrap().msg_type = MessageType::MsgAppend as i32,
        |header| header.message.as_mut().unwrap().from = 3,
        |header| header.files.clear(),
        |header| header.files.push(header.files[0].clone()),
        |header| header.files[0].name = "../CURRENT".to_owned(),
        |header| header.files[0].name = String::new(),
        |header| header.files[0].bytes = u64::MAX,
    ];
    for (case, damage) in damages.iter().enumerate() {
        let mut header = header(SENDER, 2, 1);
        damage(&mut header);
        let reply = call(&receiver, SENDER, header).await;
        assert_eq!(reply, Err(Code::InvalidArgument), "case {case}");
        assert_eq!(receiver.on_disk(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_is_received_at_a_time() {
    let receiver = Member::new(RECEIVER, Start::Joining);
    let call = |from, term, number| call(&receiver, from, header(from, term, number));
    assert_eq!(call(SENDER, 2, 1).await, Ok(()));
    let busy = Err(Code::Unavailable);
    assert_eq!(call(SENDER, 2, 2).await, busy);
    assert_eq!(call(3, 2, 1).await, busy);
    assert_eq!(call(3, 3, 1).await, Ok(()), "a later term takes over");
    assert_eq!(call(SENDER, 2, 1).await, busy);
    receiver.keeps(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_few_chunks_of_a_large_snapshot_are_in_memory() {
    let (mut sender, receiver, pipe) = pair(Fault::None);
    sender.fill(64, CHUNK_BYTES);
    let sampling = until("all chunks", || {
        let sent = pipe.sent_bytes.load(Ordering::Relaxed);
        if sent > 0 {
            let stored = bytes_below(&receiver.dir.path().join("incoming"));
            assert!(sent <= stored + 4 * CHUNK_BYTES as u64, "{sent}, {stored}");
        }
        sent > 64 * CHUNK_BYTES as u64
    });
    assert!(tokio::join!(sender.send(2), sampling).0);
}
