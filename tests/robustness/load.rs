//! Clients that write and read through random members while faults are injected.
//!
//! Each request is recorded with its start time, end time and outcome. A request that times out may
//! still take effect later. One client, the *probe*, sends puts at a fixed rate without waiting for
//! responses, which shows when writes work again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::task::JoinSet;

use crate::plan::Shared;
use crate::record::{Operation, Outcome, Read, Request};
use crate::request;
use crate::support::client::Client;
use crate::support::operation::{Change, Intent};
use crate::support::read_back::EVERYTHING;
use crate::support::settings::random;

/// Starts all clients. They run until the returned tasks are dropped.
pub fn start(shared: &Arc<Shared>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for number in 0..shared.plan.clients {
        tasks.spawn(Worker::new(number, shared).run());
    }
    tasks.spawn(probe(Worker::new(tasks.len(), shared)));
    tasks.spawn(keep_lease(Worker::new(tasks.len(), shared)));
    if shared.plan.compacts {
        tasks.spawn(compact(Worker::new(tasks.len(), shared)));
    }
    tasks
}

struct Worker {
    number: usize,
    shared: Arc<Shared>,
    members: Vec<Client>,
    random: StdRng,
    written: u64,
    /// The client's current lease, which may have expired.
    lease: Option<i64>,
    granted: i64,
}

impl Worker {
    fn new(number: usize, shared: &Arc<Shared>) -> Worker {
        let urls = shared.urls.iter();
        Worker {
            number,
            shared: shared.clone(),
            members: urls.map(|url| Client::new(url)).collect(),
            random: random(shared.plan.seed ^ ((number as u64) << 32)),
            written: 0,
            lease: None,
            granted: 0,
        }
    }

    async fn run(mut self) {
        let plan = self.shared.plan.clone();
        loop {
            tokio::time::sleep(plan.pause.mul_f64(self.random.random_range(0.0..2.0))).await;
            if self.random.random_bool(plan.reads) {
                let read = self.read();
                self.call(Request::Read(read)).await;
            } else if self.random.random_bool(plan.leases) {
                self.use_lease().await;
            } else {
                self.write().await;
            }
        }
    }

    async fn call(&mut self, request: Request) -> Outcome {
        let member = self.random.random_range(0..self.members.len());
        self.send(member, request).await
    }

