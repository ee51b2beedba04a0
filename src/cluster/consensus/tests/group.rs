//! Several members in one process, connected in memory. Each has its own machine, store,
//! log and threads. No acknowledged write may be lost and no read may be stale, through
//! elections, crashes and membership changes.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Index;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::eraftpb::Snapshot;
use rand::seq::IteratorRandom as _;
use tokio::time::{sleep, timeout};

use super::*;
use crate::state::machine::command::MemberChangeKind::{self, Add, AddLearner, Promote, Remove};
use crate::state::machine::command::{MemberChange, Origin};
use crate::state::storage::{Engine, StorageError};

const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// Delivers messages between the members.
#[derive(Default)]
struct Network {
    ports: Mutex<HashMap<u64, (PeerInbox, Arc<Engine>)>>,
    /// Members that can neither send nor receive.
    cut: Mutex<HashSet<u64>>,
    /// The snapshots in transit, as RocksDB checkpoints. The data of a `MsgSnapshot` is the
    /// position of its checkpoint in this list.
    snapshots: Mutex<Vec<TempDir>>,
    installs: AtomicUsize,
}

impl Network {
    fn cut_off(&self, id: u64) {
        self.cut.lock().insert(id);
    }

    fn heal(&self) {
        self.cut.lock().clear();
    }

    fn is_cut(&self, message: &Message) -> bool {
        let cut = self.cut.lock();
        cut.contains(&message.from) || cut.contains(&message.to)
    }

    /// Returns whether the message has arrived.
    fn deliver(&self, message: Message) -> bool {
        let port = self.ports.lock().get(&message.to).cloned();
        !self.is_cut(&message) && port.is_some_and(|(inbox, _)| inbox.step(message).is_ok())
    }

    /// Delivers the snapshot's data and then raft's message, as a real transfer does.
    fn deliver_snapshot(&self, mut message: Message) {
        let Some((sender, engine)) = self.ports.lock().get(&message.from).cloned() else {
            return;
        };
        let root = TempDir::new().unwrap();
        let dir = root.path().join("state");
        engine.checkpoint(&dir).unwrap();
        let description = crate::state::machine::describe(&engine, &dir).unwrap();
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.index = description.applied.index;
        metadata.term = description.applied.term;
        metadata.set_conf_state(replica::conf_state(&description.conf));
        let mut snapshots = self.snapshots.lock();
        message.mut_snapshot().data = snapshots.len().to_be_bytes().to_vec().into();
        snapshots.push(root);
        sender.snapshot_sent(message.to, self.deliver(message));
    }
}

impl Transport for Arc<Network> {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                let network = self.clone();
                std::thread::spawn(move || network.deliver_snapshot(message));
            } else {
                self.deliver(message);
            }
        }
    }

    fn set_peers(&mut self, _peers: &[Peer], _removed: &[u64]) {}
}

