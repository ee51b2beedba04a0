//! A host, which survives crashes, and the member's process on it.
//!
//! The process has the real consensus, log, machine, RocksDB, lessor and watch hub. The simulator's
//! `World` decides when each of them takes a step.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::eraftpb::{Message, Snapshot, SnapshotMetadata};
use stele::internals;
use stele::internals::LogId;
use stele::internals::auth::Tokens;
use stele::internals::consensus::MemberParts;
use stele::internals::consensus::replica::conf_state;
use stele::internals::consensus::stepped::Stepped;
use stele::internals::consensus::{
    self, Consensus, ConsensusSettings, ConsensusStartError, Links, Peer, PeerInbox,
    SnapshotInstaller, SnapshotSource, Transport,
};
use stele::internals::entries::EntryDecoder;
use stele::internals::lease::Lessor;
use stele::internals::machine::members::{self, Identity};
use stele::internals::machine::{Conf, Effects, Machine, Published};
use stele::internals::mvcc::Store;
use stele::internals::proto::etcdserverpb::Member;
use stele::internals::rpc::Authorizer;
use stele::internals::storage::{self, Engine, StorageError};
use stele::internals::wal::Losses;
use stele::internals::wal::{self, Directory as _, Wal};
use stele::internals::watch::{CatchUpScheduler, Hub};

use super::Fault;
use super::clock::{Clock, MILLISECOND};
use super::disk::Disk;
use super::oracle::Oracle;

pub const HEARTBEAT: Duration = Duration::from_millis(100);
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

/// A machine in the cluster.
pub struct Host {
    pub id: u64,
    dir: PathBuf,
    pub disk: Disk,
    pub life: Option<Life>,
    /// Counts starts and crashes. Events planned for an earlier process are ignored.
    pub lives: u64,
    /// The time between two raft ticks.
    pub tick: u64,
    /// The process is paused until this time.
    pub paused_until: u64,
    /// The longest time that a sync takes.
    pub max_sync: u64,
    /// No sync ends.
    pub is_disk_hung: bool,
    /// The member applies committed entries before its own sync.
    pub applies_early: bool,
    pub max_apply: u64,
    /// The apply thread is busy with one slow entry until this time.
    pub applies_from: u64,
    pub entries_per_flush: u64,
    pub catch_up_entries: Option<u64>,
    pub election_ticks: usize,
    /// The member was removed, never added or has lost its log, so it is not restarted.
    pub is_gone: bool,
    /// The member is not restarted until a lasting fault ends.
    pub is_kept_down: bool,
    pub is_wiped: bool,
    /// The store is a peer's, and the member has not started on it yet.
    pub is_adopting: bool,
    /// The member has applied this entry, and would apply it again after a crash without any peer.
    pub known_index: u64,
    /// The options for a start on an empty directory.
    initial_members: Vec<Member>,
    initial_start: members::Start,
    /// The freshly bootstrapped store, which the member's first start uses.
    fresh: Option<Engine>,
}

pub type Pending = Pin<Box<dyn Future<Output = ()>>>;

/// A running process.
pub struct Life {
    pub stepped: Stepped,
    pub consensus: Consensus,
    pub inbox: PeerInbox,
    pub engine: Arc<Engine>,
    pub store: Store,
    pub lessor: Arc<Lessor>,
    pub hub: Arc<Hub>,
    pub authorizer: Arc<Authorizer>,
    pub sweep: CatchUpScheduler,
    pub log: Arc<Wal>,
    /// The disk has not completed the last write.
    pub is_syncing: bool,
    outgoing: Arc<Mutex<Vec<Message>>>,
    summary: Arc<Mutex<Summary>>,
    pub is_apply_planned: bool,
    pub is_drive_planned: bool,
    pub is_leaving: bool,
    pub flushing: Option<u64>,
    /// Pending proposals of the chores. They time out at `chores_until`.
    pub chores: Vec<Pending>,
    pub chores_until: u64,
    /// The last revision that a serializable read has returned.
    pub last_read: i64,
}

/// The metadata for a snapshot of the current state.
#[derive(Default)]
struct Summary {
    applied: LogId,
    conf: Conf,
}

/// The parts of the simulation that all members share.
#[derive(Clone)]
pub struct Surroundings {
    pub clock: Clock,
    pub oracle: Arc<Mutex<Oracle>>,
    /// The directory of snapshots in transit.
    pub transfers: PathBuf,
    pub transfer_count: Arc<Mutex<u64>>,
    pub fault: Option<Fault>,
}

impl Host {
    pub fn new(id: u64, root: &Path, members: &[Member], start: members::Start) -> Host {
        Host {
            id,
            dir: root.join(format!("{id}")),
            disk: Disk::default(),
            life: None,
            lives: 0,
            tick: HEARTBEAT.as_micros() as u64,
            paused_until: 0,
            max_sync: 2 * MILLISECOND,
            is_disk_hung: false,
            applies_early: true,
            max_apply: MILLISECOND,
            applies_from: 0,
            entries_per_flush: 100,
            catch_up_entries: None,
            election_ticks: 10,
            is_gone: false,
            is_kept_down: false,
            is_wiped: false,
            is_adopting: false,
            known_index: 0,
            initial_members: members.to_vec(),
            initial_start: start,
            fresh: None,
        }
    }

