//! One run of the simulation: a queue of events for the members, the network and the clients.
//!
//! The seed decides when each message arrives, each sync ends and each member applies entries.
//! Nothing runs in parallel. `troubles` injects the faults.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use stele::internals::auth::ROOT;
use stele::internals::machine::members;
use stele::internals::proto::etcdserverpb::Member;

use super::Fault;
use super::accounts::USERS;
use super::clients::{Answer, Client, Traffic};
use super::clock::{Clock, MILLISECOND, SECOND};
use super::ending::Ending;
use super::follow_up::FollowUp;
use super::holder::Holder;
use super::host::{Host, Life, Surroundings};
use super::lasting::{Lasting, Step};
use super::mixed::{MemberList, is_like_etcd};
use super::network::Network;
use super::oracle::{Counts, Oracle};
use super::troubles::{Trouble, Troubles};
use super::watches::Watch;

/// After a pause, all threads resume within this time.
pub const WAKING: u64 = 3 * MILLISECOND;

/// How long faults are injected in a run.
pub const TROUBLED: u64 = 14 * SECOND;

/// Every member must serve again within this time after all faults are repaired.
const RECOVERY: u64 = 12 * SECOND;

/// How many of a run's last steps a trace keeps.
const SHOWN_STEPS: usize = 150;

pub enum Event {
    /// A member's events carry the index of its host and the value of [`Host::lives`].
    Tick(usize, u64),
    Synced(usize, u64),
    Apply(usize, u64),
    Drive(usize, u64),
    /// A removed member stops after a delay, as in etcd, so that its last commit index reaches the
    /// other members.
    Leave(usize, u64),
    Flushed(usize, u64),
    Chore(usize, u64),
    SnapshotSent {
        host: usize,
        life: u64,
        peer: u64,
        is_ok: bool,
    },
    Unreachable(usize, u64, u64),
    /// The port of this peer has refused a connection.
    Gone(usize, u64, u64),
    Deliver(usize, Box<Message>),
    Client(usize),
    /// The client tries to withdraw its operation with this number.
    Withdraw(usize, u64),
    GiveUp(usize, u64),
    Watch(usize),
    Holder,
    Trouble(Trouble),
    Lasting(Step),
    Heal,
}

pub struct World {
    pub seed: u64,
    pub around: Surroundings,
    pub rng: StdRng,
    pub hosts: Vec<Host>,
    pub network: Network,
    pub clients: Vec<Client>,
    pub watches: Vec<Watch>,
    pub holder: Holder,
    pub follow_up: FollowUp,
    pub troubles: Troubles,
    pub lasting: Lasting,
    pub root: PathBuf,
    pub ending: Ending,
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    trace: Option<VecDeque<String>>,
    /// A hash of all events, to compare two runs.
    digest: u64,
    healed_at: Option<u64>,
    pub traffic: Traffic,
    /// Which client changes users and roles.
    pub administrator: Option<usize>,
    /// The index of the entry that [`Fault::SkipPermission`] has emptied.
    pub skipped: Option<u64>,
    // This field is last, so that the directory is dropped after the stores inside it.
    _dir: tempfile::TempDir,
}

pub struct Outcome {
    pub violation: Option<String>,
    pub trace: Vec<String>,
    pub digest: u64,
    pub counts: Counts,
}

/// Every fourth run has [lasting](super::lasting) faults. A seed's low bits decide other things.
fn has_lasting_faults(seed: u64) -> bool {
    seed / 16 % 4 == 3
}

/// Runs a seed to its end. A planted fault changes none of the run's conditions.
pub fn run(seed: u64, fault: Option<Fault>, is_traced: bool) -> Outcome {
    let mut world = match has_lasting_faults(seed) {
        true => World::with_lasting_faults(seed, fault, is_traced),
        false => World::with_passing_faults(seed, fault, is_traced),
    };
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        world.fail(format!("panic: {}", text.unwrap_or("no message")));
    }
    let oracle = world.around.oracle.lock();
    Outcome {
        violation: oracle.violation.clone(),
        trace: world.trace.iter().flatten().cloned().collect(),
        digest: world.digest,
        counts: oracle.counts,
    }
}

impl World {
    /// Creates a cluster without clients or faults, for a test that controls the members itself.
    pub fn calm(seed: u64, members: u64, fault: Option<Fault>) -> World {
        let mut world = World::new(seed, Some(members), fault, false);
        world.healed_at = Some(0);
        // No client sends a last write.
        world.ending.first_client = usize::MAX;
        world
    }

