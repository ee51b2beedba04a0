//! Runs in which faults last, to check that a sound majority serves meanwhile.
//!
//! Such a run begins like any other. Then its passing faults end, and it chooses a *sound majority*:
//! voters whose disks work and that reach each other. The other members get hung disks, crashes, and
//! cut or one-way links, for good. A write through a member of the sound majority must succeed
//! within [`LIMIT`]. Only then is everything repaired.
//!
//! In half of the runs, the clients fall silent when the faults begin. In a third, a sound member
//! is down until the last fault, so that it may need a snapshot. In another third, the other members
//! keep a bare majority with one sound member, and one of their disks hangs.

use bytes::Bytes;
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use stele::internals::auth::ROOT;

use super::clients::{Client, KEYS, Op};
use super::clock::{MILLISECOND, SECOND};
use super::host::ELECTION_TIMEOUT;
use super::world::{Event, World};

/// The bound that docs/internals/replication.md promises.
const LIMIT: u64 = 10 * ELECTION_TIMEOUT.as_micros() as u64;

/// The lasting faults begin within this time. It also outlasts any slow sync or late message.
const ONSET: u64 = 3 * SECOND;

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Takes a member down, so that it falls behind.
    Lag(usize),
    /// Ends the passing faults, and plans the other steps.
    Freeze,
    HangDisk(usize),
    Crash(usize),
    /// Blocks the messages from the first member to the second.
    Cut(usize, usize),
    SilenceClients,
    /// Starts the member of [`Step::Lag`] again.
    Return(usize),
    /// Starts to write through each member of the sound majority.
    Probe,
    Deadline,
}

/// The default is a run without lasting faults.
#[derive(Default)]
pub struct Lasting {
    pub is_frozen: bool,
    pub are_clients_silent: bool,
    lagging: Option<usize>,
    sound: Vec<usize>,
    /// The clients of [`Step::Probe`], and when they began.
    probes: Vec<usize>,
    probed_at: u64,
}

impl Lasting {
    pub fn is_probe(&self, client: usize) -> bool {
        self.probes.contains(&client)
    }
}

impl World {
    pub fn plan_lasting_faults(&mut self) {
        if self.rng.random_ratio(1, 3) {
            let at = self.rng.random_range(0..self.hosts.len());
            self.plan_step(SECOND, Step::Lag(at));
        }
        let after = self.rng.random_range(2 * SECOND..6 * SECOND);
        self.plan_step(after, Step::Freeze);
    }

    pub fn take_step(&mut self, step: Step) {
        if self.is_healed() {
            return;
        }
        self.note(|| format!("lasting faults, with members counted from 0: {step:?}"));
        match step {
            Step::Lag(at) => {
                self.lasting.lagging = Some(at);
                self.keep_down(at);
            }
            Step::Freeze => self.freeze(),
            Step::HangDisk(at) => self.hosts[at].is_disk_hung = true,
            Step::Crash(at) => self.keep_down(at),
            Step::Cut(from, to) => self.network.cut(from as u64 + 1, to as u64 + 1),
            Step::SilenceClients => self.lasting.are_clients_silent = true,
            Step::Return(at) => {
                self.hosts[at].is_kept_down = false;
                self.start_host(at);
            }
            Step::Probe => self.probe(),
            Step::Deadline => self.fail_for_lack_of_progress(),
        }
    }

    /// Starts the probes of a fixed case, which has caused the faults itself.
    pub fn probe_through(&mut self, sound: Vec<usize>) {
        self.await_repair();
        self.lasting.sound = sound;
        self.probe();
    }

    pub fn probe_op(&self, client: usize) -> Op {
        Op::Put {
            key: Bytes::from_static(KEYS[0].as_bytes()),
            value: Bytes::from(format!("probe-{client}-{}", self.now())),
            lease: 0,
        }
    }

    pub fn probe_succeeded(&mut self) {
        let waited = (self.now() - self.lasting.probed_at) / MILLISECOND;
        self.around.oracle.lock().counts.slowest_probe = waited;
        self.heal();
    }

    fn plan_step(&mut self, after: u64, step: Step) {
        self.plan(after, Event::Lasting(step));
    }

