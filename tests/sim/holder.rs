//! A client that keeps many leases alive on one stream, as etcd's Go client does.
//!
//! It renews each lease three times per TTL, and does not wait for the responses. The stream goes
//! to the leader, and is served by the real [`renew_in_order`]. The oracle checks each response.
//! In a steady run, in which slow applies are the only fault, there are three more checks: the
//! leader stays, no lease is lost, and each keep-alive is answered within [`ANSWER_LIMIT`].

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use rand::Rng as _;
use stele::internals::consensus::ProposeError;
use stele::internals::machine::command::Origin;
use stele::internals::proto::etcdserverpb::LeaseGrantRequest;
use stele::internals::rpc::renew_in_order;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Fault;
use super::clock::{MILLISECOND, SECOND};
use super::edge::renew;
use super::world::{Event, World};

/// More than one stream could renew one by one, with members 50 ms apart.
const LEASES: i64 = 60;
const FIRST_ID: i64 = 1_000_000;
const TTL_SECONDS: i64 = 2;
const RENEWAL_INTERVAL: u64 = TTL_SECONDS as u64 * SECOND / 3;

/// Two round trips between the members, with room for syncs and the simulator's own delays.
const ANSWER_LIMIT: u64 = 300 * MILLISECOND;

/// More than the keep-alives of a whole run.
const MAX_UNREAD: usize = 4096;

#[derive(Default)]
pub struct Holder {
    /// The number of grants that were sent.
    asked: i64,
    /// The ids of the granted leases, each with the time of its next keep-alive.
    due: BTreeMap<i64, u64>,
    connection: Option<Connection>,
}

/// The holder's calls to one leader.
struct Connection {
    host: usize,
    life: u64,
    term: u64,
    /// Each pending grant with its lease id and the time at which it was sent.
    grants: Vec<(i64, u64, LocalBoxFuture<'static, bool>)>,
    requests: mpsc::Sender<Result<i64, ProposeError>>,
    responses: LocalBoxStream<'static, Result<Vec<i64>, ProposeError>>,
    /// The lease id and time of each unanswered keep-alive.
    sent: VecDeque<(i64, u64)>,
}

impl World {
    /// Sends the grants and keep-alives that are due, until the faults are repaired.
    pub fn hold_leases(&mut self) {
        if self.is_healed() {
            self.holder.connection = None;
            return;
        }
        let pause = self.rng.random_range(10 * MILLISECOND..100 * MILLISECOND);
        self.plan(pause, Event::Holder);
        self.follow_leader();
        let now = self.now();
        let Some(connection) = &mut self.holder.connection else {
            return;
        };
        let at = connection.host;
        let life = self.hosts[at].life.as_ref().expect("the leader runs");
        let first = self.holder.asked;
        self.holder.asked = LEASES.min(first + LEASES / 4);
        for id in FIRST_ID + first..FIRST_ID + self.holder.asked {
            let (consensus, ttl) = (life.consensus.clone(), TTL_SECONDS);
            let grant = LeaseGrantRequest { ttl, id };
            let granting = async move { consensus.propose(Origin::Member, grant).await.is_ok() };
            connection.grants.push((id, now, granting.boxed_local()));
        }
        for (&id, due) in self.holder.due.iter_mut().filter(|(_, due)| **due <= now) {
            *due = now + RENEWAL_INTERVAL;
            connection.requests.try_send(Ok(id)).expect("there is room");
            connection.sent.push_back((id, now));
        }
        if let Some(&(id, sent)) = connection.sent.front()
            && self.troubles.is_steady
            && now > sent + ANSWER_LIMIT
        {
            return self.fail(format!(
                "the renewal of {id} at {sent} is unanswered at {now}"
            ));
        }
        if self.hosts[at].paused_until <= now {
            self.poll_holder(at);
            self.settle_soon(at);
        }
    }

    /// Opens a new stream if the leader has changed.
    fn follow_leader(&mut self) {
        let leader = self.leader().map(|at| {
            let life = self.hosts[at].life.as_ref().expect("the leader runs");
            (at, self.hosts[at].lives, life.consensus.status().term)
        });
        let connected = self.holder.connection.as_ref();
        let connected = connected.map(|open| (open.host, open.life, open.term));
        if connected == leader {
            return;
        }
        if connected.is_some() && self.troubles.is_steady {
            self.fail(format!("a slow apply has deposed the leader {connected:?}"));
        }
        self.holder.connection = leader.map(|(at, _, term)| self.connect(at, term));
    }

    fn connect(&self, at: usize, term: u64) -> Connection {
        let life = self.hosts[at].life.as_ref().expect("the leader runs");
        let handles = (life.consensus.clone(), life.lessor.clone());
        let (clock, fault) = (self.around.clock.clone(), self.around.fault);
        let renew = move |ids: Vec<i64>| {
            let ((consensus, lessor), clock) = (handles.clone(), clock.clone());
            async move { renew(&consensus, &lessor, &clock, fault, &ids).await }
        };
        let (requests, ids) = mpsc::channel(MAX_UNREAD);
        let ids = ReceiverStream::new(ids);
        let responses = match fault {
            Some(Fault::RenewOneByOne) => {
                let ids = ids.map(|id: Result<_, _>| Vec::from_iter(id));
                ids.then(renew).boxed_local()
            }
            _ => renew_in_order(ids, renew).boxed_local(),
        };
        Connection {
            host: at,
            life: self.hosts[at].lives,
            term,
            grants: Vec::new(),
            requests,
            responses,
            sent: VecDeque::new(),
        }
    }

    /// Collects the responses of the member `at`.
    pub fn poll_holder(&mut self, at: usize) {
        let (holder, life) = (&mut self.holder, self.hosts[at].lives);
        let is_here = |open: &&mut Connection| (open.host, open.life) == (at, life);
        let Some(connection) = holder.connection.as_mut().filter(is_here) else {
            return;
        };
        let mut context = Context::from_waker(Waker::noop());
        let mut oracle = self.around.oracle.lock();
        connection.grants.retain_mut(|(id, sent, granting)| {
            let outcome = granting.poll_unpin(&mut context);
            if outcome == Poll::Ready(true) {
                oracle.lease_promised(*id, *sent, TTL_SECONDS);
                holder.due.insert(*id, 0);
            }
            outcome.is_pending()
        });
        // A batch starts at the second poll after its last request. The stream asks for that poll
        // through the waker, which does nothing here.
        let mut poll = || connection.responses.poll_next_unpin(&mut context);
        while let Some(batch) = [(); 2].iter().map(|()| poll()).find(Poll::is_ready) {
            let Poll::Ready(Some(Ok(ttls))) = batch else {
                if self.troubles.is_steady {
                    oracle.fail(format!("the keep-alive stream has ended with {batch:?}"));
                }
                holder.connection = None;
                return;
            };
            for ttl in ttls {
                let (id, sent) = connection.sent.pop_front().expect("it was asked for");
                if ttl > 0 {
                    oracle.counts.renewals += 1;
                    oracle.lease_promised(id, sent, ttl);
                    continue;
                }
                oracle.lease_gone(id);
                holder.due.remove(&id);
                if self.troubles.is_steady {
                    oracle.fail(format!("lease {id} was renewed on time, but has ended"));
                }
            }
        }
    }
}