    /// Lets the holder and the probes run in a calm cluster. No random fault begins.
    pub fn await_repair(&mut self) {
        self.healed_at = None;
        self.lasting.is_frozen = true;
    }

    fn with_passing_faults(seed: u64, fault: Option<Fault>, is_traced: bool) -> World {
        let mut world = World::new(seed, None, fault, is_traced);
        world.plan_clients_and_troubles();
        world.plan(TROUBLED, Event::Heal);
        world
    }

    /// The voters stay the same, so that a majority is well defined. Every write is permitted.
    fn with_lasting_faults(seed: u64, fault: Option<Fault>, is_traced: bool) -> World {
        let members = [3, 5][seed as usize % 2];
        let mut world = World::new(seed, Some(members), fault, is_traced);
        world.traffic.has_accounts = false;
        world.troubles.has_conf_changes = false;
        world.troubles.has_damage = false;
        world.troubles.is_steady = false;
        world.plan_clients_and_troubles();
        world.plan_lasting_faults();
        world
    }

    /// Handles events until `is_done` returns true. Returns false if that takes more than `limit`
    /// microseconds.
    pub fn run_until(&mut self, limit: u64, mut is_done: impl FnMut(&World) -> bool) -> bool {
        let deadline = self.now() + limit;
        while !is_done(self) {
            if self.now() > deadline {
                return false;
            }
            let ((at, _), event) = self.events.pop_first().expect("clocks keep ticking");
            self.around.clock.set(at);
            self.handle(event);
            assert_eq!(self.around.oracle.lock().violation, None);
        }
        true
    }

    /// If `count` is `None`, the seed decides the number of members.
    fn new(seed: u64, count: Option<u64>, fault: Option<Fault>, is_traced: bool) -> World {
        // The stores of all worlds are in one process, and a login allows only 1,024 files.
        rlimit::increase_nofile_limit(u64::MAX).unwrap();
        let mut rng = StdRng::seed_from_u64(seed);
        let shm = std::path::Path::new("/dev/shm");
        let parent = if shm.is_dir() {
            shm.to_path_buf()
        } else {
            std::env::temp_dir()
        };
        let dir = tempfile::Builder::new()
            .prefix("stele-sim-")
            .tempdir_in(parent)
            .unwrap();
        let root = dir.path().to_path_buf();
        let transfers = root.join("transfers");
        std::fs::create_dir(&transfers).unwrap();
        let around = Surroundings {
            clock: Clock::new(),
            oracle: Arc::new(Mutex::new(Oracle::default())),
            transfers,
            transfer_count: Arc::default(),
            fault,
        };
        let count = count.unwrap_or_else(|| [1, 3, 3, 3, 3, 3, 5, 5][rng.random_range(0..8)]);
        let traffic = Traffic {
            has_compactions: rng.random(),
            has_many_leases: rng.random(),
            has_shared_leases: rng.random(),
            has_accounts: seed % 2 == 1,
        };
        let troubles = Troubles::new(count, &mut rng);
        around.oracle.lock().members = MemberList::of_founders(count);
        let mut world = World {
            seed,
            around,
            hosts: Vec::new(),
            network: Network::new(),
            clients: Vec::new(),
            watches: Vec::new(),
            holder: Holder::default(),
            follow_up: FollowUp::default(),
            troubles,
            lasting: Lasting::default(),
            root,
            ending: Ending::default(),
            events: BTreeMap::new(),
            event_count: 0,
            trace: is_traced.then(VecDeque::new),
            digest: 0,
            healed_at: None,
            traffic,
            administrator: None,
            skipped: None,
            rng,
            _dir: dir,
        };
        let members: Vec<Member> = (1..=count).map(member).collect();
        for id in 1..=count {
            world.add_host(id, &members, members::Start::NewCluster);
        }
        world
    }

