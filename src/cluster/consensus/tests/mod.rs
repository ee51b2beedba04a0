//! Tests a single member with a real machine, store and log: stops, crashes, trimming, limits and
//! failures.

pub(crate) mod fixture;
mod group;
mod refusals;
mod stalls;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::queues::inbox::DriveEvent;
use super::stepped::Stepped;
use super::*;
use crate::formats::wal::Losses;
use crate::formats::wal::{Wal, WalError, WalSettings};
use crate::proto::command::Publish;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RequestOp, TxnRequest,
};
use crate::state::machine::command::Origin;
use crate::state::machine::members::Start;
use crate::state::machine::{Command, CommandError, LeaseChange, Machine};
#[cfg(feature = "failpoints")]
use crate::state::mvcc::Store;
use fixture::*;

const MEMBER: u64 = 1;

/// Failpoints are global, so only one test at a time may set them.
#[cfg(feature = "failpoints")]
static FAILPOINTS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn try_open(dir: &Arc<TempDir>, id: u64) -> Result<Member, ConsensusStartError> {
    Member::start(dir, settings(dir.path(), id), |_, _| Links::none())
}

/// Starts a single member. Its first read barrier must wait until it has applied its log.
async fn open(dir: Arc<TempDir>) -> Member {
    let member = try_open(&dir, MEMBER).unwrap();
    member.consensus.read_barrier().await.unwrap();
    member
}

async fn new_member() -> Member {
    open(bootstrap(MEMBER, 1, Start::NewCluster).into()).await
}

impl Member {
    /// Waits until a flush has trimmed the log up to `index`.
    async fn trimmed(&self, index: u64) {
        until("a trim", || self.threads().log.base().index >= index).await;
    }

    fn events_seen(&self) -> usize {
        self.commits.lock().iter().map(|commit| commit.events).sum()
    }
}

