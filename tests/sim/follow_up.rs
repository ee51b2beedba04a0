//! A client that looks for stale answers of a deposed leader.
//!
//! The other clients rarely find any, because they soon all wait for a paused leader themselves.
//! This one is idle until two members consider themselves the leader. Then it changes something
//! through the newer one, and asks the older one about it.

use bytes::Bytes;
use rand::Rng as _;
use stele::internals::auth::ROOT;

use super::clients::{Client, KEYS, Op};
use super::clock::{MILLISECOND, SECOND};
use super::world::{Event, World};

/// Longer than a run, so that a paused leader does not see the lease expire.
const TTL_SECONDS: i64 = 60;

#[derive(Default)]
pub struct FollowUp {
    pub client: Option<usize>,
    /// The deposed leader, and the operation that it gets next.
    question: Option<(usize, Op)>,
}

impl World {
    pub fn plan_follow_ups(&mut self) {
        let number = self.clients.len();
        self.clients.push(Client::new(number as u64 + 1, 0, ROOT));
        self.follow_up.client = Some(number);
        self.plan(SECOND, Event::Client(number));
    }

    /// Starts the client's next operation, or looks again soon.
    pub fn follow_up(&mut self, number: usize) {
        let next = self.next_follow_up(number);
        if !next.is_some_and(|(at, op)| self.ask(number, at, op)) {
            self.plan(100 * MILLISECOND, Event::Client(number));
        }
    }

    fn next_follow_up(&mut self, number: usize) -> Option<(usize, Op)> {
        let leader = self.leader()?;
        let client = &mut self.clients[number];
        if let Some(login) = client.login() {
            return Some((leader, login));
        }
        if let Some(question) = self.follow_up.question.take() {
            return Some(question);
        }
        let count = client.count;
        let Some(id) = client.first_lease() else {
            // The other clients' leases have higher ids.
            let id = count as i64 + 1;
            let ttl = TTL_SECONDS;
            return Some((leader, Op::Grant { id, ttl }));
        };

        let deposed = self.deposed_leader(leader)?;
        if self.rng.random() {
            self.follow_up.question = Some((deposed, Op::Renew { id }));
            return Some((leader, Op::Revoke { id }));
        }
        let key = Bytes::from_static(KEYS[0].as_bytes());
        let get = Op::Get {
            key: key.clone(),
            revision: 0,
            is_serializable: false,
        };
        let put = Op::Put {
            key,
            value: Bytes::from(format!("follow-up-{count}")),
            lease: 0,
        };
        self.follow_up.question = Some((deposed, get));
        Some((leader, put))
    }

    fn deposed_leader(&self, leader: usize) -> Option<usize> {
        let mut others = (0..self.hosts.len()).filter(|at| *at != leader);
        others.find(|at| {
            let life = self.hosts[*at].life.as_ref();
            life.is_some_and(|life| life.consensus.status().is_leader)
        })
    }
}
