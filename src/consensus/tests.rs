//! A single member with a real machine, store and log: stops, crashes, trimming, limits and
//! failures.

mod group;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use tokio::task::JoinSet;

use super::queues::inbox::DriveEvent;
use super::stepped::{MemberParts, Stepped, open_log};
use super::*;
use crate::machine::command::Origin;
use crate::machine::members::{Identity, Start};
use crate::machine::{CommandError, Effects, LeaseChange, Machine};
use crate::mvcc::Store;
use crate::proto::command::Publish;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use crate::storage::{Engine, StorageError};
use crate::wal::{Wal, WalError, WalSettings};

const MEMBER: u64 = 0x8e9e_05c5_2164_694d;

/// Failpoints are global, so only one test at a time may set them.
#[cfg(feature = "failpoints")]
static FAILPOINTS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

struct Member {
    consensus: Consensus,
    threads: Threads,
    store: Store,
    effects: Arc<Mutex<Vec<Seen>>>,
}

/// The effects of one commit.
struct Seen {
    thread: String,
    revision: i64,
    events: usize,
    leases: Vec<LeaseChange>,
}

fn settings(dir: &Path) -> ConsensusSettings {
    ConsensusSettings {
        raft_dir: dir.join("raft"),
        member_id: MEMBER,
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
    }
}

/// Founds a cluster in an empty store. The first member is this one.
fn bootstrap(engine: &Engine, members: &[u64]) {
    if Identity::load(engine).unwrap().is_some() {
        return;
    }
    let identity = Identity {
        cluster_id: 7,
        member_id: members[0],
    };
    let mut members: Vec<_> = members.iter().map(|id| member_of(*id)).collect();
    members.sort_by_key(|member| member.id);
    identity
        .bootstrap(engine, &members, Start::NewCluster)
        .unwrap();
}

fn member_of(id: u64) -> crate::proto::etcdserverpb::Member {
    crate::proto::etcdserverpb::Member {
        id,
        peer_ur_ls: vec![format!("http://member{id}:2380")],
        ..Default::default()
    }
}

fn try_open(settings: ConsensusSettings) -> Result<Member, StartError> {
    let dir = settings.raft_dir.parent().unwrap().join("state");
    let engine = Engine::open(&dir, &crate::storage::Settings::default()).unwrap();
    let engine = Arc::new(engine);
    bootstrap(&engine, &[settings.member_id]);
    let (machine, store) = Machine::open(engine.clone()).unwrap();
    let effects = Arc::new(Mutex::new(Vec::new()));
    let seen = effects.clone();
    let on_effects = move |effects: &Effects| {
        seen.lock().unwrap().push(Seen {
            thread: std::thread::current().name().unwrap().to_owned(),
            revision: effects.revision,
            events: effects.events.len(),
            leases: effects.leases.clone(),
        });
    };
    let (consensus, threads) = start(
        settings,
        machine,
        engine,
        inbox().1,
        Links::none(),
        Box::new(on_effects),
    )?;
    Ok(Member {
        consensus,
        threads,
        store,
        effects,
    })
}

fn open(dir: &Path) -> Member {
    try_open(settings(dir)).unwrap()
}

impl Member {
    /// Waits until a flush has trimmed the log up to `index`.
    async fn trimmed(&self, index: u64) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while self.threads.log.base().0 < index {
            assert!(Instant::now() < deadline, "never trimmed");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn stop(self) {
        tokio::task::spawn_blocking(move || self.threads.stop())
            .await
            .unwrap();
    }

    fn events_seen(&self) -> usize {
        let effects = self.effects.lock().unwrap();
        effects.iter().map(|seen| seen.events).sum()
    }

    fn count(&self, prefix: &str) -> i64 {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let request = RangeRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: end.into(),
            count_only: true,
            ..RangeRequest::default()
        };
        self.store.range(&request).unwrap().count
    }
}