impl SnapshotInstaller for Arc<Network> {
    fn install(&mut self, machine: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError> {
        let index = usize::from_be_bytes(snapshot.data.as_ref().try_into().unwrap());
        let dir = self.snapshots.lock()[index].path().join("state");
        let metadata = snapshot.get_metadata();
        machine.install_snapshot(&dir, metadata.into())?;
        self.installs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

#[derive(Default)]
struct Cluster {
    network: Arc<Network>,
    members: BTreeMap<u64, Member>,
    load: Arc<Load>,
    load_tasks: JoinSet<()>,
    entries_per_flush: u64,
}

impl Index<u64> for Cluster {
    type Output = Member;

    fn index(&self, id: u64) -> &Member {
        &self.members[&id]
    }
}

impl Cluster {
    /// Starts a cluster and returns it with its leader.
    async fn new(size: u64) -> (Cluster, u64) {
        Cluster::flushing_after(ENTRIES_PER_FLUSH, size).await
    }

    async fn flushing_after(entries_per_flush: u64, size: u64) -> (Cluster, u64) {
        let mut cluster = Cluster {
            entries_per_flush,
            ..Cluster::default()
        };
        for id in 1..=size {
            cluster.start(id, bootstrap(id, size, Start::NewCluster).into());
        }
        let leader = cluster.leader(&[]).await;
        (cluster, leader)
    }

    fn start(&mut self, id: u64, dir: Arc<TempDir>) {
        let settings = ConsensusSettings {
            heartbeat: Duration::from_millis(50),
            election_timeout: ELECTION_TIMEOUT,
            entries_per_flush: self.entries_per_flush,
            ..settings(dir.path(), id)
        };
        let connect = |inbox, engine| {
            self.network.ports.lock().insert(id, (inbox, engine));
            Links {
                transport: Box::new(self.network.clone()),
                source: Box::new(AppliedSnapshot),
                installer: Box::new(self.network.clone()),
            }
        };
        let member = Member::start(&dir, settings, connect).unwrap();
        self.load.clients.lock().insert(id, member.client.clone());
        self.members.insert(id, member);
    }

    /// Takes a member down by calling `end`, which is [`Member::stop`] or [`Member::crash`].
    fn remove(&mut self, id: u64, end: fn(Member) -> Arc<TempDir>) -> Arc<TempDir> {
        self.load.clients.lock().remove(&id);
        let dir = end(self.members.remove(&id).unwrap());
        self.network.ports.lock().remove(&id);
        dir
    }

    /// Like kill -9: the peers are not told.
    async fn crash(&mut self, id: u64) -> Arc<TempDir> {
        self.network.cut_off(id);
        // Let the member become idle, because `Member::crash` copies the store and the log one
        // after the other.
        sleep(Duration::from_millis(200)).await;
        let dir = self.remove(id, Member::crash);
        self.network.heal();
        dir
    }

    /// Stops the members in parallel, because a leader that is stopping waits for a successor.
    fn stop_all(self) {
        std::thread::scope(|scope| {
            for member in self.members.into_values() {
                assert!(!member.consensus.has_failed());
                scope.spawn(|| member.stop());
            }
        });
    }

    /// Waits until all members that are not listed in `except` agree on a leader.
    async fn leader(&self, except: &[u64]) -> u64 {
        let agreed = || {
            let members = self.members.iter().filter(|(id, _)| !except.contains(id));
            let mut leaders = members.map(|(_, member)| member.consensus.status().leader);
            let leader = leaders
                .next()
                .filter(|id| *id != 0 && !except.contains(id))?;
            leaders.all(|other| other == leader).then_some(leader)
        };
        wait_for("a leader", agreed).await
    }

    /// Retries a membership change until the machine has accepted or refused it.
    async fn change(&self, at: u64, kind: MemberChangeKind, id: u64) -> Result<(), CommandError> {
        let change = MemberChange {
            kind: kind.into(),
            member: Some(member_of(id)),
            max_learners: 1,
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let proposal = self[at].consensus.propose(Origin::Member, change.clone());
            match proposal.await {
                Ok(_) => return Ok(()),
                // An earlier attempt was applied after all.
                Err(ProposeError::Rejected(
                    CommandError::MemberExists | CommandError::MemberNotFound,
                )) => return Ok(()),
                Err(ProposeError::Rejected(error)) => return Err(error),
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        }
    }

    fn start_load(&mut self) {
        self.load_tasks.spawn(self.load.clone().write());
        for _ in 0..4 {
            self.load_tasks.spawn(self.load.clone().read());
        }
    }

    /// Waits until this many more writes have been acknowledged.
    async fn progress(&self, writes: usize) {
        let acknowledged = || self.load.acknowledged.lock().len();
        let target = acknowledged() + writes;
        until("writes", || acknowledged() >= target).await;
    }

    /// Stops the load, and checks that every running member has all acknowledged writes.
    async fn check_load(&mut self) {
        until("reads", || self.load.reads.load(Ordering::Relaxed) > 50).await;
        self.load.is_over.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.load_tasks).join_all().await;
        self.leader(&[]).await;
        for (id, member) in &self.members {
            member.consensus.read_barrier().await.unwrap();
            for key in &*self.load.acknowledged.lock() {
                assert_eq!(member.values(key), ["v"], "member {id} has lost {key}");
            }
        }
    }
}

/// The background load of a test. A writer puts new keys, and readers check that the last
/// acknowledged key exists. Each request goes to a random member.
#[derive(Default)]
struct Load {
    clients: Mutex<BTreeMap<u64, Client>>,
    is_over: AtomicBool,
    acknowledged: Mutex<Vec<String>>,
    reads: AtomicUsize,
}

impl Load {
    /// A client of a random running member, or `None` once the load is over.
    fn next_client(&self) -> Option<Client> {
        let client = self
            .clients
            .lock()
            .values()
            .choose(&mut rand::rng())
            .cloned();
        client.filter(|_| !self.is_over.load(Ordering::Relaxed))
    }

    async fn write(self: Arc<Self>) {
        while let Some(client) = self.next_client() {
            let key = format!("load/{:016x}", rand::random::<u64>());
            match timeout(ELECTION_TIMEOUT, client.propose(put(&key, "v"))).await {
                Ok(Ok(_)) => self.acknowledged.lock().push(key),
                // The key may or may not have been written.
                _ => sleep(Duration::from_millis(1)).await,
            }
        }
    }

    async fn read(self: Arc<Self>) {
        while let Some(client) = self.next_client() {
            let last = self.acknowledged.lock().last().cloned();
            let barrier = timeout(ELECTION_TIMEOUT, client.consensus.read_barrier()).await;
            if let (Ok(Ok(())), Some(key)) = (barrier, last) {
                assert_eq!(client.values(&key), ["v"], "stale read of {key}");
                self.reads.fetch_add(1, Ordering::Relaxed);
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn any_member_takes_writes_and_reads() {
    for size in [3, 5] {
        let (cluster, _) = Cluster::new(size).await;
        for id in 1..=size {
            cluster[id].put("k", &format!("from {id}")).await;
            for reader in 1..=size {
                cluster[reader].expect("k", &format!("from {id}")).await;
            }
        }
        let leaders = (1..=size).filter(|id| cluster[*id].consensus.status().is_leader);
        assert_eq!(leaders.count(), 1);
        cluster.stop_all();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_writes_at_all_members_are_applied_everywhere() {
    let (cluster, _) = Cluster::new(3).await;
    let prefixes = [(1, "1/"), (2, "2/"), (3, "3/")];
    join_all(prefixes.map(|(id, prefix)| cluster[id].put_many(prefix, 500, 50))).await;
    for member in cluster.members.values() {
        member.consensus.read_barrier().await.unwrap();
        assert_eq!(member.store.revision(), 1501);
    }
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn reads_are_never_stale_while_leadership_moves() {
    let (mut cluster, mut leader) = Cluster::new(3).await;
    cluster.start_load();
    for _ in 0..8 {
        cluster.progress(5).await;
        let to = leader % 3 + 1;
        match cluster[leader].consensus.transfer_leadership(to).await {
            Ok(()) | Err(ProposeError::NotLeader | ProposeError::LeaderTransferTimeout) => {}
            Err(error) => panic!("{error}"),
        }
        leader = cluster.leader(&[]).await;
    }
    for _ in 0..4 {
        cluster.progress(5).await;
        cluster.network.cut_off(leader);
        let next = cluster.leader(&[leader]).await;
        cluster.progress(2).await;
        cluster.network.heal();
        leader = next;
    }
    cluster.check_load().await;
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_minority_answers_nothing_and_catches_up() {
    let (cluster, old) = Cluster::new(3).await;
    cluster[old].put("k", "before").await;
    cluster.network.cut_off(old);
    let barrier = cluster[old].consensus.read_barrier();
    let barrier = timeout(4 * ELECTION_TIMEOUT, barrier).await;
    assert!(!matches!(barrier, Ok(Ok(()))), "a leader without followers");
    let new = cluster.leader(&[old]).await;
    cluster[new].put("k", "after").await;
    assert_eq!(cluster[old].values("k"), ["before"]);
    cluster.network.heal();
    cluster.leader(&[]).await;
    cluster[old].expect("k", "after").await;
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn without_a_majority_requests_time_out_and_say_why() {
    let (mut cluster, leader) = Cluster::new(3).await;
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.remove(id, Member::stop);
    }
    let began = Instant::now();
    let error = cluster[leader].propose(put("k", "v")).await.unwrap_err();
    // The leader keeps the command from raft if it has already missed its followers.
    let timeouts = [
        ProposeError::Timeout,
        ProposeError::TimeoutConnectionLost,
        ProposeError::NoLeader,
    ];
    assert!(timeouts.contains(&error), "{error}");
    let timeout = Duration::from_secs(5) + 2 * ELECTION_TIMEOUT;
    assert!(began.elapsed() >= timeout, "GEN-13");
    assert_eq!(cluster[leader].consensus.status().leader, 0);
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_writes_survive_crashes() {
    let (mut cluster, _) = Cluster::new(3).await;
    cluster.start_load();
    for _ in 0..3 {
        cluster.progress(20).await;
        let leader = cluster.leader(&[]).await;
        let dir = cluster.crash(leader).await;
        cluster.progress(5).await;
        cluster.start(leader, dir);
    }
    cluster.check_load().await;
    // All members are down at the same time.
    let mut dirs = Vec::new();
    for id in 1..=3 {
        dirs.push(cluster.crash(id).await);
    }
    for (id, dir) in (1..).zip(dirs) {
        cluster.start(id, dir);
    }
    cluster.check_load().await;
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_member_grows_to_three_and_shrinks_to_a_different_one() {
    let (mut cluster, _) = Cluster::new(1).await;
    cluster[1].put("k", "v").await;
    cluster.start_load();
    cluster.progress(20).await;
    for id in [2, 3] {
        // Start the new member first: a group of two cannot commit without both members.
        cluster.start(id, bootstrap(id, id, Start::Joining).into());
        cluster.change(1, Add, id).await.unwrap();
        cluster.progress(20).await;
        cluster[id].expect("k", "v").await;
        assert!(!cluster[id].consensus.status().is_learner);
    }
    assert!(cluster.network.installs.load(Ordering::Relaxed) >= 2);

    // The current leader is removed first.
    let leader = cluster.leader(&[]).await;
    cluster.change(leader, Remove, leader).await.unwrap();
    let removed = cluster[leader].consensus.removed();
    let removed = timeout(Duration::from_secs(10), removed);
    removed.await.expect("knows that it is removed");
    let refused = cluster[leader].consensus.read_barrier().await;
    assert_eq!(refused, Err(ProposeError::Stopped));
    cluster.remove(leader, Member::stop);
    cluster.progress(20).await;

    let last = cluster.leader(&[]).await;
    let other = *cluster.members.keys().find(|id| **id != last).unwrap();
    cluster.change(last, Remove, other).await.unwrap();
    cluster.remove(other, Member::stop);
    cluster.progress(20).await;
    cluster[last].expect("k", "v").await;
    cluster.check_load().await;

    // The remaining member restarts as a cluster of one.
    let dir = cluster.crash(last).await;
    cluster.start(last, dir);
    cluster[last].expect("k", "v").await;
    assert_eq!(cluster.leader(&[]).await, last);
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_follows_and_is_promoted() {
    let (mut cluster, first) = Cluster::new(1).await;
    cluster[1].put("k", "v").await;
    cluster.change(1, AddLearner, 2).await.unwrap();
    // The voter commits without the learner. Its reads need a read index, though, because it is not
    // the only member.
    cluster[1].put("k", "w").await;
    cluster[1].expect("k", "w").await;
    cluster.start(2, bootstrap(2, 2, Start::Joining).into());
    cluster[2].expect("k", "w").await;
    let status = cluster[2].consensus.status();
    assert!(status.is_learner && status.leader == first, "{status:?}");
    // The learner may apply an entry before its acknowledgement reaches the leader.
    let consensus = &cluster[1].consensus;
    while consensus.matched(2).await.unwrap().unwrap() <= 2 {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(cluster[2].consensus.matched(1).await, Ok(None));
    let refused = cluster.change(1, AddLearner, 3).await;
    assert_eq!(refused, Err(CommandError::TooManyLearners));
    cluster.change(1, Promote, 2).await.unwrap();
    cluster[2].put("k", "x").await;
    cluster[1].expect("k", "x").await;
    cluster[2].expect("k", "x").await;
    assert!(!cluster[2].consensus.status().is_learner);
    cluster[1].consensus.transfer_leadership(2).await.unwrap();
    assert_eq!(cluster.leader(&[]).await, 2);
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leadership_moves_when_asked() {
    let (cluster, leader) = Cluster::new(3).await;
    let to = leader % 3 + 1;
    let other = to % 3 + 1;
    let refused = cluster[to].consensus.transfer_leadership(other).await;
    assert_eq!(refused, Err(ProposeError::NotLeader));
    let consensus = &cluster[leader].consensus;
    consensus.transfer_leadership(leader).await.unwrap();
    consensus.transfer_leadership(to).await.unwrap();
    assert_eq!(cluster.leader(&[]).await, to);
    cluster.stop_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_far_behind_gets_a_snapshot() {
    let (mut cluster, leader) = Cluster::flushing_after(32, 3).await;
    let slow = leader % 3 + 1;
    cluster[leader].put("k", "v").await;
    cluster.network.cut_off(slow);
    let value = "v".repeat(1 << 20);
    cluster[leader].put("big", &value).await;
    // The leader postpones trimming for a while, because the member may only be slow.
    let deadline = Instant::now() + Duration::from_secs(60);
    while cluster[leader].threads().log.base().index < 16 {
        assert!(Instant::now() < deadline, "never trimmed");
        cluster[leader].put_many("more/", 32, 32).await;
    }
    let installs = || cluster.network.installs.load(Ordering::Relaxed);
    let before = installs();
    cluster.network.heal();
    until("an install", || installs() > before).await;
    cluster[slow].expect("k", "v").await;
    cluster[slow].expect("big", &value).await;
    // The snapshot and later entries survive a crash.
    cluster[slow].put("k", "w").await;
    let dir = cluster.crash(slow).await;
    cluster.start(slow, dir);
    cluster[slow].expect("k", "w").await;
    cluster.stop_all();
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_whose_disk_stalls_does_not_stop_the_others() {
    let _only_one = FAILPOINTS.lock().await;
    let (cluster, leader) = Cluster::new(3).await;
    let writer = cluster[leader].threads().log_writer.as_ref().unwrap();
    let writer = writer.thread().id();
    let is_stalled = Arc::new(AtomicBool::new(true));
    let stalled = is_stalled.clone();
    let stalls = move || {
        while std::thread::current().id() == writer && stalled.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    fail::cfg_callback("raft_before_save", stalls).unwrap();
    let other = leader % 3 + 1;
    let stuck = cluster[leader].client.clone();
    tokio::spawn(async move { stuck.propose(put("stuck", "v")).await });
    let next = cluster.leader(&[leader]).await;
    cluster[other].put("k", "v").await;
    cluster[next].expect("k", "v").await;
    is_stalled.store(false, Ordering::Relaxed);
    fail::remove("raft_before_save");
    cluster[leader].expect("k", "v").await;
    cluster.stop_all();
}