fn compaction(revision: i64) -> CompactionRequest {
    CompactionRequest {
        revision,
        physical: false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_leads_in_term_two() {
    let member = new_member().await;
    let status = member.consensus.status();
    assert_eq!((status.leader, status.term), (MEMBER, 2));
    assert!(status.is_leader);
    assert_eq!(status.applied_index, 2, "bootstrap and the leader's entry");

    let member = open(member.stop()).await;
    assert_eq!(member.consensus.status().term, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_puts_are_all_there_after_a_stop() {
    let member = new_member().await;
    member.put_many("k/", 1000, 1000).await;
    assert_eq!(member.values("k/").len(), 1000);
    assert_eq!(member.store.revision(), 1001);
    assert_eq!(member.events_seen(), 1000);
    let applied = member.consensus.status().applied_index;

    let member = open(member.stop()).await;
    assert_eq!(member.values("k/").len(), 1000);
    assert_eq!(member.store.revision(), 1001);
    assert_eq!(member.consensus.status().applied_index, applied + 1);
    assert_eq!(member.events_seen(), 0, "entries were applied again");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_puts_are_all_there_after_a_crash() {
    let member = new_member().await;
    member.trimmed(2).await;
    member.put_many("k/", 1000, 64).await;
    let member = open(member.crash()).await;
    assert_eq!(member.values("k/").len(), 1000);
    assert_eq!(member.store.revision(), 1001);
    let reply = member.propose(put("k/more", "v")).await.unwrap();
    assert_eq!(reply.header.unwrap().revision, 1002);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_trimmed_and_a_crash_replays_little() {
    let member = new_member().await;
    // The store is flushed after 32 MB.
    let value = "v".repeat(1 << 20);
    for i in 0..40 {
        member.put(&format!("big/{i:03}"), &value).await;
    }
    member.trimmed(32).await;
    // Purge first, so that no segment is deleted while `crash` copies the directory.
    member.threads().log.purge().unwrap();
    let member = open(member.crash()).await;
    assert_eq!(member.values("big/").len(), 40);
    let replayed = member.events_seen();
    assert!(replayed < 40, "{replayed} applied again");
}

/// A member that has missed an upgrade can receive a command that it does not know.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_of_a_later_release_stops_the_member() {
    let member = new_member().await;
    member.propose(put("k", "v")).await.unwrap();
    let status = member.consensus.status();
    let dir = member.stop();

    let mut entry = Entry::default();
    (entry.index, entry.term) = (status.applied_index + 1, status.term);
    // This encodes a header, followed by a field number that this release does not know.
    entry.data = Bytes::from_static(&[0xa2, 0x06, 0x02, 0x08, 0x07, 0xfa, 0x7f, 0x00]);
    let wal = WalSettings::on_disk(&dir.path().join("raft"));
    let log = Wal::open(&wal, MEMBER, status.applied_index, 0, Losses::Accepted).unwrap();
    log.unwrap().persist(None, &[entry], None).unwrap();

    let member = try_open(&dir, MEMBER).unwrap();
    member.consensus.failed().await;
    assert_eq!(member.values("k").len(), 1);
    let refused = member.propose(put("later", "")).await;
    assert_eq!(refused.unwrap_err(), ProposeError::Stopped);
}

/// A large memtable slows reads, and RocksDB by itself would not flush it until the next write.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_in_writing_is_used_to_flush() {
    let member = new_member().await;
    let tables = || {
        let files = std::fs::read_dir(member.dir.path().join("state")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(".sst")).count()
    };
    member.trimmed(2).await;
    let tables_before = tables();
    for key in ["k/1", "k/2", "k/1", "k/2"] {
        member.put(key, &"v".repeat(600 << 10)).await;
    }
    until("a flush", || tables() > tables_before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_typed_and_refusals_change_nothing() {
    let member = new_member().await;
    let rejected = |error| Some(ProposeError::Rejected(error));
    let grant = LeaseGrantRequest { ttl: 60, id: 7 };
    assert_eq!(member.propose(grant).await.unwrap().ttl, 60);
    let error = member.propose(grant).await.err();
    assert_eq!(error, rejected(CommandError::LeaseExists));
    let mut with_lease = put("k", "v");
    with_lease.lease = 8;
    let error = member.propose(with_lease).await.err();
    assert_eq!(error, rejected(CommandError::LeaseNotFound));
    let error = member.propose(compaction(99)).await.err();
    assert_eq!(error, rejected(CommandError::FutureRevision));
    let revoke = LeaseRevokeRequest { id: 7 };
    member.consensus.propose_first(revoke).await.unwrap();
    member.propose(Publish::default()).await.unwrap();
    assert_eq!(member.store.revision(), 1);
    let commits = std::mem::take(&mut *member.commits.lock());
    let changes: Vec<_> = commits.into_iter().flat_map(|each| each.leases).collect();
    let [
        LeaseChange::Granted(granted),
        LeaseChange::Revoked { id: 7 },
    ] = changes[..]
    else {
        panic!("{changes:?}");
    };
    assert_eq!((granted.id, granted.ttl_seconds), (7, 60));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_drive_loop_applies_only_the_writes_of_a_single_client() {
    let member = new_member().await;
    // These puts give the background work that follows the first entry time to finish.
    member.put_many("first/", 10, 1).await;
    let from = member.commits.lock().len();
    member.put_many("k/", 10, 1).await;
    member.propose(Publish::default()).await.unwrap();
    member.propose(compaction(5)).await.unwrap();
    member.put_many("many/", 500, 2).await;

    let commits = member.commits.lock();
    let threads: Vec<_> = commits[from..].iter().map(|each| &each.thread).collect();
    assert_eq!(threads[..10], ["stele-drive"; 10]);
    assert_eq!(threads[10..12], ["stele-apply"; 2]);
    // The commits are in revision order, although two threads made them.
    assert!(commits.is_sorted_by_key(|commit| commit.revision));
    assert_eq!(commits.last().unwrap().revision, member.store.revision());
    assert_eq!(member.values("many/").len(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_is_on_the_encoded_command() {
    let member = new_member().await;
    let max = 1_572_864;
    // LIM-1: the command adds some dozens of bytes to the request.
    member.put("abc", &"v".repeat(max - 64)).await;
    let refused = member.propose(put("abc", vec![0; max])).await;
    assert_eq!(refused.unwrap_err(), ProposeError::TooLarge);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_beyond_the_depth_of_prost_is_applied() {
    let member = new_member().await;
    let around = |op| TxnRequest {
        success: vec![RequestOp { request: op }],
        ..TxnRequest::default()
    };
    let mut txn = around(Some(Op::RequestPut(put("k", "v"))));
    for _ in 0..52 {
        txn = around(Some(Op::RequestTxn(txn)));
    }
    assert!(TxnRequest::decode(&txn.encode_to_vec()[..]).is_err());

    member.propose(txn).await.unwrap();
    assert_eq!(member.values("k").len(), 1);
    assert!(!member.consensus.has_failed());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_stop_nothing_is_accepted() {
    let member = new_member().await;
    let client = member.client.clone();
    client.put("k", "v").await;
    member.stop();
    let late = client.propose(put("k", "v")).await;
    assert_eq!(late.unwrap_err(), ProposeError::Stopped);
    client.consensus.stopped().await;
    assert!(!client.consensus.has_failed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_answers_all_pending_proposals() {
    let member = new_member().await;
    let mut proposals = JoinSet::new();
    for i in 0..500 {
        let client = member.client.clone();
        proposals.spawn(async move { client.propose(put(format!("k/{i}"), "v")).await });
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    let dir = member.stop();
    let mut acknowledged = 0;
    while let Some(outcome) = proposals.join_next().await {
        match outcome.unwrap() {
            Ok(_) => acknowledged += 1,
            Err(error) => assert_eq!(error, ProposeError::Stopped),
        }
    }
    assert!(open(dir).await.values("k/").len() >= acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_or_missing_log_is_refused() {
    let member = new_member().await;
    member.put_many("k/", 10, 1).await;
    let dir = member.stop();
    let refusal = |id| match try_open(&dir, id).err() {
        Some(ConsensusStartError::Log(error)) => error,
        other => panic!("{other:?}"),
    };
    assert!(matches!(refusal(5), WalError::OtherMember { .. }));
    std::fs::remove_dir_all(dir.path().join("raft")).unwrap();
    assert!(matches!(refusal(MEMBER), WalError::NoLog(_)));
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread")]
async fn after_a_failure_no_write_is_accepted() {
    let _only_one = FAILPOINTS.lock().await;
    for point in ["raft_before_save", "raft_after_save", "apply_before_commit"] {
        let member = new_member().await;
        let consensus = member.consensus.clone();
        member.propose(put("k/before", "v")).await.unwrap();
        // Failpoints are global, so the callback must ignore the threads of other tests.
        let drive = member.threads().drive.as_ref().unwrap().thread().id();
        let apply = member.threads().apply.as_ref().unwrap().thread().id();
        // It takes over the log from the drive thread when the disk is slow.
        let log_writer = member.threads().log_writer.as_ref().unwrap().thread().id();
        let fails = move || {
            let current = std::thread::current().id();
            assert!(![drive, apply, log_writer].contains(&current), "injected");
        };
        fail::cfg_callback(point, fails).unwrap();
        let outcome = member.propose(put("k/at", "v")).await;
        fail::remove(point);
        assert_eq!(outcome.unwrap_err(), ProposeError::Stopped, "{point}");
        consensus.failed().await;
        assert!(consensus.has_failed());
        let later = member.propose(put("k/after", "v")).await;
        assert_eq!(later.unwrap_err(), ProposeError::Stopped, "{point}");

        let dir = member.stop();
        // The store has the acknowledged put even without the log.
        let (store, _) = Store::open(open_engine(dir.path())).unwrap();
        assert!(store.revision() >= 2, "{point}");
        drop(store);
        let member = open(dir).await;
        // The unacknowledged put may or may not have survived.
        let found = member.values("k/").len();
        assert!(found == 1 || found == 2, "{point}: {found}");
    }
}

/// A follower of member 2. The test runs its loops step by step.
struct SteppedFollower {
    consensus: Consensus,
    stepped: Stepped,
    inbox: PeerInbox,
    log: Arc<Wal>,
    _dir: TempDir,
}

impl SteppedFollower {
    fn start() -> SteppedFollower {
        SteppedFollower::with(Links::none())
    }

    fn with(links: Links) -> SteppedFollower {
        let dir = bootstrap(MEMBER, 2, Start::NewCluster);
        let engine = open_engine(dir.path());
        let settings = ConsensusSettings {
            catch_up_entries: Some(0),
            ..settings(dir.path(), MEMBER)
        };
        let wal = WalSettings {
            unsafe_no_fsync: true,
            ..WalSettings::on_disk(&settings.raft_dir)
        };
        let machine = Machine::open(engine.clone()).unwrap().0;
        let log = open_log(&settings, &wal, &machine, &engine, 0, Losses::Accepted).unwrap();
        let (inbox, events) = inbox();
        let parts = MemberParts {
            machine,
            engine,
            turns: None,
            log: log.clone(),
            events,
            links,
            on_effects: Box::new(|_| {}),
            first_id: 1,
        };
        let (consensus, stepped) = Stepped::start(&settings, parts, |_| {}).unwrap();
        SteppedFollower {
            consensus,
            stepped,
            inbox,
            log,
            _dir: dir,
        }
    }

    /// Receives the entry at `index`, in a message that commits the entry before it.
    fn follow(&mut self, index: u64, data: Bytes) {
        let mut append = message(MessageType::MsgAppend, 2, MEMBER, index - 1);
        append.commit = index - 1;
        append.log_term = if index == 2 { 1 } else { 2 };
        self.inbox.step(with_entry(append, data)).unwrap();
        self.stepped.drive();
    }

    /// Performs all queued log writes. Returns false if none was queued.
    fn persist(&mut self) -> bool {
        let has_any = self.stepped.write_log();
        self.stepped.report_persisted();
        self.stepped.drive();
        has_any
    }
}

/// When the log's disk stalls, the log writer's queue grows. The drive loop must not block on
/// that queue, because the log writer may itself be blocked on the drive loop's inbox.
#[test]
fn a_long_log_queue_does_not_hold_up_the_drive_loop() {
    let mut follower = SteppedFollower::start();
    for index in 2..10 {
        follower.follow(index, Bytes::new());
        follower.persist();
        follower.stepped.apply();
    }
    let applied = follower.stepped.machine().last_applied();
    assert!(applied.index > 2);
    for index in 10..400 {
        follower.follow(index, Bytes::new());
    }
    follower.stepped.flushed(applied.index);
    follower.stepped.drive();
    follower.stepped.tick();
    assert_eq!(follower.log.base(), applied);
    assert!(follower.persist());
    assert_eq!(follower.log.last_index(), 399);
}

#[test]
fn a_full_apply_queue_leaves_committed_entries_in_the_log() {
    const QUEUED: u64 = 24;
    let value = vec![0; threads::apply_queue::CAPACITY_BYTES / QUEUED as usize];
    let command = Command {
        header: None,
        body: Some(put("k", value).into()),
    };
    let data = Bytes::from(prost::Message::encode_to_vec(&command));
    let mut follower = SteppedFollower::start();
    let last = 1 + QUEUED + 5;
    for index in 2..=last {
        follower.follow(index, data.clone());
        assert!(follower.persist(), "entry {index} is appended");
    }
    let apply_queued = |follower: &mut SteppedFollower| {
        while follower.stepped.has_apply_work() {
            follower.stepped.apply();
        }
        follower.stepped.machine().last_applied().index
    };
    assert_eq!(apply_queued(&mut follower), 1 + QUEUED);
    follower.stepped.drive();
    // The last entry is not committed.
    assert_eq!(apply_queued(&mut follower), last - 1);
}

#[test]
fn many_small_batches_do_not_fill_the_apply_queue() {
    let mut follower = SteppedFollower::start();
    for index in 2..1000 {
        follower.follow(index, Bytes::new());
        assert!(follower.persist(), "entry {index} is appended");
    }
    follower.stepped.apply();
    assert_eq!(follower.stepped.machine().last_applied().index, 998);
}

/// Until its first flush, a member that has lost its log looks like a new one.
#[test]
fn a_new_member_flushes_its_store_after_the_first_entry() {
    let mut follower = SteppedFollower::start();
    for index in [2, 3] {
        follower.follow(index, Bytes::new());
        follower.persist();
    }
    follower.stepped.apply();
    assert_eq!(follower.stepped.flush_request(), Some(2));
}

/// Unlike LIM-7.
#[test]
fn writers_wait_for_a_late_apply_thread_and_are_refused_only_at_the_timeout() {
    let mut follower = SteppedFollower::start();
    for index in 2..6000 {
        follower.follow(index, Bytes::new());
        follower.persist();
        if index < 10 {
            follower.stepped.apply();
        }
    }
    let consensus = &follower.consensus;
    let status = consensus.status();
    assert!(status.committed_index > status.applied_index + 5000);

    let mut batch = ProposalBatch::new(consensus.clone());
    let began = tokio::time::Instant::now();
    let mut writes = Vec::new();
    for _ in 0..10_000 {
        let mut write = Box::pin(consensus.propose(Origin::Anybody, put("k", "v")));
        let timeout = batch.collect(began, || assert!(write.as_mut().now_or_never().is_none()));
        assert!(timeout.is_some());
        writes.push(write);
    }
    let last = writes.pop().unwrap();
    let mut outcome = None;
    let later = began + Duration::from_secs(60);
    let timeout = batch.collect(later, || outcome = last.now_or_never());
    assert_eq!(timeout, None);
    assert_eq!(outcome, Some(Err(ProposeError::TooManyRequests)));
}

#[test]
fn the_outcome_of_a_snapshot_reaches_a_full_inbox() {
    let (inbox, events) = inbox();
    for _ in 0..queues::inbox::CAPACITY {
        inbox.unreachable(2);
    }
    assert_eq!(inbox.step(Message::default()), Err(Full));
    inbox.snapshot_sent(2, true);
    let last = events.receiver.try_iter().last();
    assert!(matches!(
        last,
        Some(DriveEvent::SnapshotSent { id: 2, ok: true })
    ));
}
