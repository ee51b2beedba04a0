//! The end of a run. Once all faults are repaired, every member must serve again and all members
//! must have the same data.

use std::collections::BTreeSet;

use bytes::Bytes;
use stele::internals::LogId;
use stele::internals::auth::table;
use stele::internals::proto::authpb::Role;
use stele::internals::storage::{Engine, StorageError};

use super::accounts::USERS;
use super::clients::{Client, Op};
use super::clock::{MILLISECOND, SECOND};
use super::host::Life;
use super::sessions::{LAST_KEY, last_change};
use super::world::{Event, World};

/// The last writes, one through each member.
#[derive(Default)]
pub struct Ending {
    /// The index of the first client that sends a last write. All clients after it send one too.
    pub first_client: usize,
    pub answered: BTreeSet<usize>,
}

impl World {
    pub fn begin_ending(&mut self) {
        self.ending.first_client = self.clients.len();
        for at in 0..self.hosts.len() {
            self.plan_last_write(at);
        }
    }

    pub fn plan_last_write(&mut self, at: usize) {
        let number = self.clients.len();
        self.clients
            .push(Client::new(number as u64 + 1, at, USERS[0]));
        self.plan(SECOND, Event::Client(number));
    }

    /// Returns a client's final operation after the faults are repaired, or `None` once that
    /// operation has succeeded.
    pub fn last_op(&mut self, number: usize) -> Option<Op> {
        if self.administrator == Some(number) {
            // The administrator changes auth so that the last writes are permitted. If no change is
            // needed at the moment, check again later. An earlier, delayed change may still be
            // applied and alter the permissions.
            let change = last_change(self.around.oracle.lock().accounts.latest());
            if change.is_none() {
                self.plan(200 * MILLISECOND, Event::Client(number));
            }
            return change.map(Op::Change);
        }
        let is_due = number >= self.ending.first_client && !self.ending.answered.contains(&number);
        is_due.then(|| Op::Put {
            key: Bytes::from_static(LAST_KEY.as_bytes()),
            value: Bytes::from(format!("end-{number}-{}", self.now())),
            lease: 0,
        })
    }

    /// Runs the final checks.
    pub fn check_ending(&mut self) {
        if let Some(loss) = self.troubles.loss {
            self.fail(format!("{loss:?} is not repaired"));
        }
        self.catch_up_watches();
        if let Err(problem) = self.compare_members() {
            self.fail(problem);
        }
    }

    /// Delivers all remaining events, because a watch that has just reconnected may be behind.
    fn catch_up_watches(&mut self) {
        for life in self.hosts.iter_mut().filter_map(|host| host.life.as_mut()) {
            while life.hub.catch_up(&mut life.sweep) {}
        }
        for watch in &mut self.watches {
            watch.receive(None, &mut self.around.oracle.lock());
        }
    }

    fn compare_members(&self) -> Result<(), String> {
        let lives = self.hosts.iter().filter_map(|host| host.life.as_ref());
        let first = lives.max_by_key(|life| life.stepped.machine().last_applied());
        let first = first.ok_or("no member is running")?;
        let members = first.stepped.machine().published().members();
        let expected = State::of(first)?;
        let last = self.around.oracle.lock().history.last();
        if expected.revision != last {
            let revision = expected.revision;
            return Err(format!(
                "at the end {last} is known, but the furthest is at {revision}"
            ));
        }
        let oracle = self.around.oracle.lock();
        let accounts = oracle.accounts.latest();
        if !accounts.is_as_stored(&expected.users, &expected.roles) {
            return Err(format!("{expected:?} ends without {accounts:?}"));
        }
        drop(oracle);
        for member in members.iter() {
            let at = member.id as usize - 1;
            let Some(life) = &self.hosts[at].life else {
                return Err(format!("member {} does not run at the end", member.id));
            };
            if !self
                .ending
                .answered
                .contains(&(self.ending.first_client + at))
            {
                let status = life.consensus.status();
                return Err(format!(
                    "member {} has not served again: {status:?}",
                    member.id
                ));
            }
            let state = State::of(life)?;
            if state != expected {
                return Err(format!(
                    "member {} ends with {state:?}, not {expected:?}",
                    member.id
                ));
            }
        }
        for watch in &self.watches {
            let is_member = members
                .iter()
                .any(|member| member.id == watch.host as u64 + 1);
            if is_member && watch.next != last + 1 {
                return Err(format!(
                    "a watch has reached {}, not {last}",
                    watch.next - 1
                ));
            }
        }
        Ok(())
    }
}

/// The state on which all members must agree.
#[derive(Debug, PartialEq)]
struct State {
    applied: LogId,
    revision: i64,
    hash: u32,
    compacted: i64,
    leases: Vec<i64>,
    members: Vec<(u64, bool)>,
    users: Vec<table::StoredUser>,
    roles: Vec<Role>,
}

impl State {
    fn of(life: &Life) -> Result<State, String> {
        let machine = life.stepped.machine();
        let engine = &life.engine;
        let hash = life.store.hash_kv(0);
        let hash = hash.map_err(|error| format!("HashKV fails: {error}"))?;
        let mut leases: Vec<i64> = machine.leases().map(|lease| lease.id).collect();
        leases.sort_unstable();
        let members = machine.published().members();
        let members = members.iter().map(|member| (member.id, member.is_learner));
        Ok(State {
            applied: machine.last_applied(),
            revision: hash.revision,
            hash: hash.hash,
            compacted: hash.compact_revision,
            leases,
            members: members.collect(),
            users: rows(engine, table::user_names, table::user),
            roles: rows(engine, table::role_names, table::role),
        })
    }
}

/// All users or all roles, as they are stored.
fn rows<T>(
    engine: &Engine,
    names: fn(&Engine) -> Result<Vec<String>, StorageError>,
    row: fn(&Engine, &str) -> Result<Option<T>, StorageError>,
) -> Vec<T> {
    let names = names(engine).unwrap();
    let rows = names.iter().filter_map(|name| row(engine, name).unwrap());
    rows.collect()
}
