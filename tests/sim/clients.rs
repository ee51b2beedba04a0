//! Simulated clients. Each runs one operation at a time through one of the members.
//!
//! This file chooses the operations and checks their results; the module `edge` serves the
//! operations. An operation that times out may or may not have taken effect.

use std::pin::Pin;

use bytes::Bytes;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use stele::internals::auth::Access;
use stele::internals::machine::CommandError;
use stele::internals::machine::command::AuthChangeKind;

use super::accounts::Wanted;
use super::oracle::Oracle;
use super::sessions::Session;

/// There are few keys, so that clients conflict.
pub const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[derive(Debug, Clone)]
pub enum Op {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Delete {
        key: Bytes,
    },
    /// Puts if the key's mod_revision equals `expected`.
    Swap {
        key: Bytes,
        value: Bytes,
        expected: i64,
    },
    PutMany {
        puts: Vec<(Bytes, Bytes)>,
    },
    Get {
        key: Bytes,
        /// The revision to read at, or 0 for the latest.
        revision: i64,
        is_serializable: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Renew {
        id: i64,
    },
    Revoke {
        id: i64,
    },
    Compact {
        revision: i64,
    },
    Change(AuthChangeKind),
    Login {
        user: &'static str,
        secret: String,
    },
}

#[derive(Debug)]
pub enum Answer {
    /// The revision and, for a delete, whether the key existed.
    Done(i64, bool),
    /// The compare failed. Contains the revision and the key's current record.
    NotSwapped(i64, Option<Bytes>),
    Read(i64, Option<Bytes>),
    /// The TTL, or 0 if the lease is gone.
    Renewed(i64),
    Refused(CommandError),
    ReadRefused,
    /// An auth change succeeded.
    Changed,
    /// A login succeeded. Contains the auth token.
    LoggedIn(String),
    /// The login was refused because auth is disabled.
    NoLogin,
    UnknownToken,
    /// The operation has had no effect, and never will.
    Withdrawn,
    Unknown,
}

pub type Asking = Pin<Box<dyn Future<Output = Answer>>>;

pub struct InFlight {
    pub op: Op,
    pub number: u64,
    pub host: usize,
    pub life: u64,
    pub began: u64,
    /// The highest revision that any client had seen when the operation began.
    pub floor: i64,
    pub user: &'static str,
    /// The number of auth states when the operation began; each auth change adds a state.
    /// `states_floor` is the index of the latest state that had been acknowledged by then.
    pub states: usize,
    pub states_floor: usize,
    pub asking: Asking,
}

pub struct Client {
    id: u64,
    pub host: usize,
    pub in_flight: Option<InFlight>,
    pub count: u64,
    /// This client's leases, with their TTLs.
    leases: Vec<(i64, i64)>,
    /// The last mod_revision that this client saw for each key.
    seen: Vec<(Bytes, i64)>,
    pub session: Session,
}

/// The kinds of traffic in a run.
#[derive(Clone, Copy)]
pub struct Traffic {
    pub has_compactions: bool,
    pub has_many_leases: bool,
    /// Clients also renew other clients' leases, which may have been revoked meanwhile.
    pub has_shared_leases: bool,
    /// Whether the run includes users, roles and logins.
    pub has_accounts: bool,
}

impl Client {
    pub fn new(id: u64, host: usize, user: &'static str) -> Client {
        Client {
            id,
            host,
            in_flight: None,
            count: 0,
            leases: Vec::new(),
            seen: Vec::new(),
            session: Session::new(user),
        }
    }

    /// Returns a login operation if the server has demanded one.
    pub fn login(&mut self) -> Option<Op> {
        self.session.login(format!("{}x{}", self.id, self.count))
    }

    pub fn first_lease(&self) -> Option<i64> {
        self.leases.first().map(|(id, _)| *id)
    }