    pub fn bootstrap(&mut self) {
        std::fs::create_dir(&self.dir).unwrap();
        let (engine, members) = (self.open_engine(), &self.initial_members);
        self.identity()
            .bootstrap(&engine, members, self.initial_start)
            .unwrap();
        self.fresh = Some(engine);
    }

    /// A simulated crash does not end the thread that removes a replaced store, so a new store needs
    /// another path. The old one is removed with the run's directory.
    fn leave_dir(&mut self) {
        assert!(self.life.is_none());
        self.dir.push("next");
    }

    pub fn wipe(&mut self) {
        self.leave_dir();
        (self.disk, self.is_wiped) = (Disk::default(), true);
        self.bootstrap();
    }

    /// Replaces the store with a checkpoint of a peer's, and keeps the log.
    pub fn adopt(&mut self, peer: &Engine) {
        self.leave_dir();
        std::fs::create_dir(&self.dir).unwrap();
        peer.checkpoint(&self.dir.join("state")).unwrap();
        internals::adopt(&self.open_engine(), self.identity()).unwrap();
        self.is_adopting = true;
    }

    /// The index that a peer's store must have reached to fit this log.
    pub fn first_log_index(&self) -> u64 {
        // The real function reads only names, but from a real directory.
        let names = tempfile::tempdir_in(&self.dir).unwrap();
        for name in self.disk.list().unwrap() {
            std::fs::write(names.path().join(name), "").unwrap();
        }
        wal::first_index(names.path())
            .unwrap()
            .expect("the member has started")
    }

    fn identity(&self) -> Identity {
        Identity {
            cluster_id: 1,
            member_id: self.id,
        }
    }

    fn open_engine(&self) -> Engine {
        // The memtable is larger than all writes of a run. Otherwise RocksDB would flush it on a
        // background thread, and runs would not be reproducible.
        let settings = storage::Settings {
            block_cache_bytes: 16 << 20,
            memtable_bytes: 8 << 20,
            background_jobs: 1,
            is_stepped: true,
            // Vary this threshold between members, to check that they still agree on the data.
            large_value_bytes: [usize::MAX, 0, 6][self.id as usize % 3],
        };
        Engine::open(&self.dir.join("state"), &settings).unwrap()
    }

    /// Even a sole member opens its log strictly, because no crash may look like a loss.
    pub fn start(&mut self, around: &Surroundings) -> Result<(), ConsensusStartError> {
        assert!(self.life.is_none());
        self.lives += 1;
        let engine = self.fresh.take().unwrap_or_else(|| self.open_engine());
        let engine = Arc::new(engine);
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        let now = around.clock.instant();
        let lessor = Arc::new(Lessor::new(machine.leases(), ELECTION_TIMEOUT, now));
        let hub = Arc::new(internals::hub_without_thread(store.clone()));
        let (tokens, published) = (Arc::new(Tokens::default()), machine.published());
        around
            .oracle
            .lock()
            .accounts
            .forgot(self.id, around.clock.now());
        let summary = Arc::new(Mutex::new(Summary {
            applied: machine.last_applied(),
            conf: machine.conf(),
        }));
        let outgoing = Arc::new(Mutex::new(Vec::new()));
        let links = Links {
            transport: Box::new(Outgoing {
                messages: outgoing.clone(),
                oracle: around.oracle.clone(),
            }),
            source: Box::new(Source {
                engine: engine.clone(),
                summary: summary.clone(),
                around: around.clone(),
            }),
            installer: Box::new(Installer(around.transfers.clone())),
        };
        let settings = ConsensusSettings {
            raft_dir: PathBuf::new(),
            member_id: self.id,
            heartbeat: HEARTBEAT,
            election_timeout: ELECTION_TIMEOUT,
            max_request_bytes: 1 << 20,
            slow_apply: Duration::from_secs(60),
            unsafe_no_fsync: false,
            pre_vote: true,
            initial_election_tick_advance: true,
            is_forced_new: false,
            entries_per_flush: self.entries_per_flush,
            catch_up_entries: self.catch_up_entries,
            decoder: EntryDecoder::default(),
            applies_before_sync: self.applies_early,
            memory_bytes: None,
        };
        let (inbox, events) = consensus::inbox();
        let log = consensus::open_log(
            &settings,
            &self.disk.wal_settings(),
            &machine,
            &engine,
            0,
            Losses::Refused,
        )?;
        self.disk.complete();
        self.is_adopting = false;
        let parts = MemberParts {
            machine,
            engine: engine.clone(),
            turns: None,
            log: log.clone(),
            events,
            links,
            on_effects: Followers {
                id: self.id,
                log: log.clone(),
                lessor: lessor.clone(),
                hub: hub.clone(),
                tokens: tokens.clone(),
                published: published.clone(),
                around: around.clone(),
            }
            .listen(),
            first_id: self.id << 48 | self.lives << 24,
        };
        let configure = |config: &mut raft::Config| {
            config.min_election_tick = self.election_ticks;
            config.max_election_tick = self.election_ticks + 1;
            if around.fault == Some(Fault::LeaseReads) {
                config.read_only_option = raft::ReadOnlyOption::LeaseBased;
            }
        };
        let (consensus, stepped) = Stepped::start(&settings, parts, configure)?;
        let authorizer = Authorizer::new(published, tokens, consensus.clone());
        self.life = Some(Life {
            authorizer: Arc::new(authorizer),
            stepped,
            consensus,
            inbox,
            engine,
            store,
            lessor,
            hub,
            sweep: CatchUpScheduler::default(),
            log,
            is_syncing: false,
            outgoing,
            summary,
            is_apply_planned: false,
            is_drive_planned: false,
            is_leaving: false,
            flushing: None,
            chores: Vec::new(),
            chores_until: 0,
            last_read: 0,
        });
        Ok(())
    }