    /// Sends a request and records it.
    fn send(&self, member: usize, request: Request) -> impl Future<Output = Outcome> + use<> {
        let (client, shared) = (self.number, self.shared.clone());
        let connection = self.members[member].clone();
        async move {
            let _running = shared.gate.read().await;
            let invoked = shared.start.elapsed();
            let call = request::send(&connection, &request, &shared.plan);
            let outcome = match tokio::time::timeout(shared.plan.timeout, call).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(status)) if request::is_refusal(&status) => {
                    Outcome::Refused(status.to_string())
                }
                Ok(Err(status)) => Outcome::Unknown(status.to_string()),
                Err(_) => Outcome::Unknown("timed out".to_owned()),
            };
            shared.operations.lock().push(Operation {
                client,
                member,
                outcome: outcome.clone(),
                request,
                invoked,
                returned: shared.start.elapsed(),
            });
            outcome
        }
    }

    fn key(&mut self) -> Bytes {
        shared_key(self.random.random_range(0..self.shared.plan.keys))
    }

    /// One of the keys that this client attaches to its leases.
    fn own_key(&mut self) -> String {
        format!("l/{}/{}", self.number, self.random.random_range(0..3))
    }

    /// Returns a unique value, which identifies its request.
    fn value(&mut self) -> Bytes {
        self.written += 1;
        let limit = self.shared.plan.max_value_bytes;
        let padding = "~".repeat(self.random.random_range(0..limit));
        format!("{}.{} {padding}", self.number, self.written).into()
    }

    fn read(&mut self) -> Read {
        let (key, end) = if self.random.random_bool(0.7) {
            (self.key(), Bytes::new())
        } else {
            (EVERYTHING, self.shared.plan.range_end.clone())
        };
        let newest = self.shared.collected.load(Ordering::Relaxed);
        let is_past = newest > 2 && self.random.random_bool(0.1);
        Read {
            key,
            end,
            revision: is_past.then(|| self.random.random_range((newest - 100).max(2)..=newest)),
            is_serializable: self.random.random_bool(0.4),
        }
    }

    async fn write(&mut self) {
        let intent = match self.random.random_range(0..10) {
            0..4 => Intent::Write(vec![Change::put(self.key(), self.value(), 0)]),
            4..6 => Intent::Write(vec![Change::delete(self.key(), "")]),
            6..8 => self.txn(),
            _ => return self.increment().await,
        };
        self.call(Request::Write(intent)).await;
    }

    /// Several changes in random order. At least one is a put, whose value identifies the txn.
    fn txn(&mut self) -> Intent {
        let first = self.random.random_range(0..self.shared.plan.keys);
        let end = first + self.random.random_range(1..5);
        let put = |number| Change::put(shared_key(number), self.value(), 0);
        let mut changes: Vec<_> = (first..end).map(put).collect();
        changes.push(match self.random.random_range(0..8) {
            0 => Change::delete(shared_key(end), ""),
            1 => Change::delete(shared_key(end), shared_key(end + 5)),
            2 => Change::delete(self.own_key(), ""),
            3 => Change::put(self.own_key(), self.value(), 0),
            _ => Change::put(shared_key(end), self.value(), 0),
        });
        changes.shuffle(&mut self.random);
        Intent::Write(changes)
    }

    /// Reads a key and updates it with a compare-and-swap.
    async fn increment(&mut self) {
        let key = Bytes::from(format!("n/{}", self.random.random_range(0..3)));
        let read = Read {
            key: key.clone(),
            end: Bytes::new(),
            revision: None,
            is_serializable: self.random.random_bool(0.5),
        };
        let Outcome::Shown { kvs, .. } = self.call(Request::Read(read)).await else {
            return;
        };
        let seen = kvs.first().map_or(0, |kv| kv.mod_revision);
        let value = self.value();
        let intent = Intent::Increment { key, seen, value };
        self.call(Request::Write(intent)).await;
    }

    /// Grants a lease if the client has none. Otherwise uses, renews, revokes or abandons the
    /// lease.
    async fn use_lease(&mut self) {
        let Some(lease) = self.lease else {
            return self.take_lease().await;
        };
        match self.random.random_range(0..20) {
            0..8 => self.put_with_lease().await,
            8..17 => self.renew(lease).await,
            17..19 => {
                self.call(Request::Write(Intent::Revoke { lease })).await;
                // A renewal after the revoke must fail.
                self.call(Request::KeepAlive { lease }).await;
                self.lease = None;
            }
            _ => self.lease = None,
        }
    }

    async fn take_lease(&mut self) {
        self.granted += 1;
        let owner = i64::try_from(self.number + 1).expect("few clients");
        let lease = owner * 1_000_000 + self.granted;
        let grant = Request::Write(Intent::Grant { lease });
        if let Outcome::Lives { .. } = self.call(grant).await {
            self.lease = Some(lease);
        }
    }

    async fn put_with_lease(&mut self) {
        let Some(lease) = self.lease else { return };
        let put = Change::put(self.own_key(), self.value(), lease);
        self.call(Request::Write(Intent::Write(vec![put]))).await;
    }

    async fn renew(&mut self, lease: i64) {
        let renewed = self.call(Request::KeepAlive { lease }).await;
        if matches!(renewed, Outcome::Lives { ttl_seconds: 0 }) {
            self.lease = None;
        }
    }
}

fn shared_key(number: usize) -> Bytes {
    format!("k/{number:03}").into()
}

/// Sends puts at a fixed rate to each member in turn, without waiting for responses.
async fn probe(mut worker: Worker) {
    const PERIOD: Duration = Duration::from_millis(25);
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut puts = JoinSet::new();
    for member in (0..worker.members.len()).cycle() {
        ticks.tick().await;
        let put = Intent::Write(vec![Change::put("probe", worker.value(), 0)]);
        puts.spawn(worker.send(member, Request::Write(put)));
        while let Some(done) = puts.try_join_next() {
            done.expect("a put does not panic");
        }
    }
}

/// Attaches a key to a lease, and keeps renewing the lease through random members.
async fn keep_lease(mut worker: Worker) {
    const PERIOD: Duration = Duration::from_millis(300);
    loop {
        match worker.lease {
            None => {
                worker.take_lease().await;
                worker.put_with_lease().await;
            }
            Some(lease) => worker.renew(lease).await,
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Compacts at random intervals, but never past the last revision that the collector has received.
async fn compact(mut worker: Worker) {
    loop {
        let pause = worker.random.random_range(5..300);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let newest = worker.shared.collected.load(Ordering::Relaxed);
        if newest > 2 {
            // Sometimes compact at the newest revision, which may be a deletion.
            let is_all = worker.random.random_bool(0.3);
            let oldest = if is_all {
                newest
            } else {
                (newest - 200).max(2)
            };
            let revision = worker.random.random_range(oldest..=newest);
            worker.call(Request::Compact { revision }).await;
        }
    }
}