    pub fn next_op(&mut self, rng: &mut StdRng, oracle: &Oracle, traffic: Traffic) -> Op {
        self.count += 1;
        let value = |part: u32| Bytes::from(format!("{}-{}-{part}", self.id, self.count));
        let mut key = || Bytes::from_static(KEYS.choose(rng).expect("not empty").as_bytes());
        let (key, other) = (key(), key());
        if traffic.has_shared_leases
            && rng.random_ratio(1, 4)
            && let Some(id) = oracle.leases.keys().rev().take(4).choose(rng)
        {
            return Op::Renew { id: *id };
        }
        if traffic.has_many_leases
            && rng.random_ratio(1, 4)
            && let Some((id, _)) = self.leases.choose(rng)
        {
            return Op::Renew { id: *id };
        }
        match rng.random_range(0..100) {
            0..32 => {
                let lease = self.leases.choose(rng).filter(|_| rng.random_ratio(1, 3));
                Op::Put {
                    key,
                    value: value(0),
                    lease: lease.map_or(0, |(id, _)| *id),
                }
            }
            32..52 => Op::Get {
                key,
                revision: 0,
                is_serializable: false,
            },
            52..60 => Op::Get {
                key,
                revision: 0,
                is_serializable: true,
            },
            60..64 => Op::Get {
                key,
                revision: rng.random_range(1..=oracle.shown.max(1)),
                is_serializable: rng.random(),
            },
            64..70 => Op::Delete { key },
            70..80 => {
                let seen = self.seen.iter().rev().find(|(seen, _)| *seen == key);
                Op::Swap {
                    key: key.clone(),
                    value: value(0),
                    expected: seen.map_or(0, |(_, at)| *at),
                }
            }
            80..86 => {
                let mut puts = vec![(key.clone(), value(0))];
                if other != key {
                    puts.push((other, value(1)));
                }
                Op::PutMany { puts }
            }
            86..90 if self.leases.len() < 3 => Op::Grant {
                id: (self.id * 10_000 + self.count) as i64,
                ttl: rng.random_range(2..=4),
            },
            86..98 => match self.leases.choose(rng) {
                Some((id, _)) if rng.random_ratio(1, 8) => Op::Revoke { id: *id },
                Some((id, _)) => Op::Renew { id: *id },
                None => Op::Delete { key },
            },
            _ if traffic.has_compactions && oracle.shown > 10 => Op::Compact {
                revision: oracle.shown - rng.random_range(0..10),
            },
            _ => Op::Delete { key },
        }
    }