fn put(key: impl Into<String>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into().into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

async fn put_many(consensus: &Consensus, prefix: &str, count: usize, concurrency: usize) {
    let mut clients = JoinSet::new();
    for client in 0..concurrency {
        let (consensus, prefix) = (consensus.clone(), prefix.to_owned());
        clients.spawn(async move {
            for i in (client..count).step_by(concurrency) {
                let request = put(format!("{prefix}{i:06}"), format!("value {i}"));
                consensus.propose(Origin::Anybody, request).await.unwrap();
            }
        });
    }
    clients.join_all().await;
}

/// Copies a running member's files, which is how a kill would leave them.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_leads_in_term_two() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    member.consensus.read_barrier().await.unwrap();
    let status = member.consensus.status();
    assert_eq!((status.leader, status.term), (MEMBER, 2));
    assert!(status.is_leader);
    assert_eq!(
        status.applied_index, 2,
        "the first state, and the first entry"
    );
    member.stop().await;

    let member = open(dir.path());
    member.consensus.read_barrier().await.unwrap();
    assert_eq!(member.consensus.status().term, 3);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_puts_are_all_there_after_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    put_many(&member.consensus, "k/", 1000, 1000).await;
    assert_eq!(member.count("k/"), 1000);
    assert_eq!(member.store.revision(), 1001);
    assert_eq!(
        member.events_seen(),
        1000,
        "watchers are told once of each revision"
    );
    let applied = member.consensus.status().applied_index;
    member.stop().await;

    let member = open(dir.path());
    member.consensus.read_barrier().await.unwrap();
    assert_eq!(member.count("k/"), 1000);
    assert_eq!(member.store.revision(), 1001);
    assert_eq!(member.consensus.status().applied_index, applied + 1);
    assert_eq!(
        member.events_seen(),
        0,
        "nothing is applied again after a stop"
    );
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_puts_are_all_there_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    member.trimmed(2).await;
    put_many(&member.consensus, "k/", 1000, 64).await;
    let crashed = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), crashed.path());
    member.stop().await;

    let member = open(crashed.path());
    // A barrier must not be passed before the log has been applied again.
    member.consensus.read_barrier().await.unwrap();
    assert_eq!(member.count("k/"), 1000);
    assert_eq!(member.store.revision(), 1001);
    let reply = member
        .consensus
        .propose(Origin::Anybody, put("k/more", "v"))
        .await
        .unwrap();
    assert_eq!(reply.header.unwrap().revision, 1002);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_trimmed_and_a_crash_replays_little() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    // Enough for one flush.
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for i in 0..40 {
        let request = put(format!("big/{i:03}"), value.clone());
        member
            .consensus
            .propose(Origin::Anybody, request)
            .await
            .unwrap();
    }
    member.trimmed(32).await;
    // No segment may disappear during the copy.
    member.threads.log.purge().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), crashed.path());
    member.stop().await;

    let member = open(crashed.path());
    member.consensus.read_barrier().await.unwrap();
    assert_eq!(member.count("big/"), 40);
    let replayed = member.events_seen();
    assert!(replayed < 40, "{replayed} applied again");
    member.stop().await;
}

/// As after an upgrade that one member has missed.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_of_a_later_release_stops_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    member
        .consensus
        .propose(Origin::Anybody, put("k", "v"))
        .await
        .unwrap();
    let status = member.consensus.status();
    member.stop().await;

    let mut entry = Entry::default();
    (entry.index, entry.term) = (status.applied_index + 1, status.term);
    // A header, and a field that no command has.
    entry.data = Bytes::from_static(&[0xa2, 0x06, 0x02, 0x08, 0x07, 0xfa, 0x7f, 0x00]);
    let wal = WalSettings::on_disk(&dir.path().join("raft"));
    let log = Wal::open(&wal, MEMBER, status.applied_index, 0)
        .unwrap()
        .unwrap();
    log.write(None, &[entry], None).unwrap();
    drop(log);

    let member = open(dir.path());
    member.consensus.failed().await;
    assert_eq!(member.count("k"), 1);
    let refused = member
        .consensus
        .propose(Origin::Anybody, put("later", ""))
        .await;
    assert_eq!(refused.unwrap_err(), ProposeError::Stopped);
    member.stop().await;
}