    fn plan_clients_and_troubles(&mut self) {
        let host_count = self.hosts.len();
        for client in 0..4 {
            let host = self.rng.random_range(0..host_count);
            let user = [ROOT, USERS[0], USERS[1], USERS[0]][client as usize];
            self.clients.push(Client::new(client + 1, host, user));
            self.plan(SECOND, Event::Client(client as usize));
        }
        if self.traffic.has_accounts {
            let number = self.clients.len();
            self.clients.push(Client::new(number as u64 + 1, 0, ROOT));
            self.administrator = Some(number);
            self.plan(SECOND, Event::Client(number));
        }
        self.plan_follow_ups();
        for watch in 0..2 {
            let host = self.rng.random_range(0..host_count);
            self.watches.push(Watch::new(host, watch == 0));
            self.plan(SECOND, Event::Watch(watch));
        }
        // Members are 0, 10 or 50 ms apart.
        self.network.latency = [0, 0, 5, 25][self.rng.random_range(0..4)] * MILLISECOND;
        if self.troubles.is_steady || self.rng.random_ratio(1, 4) {
            self.plan(3 * SECOND, Event::Holder);
        }
        self.plan(2 * SECOND, Event::Trouble(Trouble::Next));
    }

    /// Bootstraps and starts a member.
    pub fn add_host(&mut self, id: u64, members: &[Member], start: members::Start) {
        let mut host = Host::new(id, &self.root, members, start);
        host.tick = self.rng.random_range(93..=107) * MILLISECOND;
        // Vary the election timeouts, because equal ones would split the vote forever.
        host.election_ticks = 10 + (self.rng.random_range(0..3) * 3 + id as usize) % 9;
        host.applies_early = !is_like_etcd(self.seed, id);
        host.entries_per_flush = self.troubles.entries_per_flush;
        host.catch_up_entries = self.troubles.catch_up_entries;
        host.bootstrap();
        self.hosts.push(host);
        self.start_host(self.hosts.len() - 1);
    }

    pub fn start_host(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if host.life.is_some() || host.is_gone || host.is_kept_down {
            return;
        }
        let started = host.start(&self.around);
        let (life, tick) = (host.lives, host.tick);
        self.note(|| format!("member {} starts", at + 1));
        self.check_start(at, started);
        let first = self.rng.random_range(0..tick);
        self.plan(first, Event::Tick(at, life));
        self.plan(500 * MILLISECOND, Event::Chore(at, life));
        self.settle(at);
    }

    pub fn crash_host(&mut self, at: usize) {
        let Some(life) = &self.hosts[at].life else {
            return;
        };
        self.around.oracle.lock().counts.crashes_ahead += u64::from(life.is_ahead_of_log());
        for client in &mut self.clients {
            let asked = client.in_flight.take_if(|asked| asked.host == at);
            if let Some(asked) = asked {
                let mut oracle = self.around.oracle.lock();
                client.check(&asked, Answer::Unknown, &mut oracle);
            }
        }
        for watch in self.watches.iter_mut().filter(|watch| watch.host == at) {
            watch.close();
        }
        let lost = self.hosts[at].crash(&mut self.rng);
        self.around.oracle.lock().counts.crashes += 1;
        self.note(|| format!("member {} crashes, {lost} file operations are lost", at + 1));
    }

    /// Drops the messages on their way to a member, as the end of its connections does.
    pub fn lose_messages_to(&mut self, at: usize) {
        for (key, event) in std::mem::take(&mut self.events) {
            match event {
                Event::Deliver(to, message) if to == at => self.lose(at, &message),
                event => _ = self.events.insert(key, event),
            }
        }
    }

    pub fn now(&self) -> u64 {
        self.around.clock.now()
    }

    /// Schedules an event. `after` is the delay in microseconds.
    pub fn plan(&mut self, after: u64, event: Event) {
        self.event_count += 1;
        let at = self.now() + after;
        self.events.insert((at, self.event_count), event);
    }

    pub fn note(&mut self, text: impl FnOnce() -> String) {
        let Some(trace) = &mut self.trace else { return };
        if trace.len() == SHOWN_STEPS {
            trace.pop_front();
        }
        let now = self.around.clock.now();
        trace.push_back(format!("{:>9.4} {}", now as f64 / 1e6, text()));
    }

    pub fn fail(&self, what: String) {
        self.around.oracle.lock().fail(what);
    }

    fn has_failed(&self) -> bool {
        self.around.oracle.lock().violation.is_some()
    }