    /// Checks a response and updates the client's state.
    pub fn check(&mut self, asked: &InFlight, answer: Answer, oracle: &mut Oracle) {
        let Some(answer) = self.session.check(asked, answer, oracle) else {
            return;
        };
        let (floor, began) = (asked.floor, asked.began);
        match (&asked.op, answer) {
            (op, Answer::Unknown) => {
                oracle.counts.unknown += 1;
                if let Op::Revoke { id } = op {
                    self.leases.retain(|(held, _)| held != id);
                }
            }
            (Op::Put { key, value, .. }, Answer::Done(revision, _)) => {
                oracle.wrote(revision, floor, &[(key.clone(), Some(value.clone()))]);
                self.saw(key, revision);
            }
            (Op::Put { value, lease, .. }, Answer::Refused(error)) => {
                assert_eq!(error, CommandError::LeaseNotFound);
                self.leases.retain(|(held, _)| held != lease);
                oracle.refused(value.clone());
            }
            (Op::Delete { key }, Answer::Done(revision, true)) => {
                oracle.wrote(revision, floor, &[(key.clone(), None)]);
            }
            (Op::Delete { key }, Answer::Done(revision, false)) => {
                oracle.sees("a deletion", revision, floor);
                oracle.read(key, revision, None);
            }
            (
                Op::Swap {
                    key,
                    value,
                    expected,
                },
                Answer::Done(revision, _),
            ) => {
                oracle.wrote(revision, floor, &[(key.clone(), Some(value.clone()))]);
                let before = oracle
                    .history
                    .get(key, revision - 1)
                    .map_or(0, |kv| kv.mod_revision);
                if before != *expected {
                    oracle.fail(format!(
                        "swapped at {revision}, where {key:?} was of {before}, not {expected}"
                    ));
                }
                self.saw(key, revision);
            }
            (
                Op::Swap {
                    key,
                    value,
                    expected,
                },
                Answer::NotSwapped(revision, found),
            ) => {
                oracle.sees("a comparison", revision, floor);
                oracle.read(key, revision, found.as_ref());
                oracle.refused(value.clone());
                let at = oracle
                    .history
                    .get(key, revision)
                    .map_or(0, |kv| kv.mod_revision);
                if at == *expected {
                    oracle.fail(format!(
                        "not swapped at {revision}, where {key:?} is of {at}"
                    ));
                }
                self.saw(key, at);
            }
            (Op::PutMany { puts }, Answer::Done(revision, _)) => {
                let changes: Vec<_> = puts
                    .iter()
                    .map(|(key, value)| (key.clone(), Some(value.clone())))
                    .collect();
                oracle.wrote(revision, floor, &changes);
            }
            (
                Op::Get {
                    key,
                    revision,
                    is_serializable,
                },
                Answer::Read(shown, found),
            ) => {
                if !is_serializable {
                    oracle.sees("a read", shown, floor);
                }
                let at = if *revision == 0 { shown } else { *revision };
                oracle.read(key, at, found.as_ref());
                let at = oracle.history.get(key, at).map_or(0, |kv| kv.mod_revision);
                self.saw(key, at);
            }
            (
                Op::Get {
                    revision,
                    is_serializable,
                    ..
                },
                Answer::ReadRefused,
            ) => {
                // The revision is compacted, or this member has not reached it yet.
                if *revision == 0 || !is_serializable && *revision >= oracle.compacted {
                    oracle.fail(format!("a read at {revision} was refused"));
                }
            }
            (Op::Grant { id, ttl }, Answer::Done(_, _)) => {
                oracle.lease_promised(*id, began, *ttl);
                self.leases.push((*id, *ttl));
            }
            (Op::Renew { id }, Answer::Renewed(0)) => {
                oracle.lease_gone(*id);
                self.leases.retain(|(held, _)| held != id);
            }
            (Op::Renew { id }, Answer::Renewed(ttl)) => {
                oracle.counts.renewals += 1;
                oracle.lease_promised(*id, began, ttl);
            }
            (Op::Revoke { id }, Answer::Done(..) | Answer::Refused(_)) => {
                self.leases.retain(|(held, _)| held != id);
            }
            (Op::Compact { .. }, Answer::Done(..) | Answer::Refused(_)) => {}
            // The request conflicts with an earlier auth change, or the user was deleted.
            (Op::Change(_) | Op::Login { .. }, Answer::Refused(CommandError::Auth(_)))
            | (Op::Login { .. }, Answer::Refused(CommandError::AuthNotEnabled))
            | (Op::Login { .. }, Answer::NoLogin) => {}
            (op, _) => oracle.fail(format!("not an answer to {op:?}")),
        }
    }

    fn saw(&mut self, key: &Bytes, at: i64) {
        self.seen.retain(|(seen, _)| seen != key);
        self.seen.push((key.clone(), at));
    }
}

impl Op {
    /// Returns the key accesses that the operation needs and the first value that it writes.
    /// Returns `None` if its authorization depends on more than its keys.
    pub fn wanted(&self) -> Option<(Wanted, Option<Bytes>)> {
        let (read, write) = (Access::Read, Access::Write);
        let wanted = match self {
            Op::Put { key, lease: 0, .. } | Op::Delete { key } => vec![(write, key.clone())],
            Op::Swap { key, .. } => vec![(read, key.clone()), (write, key.clone())],
            Op::PutMany { puts } => {
                let keys = puts.iter().map(|(key, _)| (write, key.clone()));
                keys.collect()
            }
            Op::Get { key, .. } => vec![(read, key.clone())],
            _ => return None,
        };
        Some((wanted, self.values().into_iter().next()))
    }

    /// The values that the operation writes.
    pub fn values(&self) -> Vec<Bytes> {
        match self {
            Op::Put { value, .. } | Op::Swap { value, .. } => vec![value.clone()],
            Op::PutMany { puts } => puts.iter().map(|(_, value)| value.clone()).collect(),
            _ => Vec::new(),
        }
    }
}