/// RocksDB would flush a memtable that slows reads only at the next write.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_in_writing_is_used_to_flush() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let tables = || {
        let files = std::fs::read_dir(dir.path().join("state")).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|end| end == "sst"))
            .count()
    };
    member.trimmed(2).await;
    let tables_before = tables();
    let value = Bytes::from(vec![b'v'; 600 << 10]);
    for key in ["k/1", "k/2", "k/1", "k/2"] {
        let request = put(key, value.clone());
        member
            .consensus
            .propose(Origin::Anybody, request)
            .await
            .unwrap();
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    while tables() <= tables_before {
        assert!(Instant::now() < deadline, "never flushed");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_typed_and_refusals_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let consensus = &member.consensus;
    let grant = LeaseGrantRequest { ttl: 60, id: 7 };
    assert_eq!(
        consensus.propose(Origin::Anybody, grant).await.unwrap().ttl,
        60
    );
    assert_eq!(
        consensus.propose(Origin::Anybody, grant).await.unwrap_err(),
        ProposeError::Rejected(CommandError::LeaseExists)
    );
    let mut with_lease = put("k", "v");
    with_lease.lease = 8;
    assert_eq!(
        consensus
            .propose(Origin::Anybody, with_lease)
            .await
            .unwrap_err(),
        ProposeError::Rejected(CommandError::LeaseNotFound)
    );
    let compaction = CompactionRequest {
        revision: 99,
        physical: false,
    };
    assert_eq!(
        consensus
            .propose(Origin::Anybody, compaction)
            .await
            .unwrap_err(),
        ProposeError::Rejected(CommandError::FutureRevision)
    );
    let revoke = LeaseRevokeRequest { id: 7 };
    consensus.propose_first(revoke).await.unwrap();
    consensus
        .propose(Origin::Anybody, Publish::default())
        .await
        .unwrap();
    assert_eq!(member.store.revision(), 1);
    let changes: Vec<LeaseChange> = {
        let effects = member.effects.lock().unwrap();
        effects
            .iter()
            .flat_map(|seen| seen.leases.clone())
            .collect()
    };
    let [
        LeaseChange::Granted(granted),
        LeaseChange::Revoked { id: 7 },
    ] = changes[..]
    else {
        panic!("{changes:?}");
    };
    assert_eq!((granted.id, granted.ttl_seconds), (7, 60));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_lone_clients_data_is_applied_by_the_drive_loop() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let consensus = &member.consensus;
    // The first entry leaves work in the background.
    put_many(consensus, "first/", 10, 1).await;
    let from = member.effects.lock().unwrap().len();
    put_many(consensus, "k/", 10, 1).await;
    consensus
        .propose(Origin::Anybody, Publish::default())
        .await
        .unwrap();
    let compaction = CompactionRequest {
        revision: 5,
        physical: false,
    };
    consensus
        .propose(Origin::Anybody, compaction)
        .await
        .unwrap();
    let threads: Vec<String> = {
        let effects = member.effects.lock().unwrap();
        let seen = effects[from..].iter();
        seen.map(|seen| seen.thread.clone()).collect()
    };
    let mut expected = vec!["stele-drive"; 10];
    expected.extend(["stele-apply"; 2]);
    assert_eq!(threads, expected);

    // The two threads apply in order.
    put_many(consensus, "many/", 500, 2).await;
    let revisions: Vec<i64> = {
        let effects = member.effects.lock().unwrap();
        effects.iter().map(|seen| seen.revision).collect()
    };
    assert!(revisions.is_sorted());
    assert_eq!(revisions.last(), Some(&member.store.revision()));
    assert_eq!(member.count("many/"), 500);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_is_on_the_encoded_command() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let max = 1_572_864;
    // LIM-1: the command adds some dozens of bytes to the request.
    let fits = put("abc", vec![0; max - 64]);
    member
        .consensus
        .propose(Origin::Anybody, fits)
        .await
        .unwrap();
    let too_large = put("abc", vec![0; max]);
    assert_eq!(
        member
            .consensus
            .propose(Origin::Anybody, too_large)
            .await
            .unwrap_err(),
        ProposeError::TooLarge
    );
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_depth_of_a_transaction_gets_into_the_log_that_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let mut txn = TxnRequest::default();
    let mut refused = 0;
    for _ in 0..100 {
        txn = TxnRequest {
            success: vec![RequestOp {
                request: Some(Op::RequestTxn(txn)),
            }],
            ..TxnRequest::default()
        };
        match member.consensus.propose(Origin::Anybody, txn.clone()).await {
            Ok(_) => assert_eq!(refused, 0),
            Err(error) => {
                assert_eq!(error, ProposeError::TooLarge);
                refused += 1;
            }
        }
    }
    assert!(refused > 0 && refused < 100, "{refused}");
    assert!(!member.consensus.has_failed());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_stop_nothing_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let consensus = member.consensus.clone();
    consensus
        .propose(Origin::Anybody, put("k", "v"))
        .await
        .unwrap();
    member.stop().await;
    let late = consensus.propose(Origin::Anybody, put("k", "v")).await;
    assert_eq!(late.unwrap_err(), ProposeError::Stopped);
    consensus.stopped().await;
    assert!(!consensus.has_failed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_answers_what_is_under_way() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    member.consensus.read_barrier().await.unwrap();
    let mut proposals = JoinSet::new();
    for i in 0..500 {
        let consensus = member.consensus.clone();
        proposals.spawn(async move {
            consensus
                .propose(Origin::Anybody, put(format!("k/{i}"), "v"))
                .await
        });
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    member.stop().await;
    let mut acknowledged = 0;
    while let Some(outcome) = proposals.join_next().await {
        match outcome.unwrap() {
            Ok(_) => acknowledged += 1,
            Err(error) => assert_eq!(error, ProposeError::Stopped),
        }
    }
    let member = open(dir.path());
    member.consensus.read_barrier().await.unwrap();
    assert!(member.count("k/") >= acknowledged);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_or_missing_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    put_many(&member.consensus, "k/", 10, 1).await;
    member.stop().await;

    let mut other = settings(dir.path());
    other.member_id = 5;
    let error = try_open(other).err().expect("another member's log");
    assert!(
        matches!(error, StartError::Log(WalError::OtherMember { .. })),
        "{error}"
    );

    std::fs::remove_dir_all(dir.path().join("raft")).unwrap();
    let error = try_open(settings(dir.path())).err().expect("no log");
    assert!(
        matches!(error, StartError::Log(WalError::NoLog(_))),
        "{error}"
    );
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_lets_nothing_more_through() {
    let _only_one = FAILPOINTS.lock().await;
    for point in ["raft_before_save", "raft_after_save", "apply_before_commit"] {
        let dir = tempfile::tempdir().unwrap();
        let member = open(dir.path());
        let consensus = member.consensus.clone();
        consensus
            .propose(Origin::Anybody, put("k/before", "v"))
            .await
            .unwrap();
        // Failpoints are global, so only this member's threads may fail.
        let drive = member.threads.drive.as_ref().unwrap().thread().id();
        let apply = member.threads.apply.as_ref().unwrap().thread().id();
        let fails = move || {
            let current = std::thread::current().id();
            assert!(current != drive && current != apply, "injected");
        };
        fail::cfg_callback(point, fails).unwrap();
        let outcome = consensus.propose(Origin::Anybody, put("k/at", "v")).await;
        fail::remove(point);
        assert_eq!(outcome.unwrap_err(), ProposeError::Stopped, "{point}");
        consensus.failed().await;
        assert!(consensus.has_failed());
        let later = consensus
            .propose(Origin::Anybody, put("k/after", "v"))
            .await;
        assert_eq!(later.unwrap_err(), ProposeError::Stopped, "{point}");
        member.stop().await;

        let member = open(dir.path());
        member.consensus.read_barrier().await.unwrap();
        // The unacknowledged put may or may not have survived.
        let found = member.count("k/");
        assert!(found == 1 || found == 2, "{point}: {found}");
        member.stop().await;
    }
}

impl Links {
    /// For a member whose peers, if any, are played by the test.
    pub(crate) fn none() -> Links {
        Links {
            transport: Box::new(Nowhere),
            source: Box::new(NoSnapshots),
            installer: Box::new(NoSnapshots),
        }
    }
}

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

/// Drops all messages.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _messages: Vec<Message>) {}

    fn set_peers(&mut self, _peers: &[Peer]) {}
}

/// A follower of member 2 whose threads the test plays.
struct SteppedFollower {
    stepped: Stepped,
    inbox: PeerInbox,
    log: Arc<Wal>,
    _dir: tempfile::TempDir,
}

impl SteppedFollower {
    fn start() -> SteppedFollower {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(
            &dir.path().join("state"),
            &crate::storage::Settings::default(),
        );
        let engine = Arc::new(engine.unwrap());
        bootstrap(&engine, &[MEMBER, 2]);
        let settings = ConsensusSettings {
            catch_up_entries: Some(0),
            ..settings(dir.path())
        };
        let wal = WalSettings {
            unsafe_no_fsync: true,
            ..WalSettings::on_disk(&settings.raft_dir)
        };
        let machine = Machine::open(engine.clone()).unwrap().0;
        let log = open_log(&settings, &wal, &machine, &engine).unwrap();
        let (inbox, events) = inbox();
        let parts = MemberParts {
            machine,
            log: log.clone(),
            events,
            links: Links::none(),
            on_effects: Box::new(|_| {}),
            first_id: 1,
        };
        SteppedFollower {
            stepped: Stepped::start(&settings, parts, |_| {}).unwrap().1,
            inbox,
            log,
            _dir: dir,
        }
    }

    /// Receives an entry, with a commit index that covers the previous one.
    fn follow(&mut self, index: u64, data: Bytes) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.from, message.to, message.term) = (2, MEMBER, 5);
        (message.index, message.commit) = (index - 1, index - 1);
        message.log_term = if index == 2 { 1 } else { 5 };
        let mut entry = Entry::default();
        (entry.index, entry.term, entry.data) = (index, 5, data);
        message.set_entries(vec![entry].into());
        self.inbox.step(message).unwrap();
        self.stepped.drive();
    }

    /// Writes what is queued for the log. Returns whether there was anything.
    fn persist(&mut self) -> bool {
        let has_any = self.stepped.write_log();
        self.stepped.report_persisted();
        self.stepped.drive();
        has_any
    }
}

/// When the log's disk stands still its queue fills up. The drive loop must not
/// wait for room in it: the log writer may be waiting for room in the loop's inbox.
#[test]
fn a_full_log_queue_does_not_hold_up_the_drive_loop() {
    let mut follower = SteppedFollower::start();
    for index in 2..10 {
        follower.follow(index, Bytes::new());
        follower.persist();
        follower.stepped.apply();
    }
    let applied = follower.stepped.machine().applied();
    assert!(applied.0 > 2);
    for index in 10..400 {
        follower.follow(index, Bytes::new());
    }
    follower.stepped.flushed(applied.0);
    follower.stepped.drive();
    follower.stepped.tick();
    assert_eq!(follower.log.base(), applied);
    assert!(follower.persist());
    assert!((200..399).contains(&follower.log.last_index()));
}

#[test]
fn a_follower_queues_only_so_many_bytes_for_applying() {
    const ENTRIES: usize = 24;
    let value = vec![0; threads::apply_queue::CAPACITY_BYTES / ENTRIES];
    let command = crate::machine::Command {
        header: None,
        body: Some(put("k", value).into()),
    };
    let data = Bytes::from(prost::Message::encode_to_vec(&command));
    let mut follower = SteppedFollower::start();
    let persisted = (2..).take(ENTRIES + 5).take_while(|index| {
        follower.follow(*index, data.clone());
        follower.persist()
    });
    // The last one is not committed yet.
    assert_eq!(persisted.count(), ENTRIES + 1);
    follower.stepped.apply();
    follower.stepped.drive();
    assert!(follower.persist(), "applying makes room");
}

#[test]
fn the_outcome_of_a_snapshot_reaches_a_full_inbox() {
    let (inbox, events) = inbox();
    for _ in 0..queues::inbox::CAPACITY {
        inbox.unreachable(2);
    }
    inbox.snapshot_sent(2, true);
    let last = events.receiver.try_iter().last();
    assert!(matches!(
        last,
        Some(DriveEvent::SnapshotSent { id: 2, ok: true })
    ));
}