    fn keep_down(&mut self, at: usize) {
        self.hosts[at].is_kept_down = true;
        self.crash_for_a_while(at);
    }

    fn freeze(&mut self) {
        self.lasting.is_frozen = true;
        self.end_passing_faults();
        let unsound = self.choose_sound_majority();
        let onsets: Vec<u64> = match self.rng.random_ratio(1, 3) {
            true => vec![self.plan_bare_majority(&unsound)],
            false => unsound.iter().map(|at| self.plan_faults_of(*at)).collect(),
        };
        if self.rng.random() {
            let after = onsets[0] + self.rng.random_range(0..100 * MILLISECOND);
            self.plan_step(after, Step::SilenceClients);
        }
        if let Some(at) = self.lasting.lagging {
            self.plan_step(ONSET, Step::Return(at));
        }
        let idle = [0, 6 * SECOND][self.rng.random_range(0..2)];
        self.plan_step(ONSET + idle, Step::Probe);
    }

    /// Returns the other members. Usually the leader is the first of them.
    fn choose_sound_majority(&mut self) -> Vec<usize> {
        let mut members: Vec<usize> = (0..self.hosts.len()).collect();
        members.shuffle(&mut self.rng);
        let leader = self.leader().filter(|_| self.rng.random_ratio(3, 4));
        members.sort_by_key(|at| (Some(*at) != leader, Some(*at) == self.lasting.lagging));
        self.lasting.sound = members.split_off(members.len() / 2);
        members
    }

    /// Leaves the first unsound member with a bare majority, in which one disk hangs. If it leads,
    /// its heartbeats are answered, and nothing commits. Returns the time until the disk hangs.
    fn plan_bare_majority(&mut self, unsound: &[usize]) -> u64 {
        let first = unsound[0];
        let after = self.rng.random_range(0..ONSET);
        for other in self.lasting.sound.clone().into_iter().skip(1) {
            self.plan_step(after, Step::Cut(first, other));
            self.plan_step(after, Step::Cut(other, first));
        }

        let hung = unsound[self.rng.random_range(0..unsound.len())];
        let onset = self.rng.random_range(0..ONSET);
        self.plan_step(onset, Step::HangDisk(hung));
        onset
    }

    /// Returns the time until the member's own fault, if any, begins.
    fn plan_faults_of(&mut self, at: usize) -> u64 {
        let onset = self.rng.random_range(0..ONSET);
        match self.rng.random_range(0..8) {
            0..4 => {
                // With slow syncs, the one that hangs may have been queued behind another.
                self.hosts[at].max_sync = [2, 400][self.rng.random_range(0..2)] * MILLISECOND;
                self.plan_step(onset, Step::HangDisk(at));
            }
            4 => self.plan_step(onset, Step::Crash(at)),
            _ => {}
        }
        for other in (0..self.hosts.len()).filter(|other| *other != at) {
            let cuts: &[Step] = match self.rng.random_range(0..10) {
                0..3 => &[Step::Cut(at, other), Step::Cut(other, at)],
                3 => &[Step::Cut(at, other)],
                4 => &[Step::Cut(other, at)],
                _ => &[],
            };
            let after = self.rng.random_range(0..ONSET);
            for cut in cuts {
                self.plan_step(after, *cut);
            }
        }
        onset
    }

    fn probe(&mut self) {
        self.lasting.probed_at = self.now();
        for at in self.lasting.sound.clone() {
            let number = self.clients.len();
            self.clients.push(Client::new(number as u64 + 1, at, ROOT));
            self.lasting.probes.push(number);
            self.plan(0, Event::Client(number));
        }
        self.plan_step(LIMIT, Step::Deadline);
    }

    fn fail_for_lack_of_progress(&self) {
        let id = |at: usize| self.hosts[at].id;
        let sound: Vec<u64> = self.lasting.sound.iter().copied().map(id).collect();
        let hung = self.hosts.iter().filter(|host| host.is_disk_hung);
        let hung: Vec<u64> = hung.map(|host| host.id).collect();
        let leader = self.leader().map(id);
        self.fail(format!(
            "the sound majority {sound:?} takes no write; leader {leader:?}, hung disks {hung:?}"
        ));
    }
}