    pub fn mix(&mut self, number: u64) {
        self.digest = (self.digest.rotate_left(5) ^ number).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    fn run(&mut self) {
        while let Some(((at, number), event)) = self.events.pop_first() {
            if self.has_failed() {
                return;
            }
            if self.healed_at.is_some_and(|healed| at > healed + RECOVERY) {
                break;
            }
            self.around.clock.set(at);
            self.mix(at);
            self.mix(number);
            self.handle(event);
        }
        if !self.has_failed() {
            self.check_ending();
        }
    }

    fn handle(&mut self, event: Event) {
        let (host, life) = match &event {
            Event::Tick(host, life)
            | Event::Synced(host, life)
            | Event::Apply(host, life)
            | Event::Drive(host, life)
            | Event::Leave(host, life)
            | Event::Flushed(host, life)
            | Event::Chore(host, life)
            | Event::Gone(host, life, _)
            | Event::Unreachable(host, life, _)
            | Event::SnapshotSent { host, life, .. } => (*host, Some(*life)),
            Event::Deliver(host, _) => (*host, None),
            Event::Client(client) => return self.client(*client),
            Event::Withdraw(client, number) => return self.withdraw(*client, *number),
            Event::GiveUp(client, number) => return self.give_up(*client, *number),
            Event::Watch(watch) => return self.watch(*watch),
            Event::Holder => return self.hold_leases(),
            Event::Trouble(trouble) => {
                let trouble = trouble.clone();
                return self.trouble(trouble);
            }
            Event::Lasting(step) => return self.take_step(*step),
            Event::Heal => return self.heal(),
        };
        let member = &self.hosts[host];
        if member.life.is_none() || life.is_some_and(|life| life != member.lives) {
            if let Event::Deliver(_, message) = event {
                self.lose(host, &message);
            }
            return;
        }
        if member.paused_until > self.now() {
            return self.put_off(host, event);
        }
        if self.waits_for_hung_disk(&event) {
            return self.plan(100 * MILLISECOND, event);
        }
        let is_ahead = member.life.as_ref().is_some_and(Life::is_ahead_of_log);
        if self.troubles.crashes_now(is_ahead, &mut self.rng) && self.is_troubled() {
            if let Event::Deliver(_, message) = &event {
                self.lose(host, message);
            }
            return self.trouble(Trouble::Crash(host));
        }
        if matches!(event, Event::Drive(..)) {
            return self.settle(host);
        }
        self.member_event(host, event);
        self.settle_soon(host);
    }

    /// Delays an event until a paused member resumes. All delayed events then happen in random
    /// order.
    pub fn put_off(&mut self, host: usize, event: Event) {
        let after = self.hosts[host].paused_until - self.now();
        let is_first = matches!(event, Event::Chore(..) | Event::Drive(..)) && self.rng.random();
        let late = if is_first {
            0
        } else {
            self.rng.random_range(0..WAKING)
        };
        self.plan(after + late, event);
    }

    /// A hung disk finishes no sync and no flush, and its member cannot send a snapshot.
    fn waits_for_hung_disk(&self, event: &Event) -> bool {
        let at = match event {
            Event::Synced(at, _) | Event::Flushed(at, _) => *at,
            Event::Deliver(_, message) if message.msg_type == MessageType::MsgSnapshot => {
                message.from as usize - 1
            }
            _ => return false,
        };
        self.hosts[at].is_disk_hung
    }

    /// Repairs everything. The members must recover.
    pub fn heal(&mut self) {
        self.note(|| "all is repaired".to_owned());
        self.healed_at = Some(self.now());
        self.network.mend_cuts();
        for host in &mut self.hosts {
            host.is_disk_hung = false;
            host.is_kept_down = false;
        }
        self.end_passing_faults();
        self.begin_ending();
    }

    pub fn end_passing_faults(&mut self) {
        self.network.heal();
        for at in 0..self.hosts.len() {
            let host = &mut self.hosts[at];
            host.paused_until = 0;
            host.max_sync = 2 * MILLISECOND;
            host.max_apply = MILLISECOND;
            host.applies_from = 0;
            self.start_host(at);
        }
    }

    pub fn is_traced(&self) -> bool {
        self.trace.is_some()
    }

    pub fn is_healed(&self) -> bool {
        self.healed_at.is_some()
    }

    pub fn healed_at(&self) -> Option<u64> {
        self.healed_at
    }

    /// Whether new passing faults may begin.
    pub fn is_troubled(&self) -> bool {
        !self.is_healed() && !self.lasting.is_frozen
    }
}

pub fn member(id: u64) -> Member {
    Member {
        id,
        peer_ur_ls: vec![format!("http://member-{id}:2380")],
        ..Member::default()
    }
}