    /// Kills the process. Returns how many file operations of the log are lost.
    pub fn crash(&mut self, rng: &mut rand::rngs::StdRng) -> usize {
        self.life = None;
        self.lives += 1;
        self.paused_until = 0;
        self.disk.crash(rng)
    }
}

impl Life {
    pub fn take_messages(&self) -> Vec<Message> {
        std::mem::take(&mut *self.outgoing.lock())
    }

    /// Whether a learner has caught up with this leader, as `MemberPromote` requires.
    pub fn may_promote(&self, learner: u64) -> bool {
        let committed = self.consensus.status().committed_index;
        let matched = self.stepped.matched(learner);
        matched.is_some_and(|matched| matched * 10 >= committed * 9)
    }

    /// Whether a flush would wait for the log. This thread cannot wait, so it must try again later.
    pub fn is_ahead_of_log(&self) -> bool {
        internals::is_ahead_of_log(&self.engine)
    }

    /// Runs one step of the apply loop.
    pub fn apply(&mut self) {
        self.stepped.apply();
        let machine = self.stepped.machine();
        let mut summary = self.summary.lock();
        summary.applied = machine.last_applied();
        if summary.conf != machine.conf() {
            summary.conf = machine.conf();
        }
    }
}

/// The components that are notified of each commit's effects, as they are in `node`.
struct Followers {
    id: u64,
    log: Arc<Wal>,
    lessor: Arc<Lessor>,
    hub: Arc<Hub>,
    tokens: Arc<Tokens>,
    published: Arc<Published>,
    around: Surroundings,
}

impl Followers {
    fn listen(self) -> Box<dyn FnMut(&Effects) + Send> {
        Box::new(move |effects| self.tell(effects))
    }

    fn tell(&self, effects: &Effects) {
        let clock = &self.around.clock;
        {
            let mut oracle = self.around.oracle.lock();
            oracle.applied(&self.log, effects.applied_index);
            let permissions = self.published.permissions();
            oracle.committed(self.id, clock.now(), effects, &permissions);
        }
        if let Some(reloaded) = &effects.reloaded {
            let leases = reloaded.leases.iter().copied();
            self.lessor.reset(leases, clock.instant());
            self.hub.replaced(reloaded.revision);
        }
        for change in &effects.leases {
            self.lessor.apply(change, clock.instant());
        }
        self.tokens.follow(&effects.tokens, effects.applied_index);
        self.hub.publish(&effects.events);
    }
}

struct Outgoing {
    messages: Arc<Mutex<Vec<Message>>>,
    oracle: Arc<Mutex<Oracle>>,
}

impl Transport for Outgoing {
    fn send(&mut self, messages: Vec<Message>) {
        self.oracle.lock().sent(&messages);
        self.messages.lock().extend(messages);
    }

    fn set_peers(&mut self, _peers: &[Peer], _removed: &[u64]) {}
}

/// Makes a checkpoint of the state for each snapshot that raft asks for. The snapshot message
/// carries the checkpoint's number.
struct Source {
    engine: Arc<Engine>,
    summary: Arc<Mutex<Summary>>,
    around: Surroundings,
}

impl SnapshotSource for Source {
    fn offer(&self, _to: u64, current: &SnapshotMetadata, truncated: u64) -> Option<Snapshot> {
        if internals::is_ahead_of_log(&self.engine) {
            return None;
        }
        let summary = self.summary.lock();
        let mut count = self.around.transfer_count.lock();
        *count += 1;
        let dir = self.around.transfers.join(count.to_string());
        self.engine.checkpoint(&dir).unwrap();
        assert!(summary.applied.index >= current.index.max(truncated));
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = summary.applied.index;
        metadata.term = summary.applied.term;
        metadata.set_conf_state(conf_state(&summary.conf));
        snapshot.data = count.to_string().into_bytes().into();
        Some(snapshot)
    }
}

/// Installs a checkpoint that [`Source`] has made.
struct Installer(PathBuf);

impl SnapshotInstaller for Installer {
    fn install(&mut self, machine: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError> {
        let number = String::from_utf8(snapshot.data.to_vec()).unwrap();
        let metadata = snapshot.get_metadata();
        machine.install_snapshot(&self.0.join(number), LogId::from(metadata))
    }
}
