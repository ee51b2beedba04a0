//! Clients that check a cluster's guarantees while its members or its leader change.
//!
//! Auth is on. [`keys`] has the writers and the compactor, and the other modules have one kind of
//! client each. A client returns an error as soon as it sees a violation. The writes and the
//! members' keys are checked at each [`Load::check`], against the history that the watchers built.

mod keys;
pub mod leases;
mod locks;
mod session;
mod users;
mod watchers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use stele::proto::client::authpb::permission::Type::Readwrite;
use stele::proto::client::etcdserverpb::RangeRequest;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use self::keys::{Acknowledged, WRITER};
use crate::accounts::{add_user, assert_tokens_are_shared, enable_auth, permission_request};
use crate::support::cluster::Cluster;
use crate::support::history::History;
use crate::support::old_etcd::OldBug;
use crate::support::read_back::EVERYTHING;
use crate::support::requests::get_request;
use crate::support::settings::{is_set, setting};
use crate::support::wait::Wait;

const WRITERS: usize = 8;
const WATCHERS: usize = 3;
const LEASE_HOLDERS: usize = 4;
const LOCKERS: usize = 3;

/// The time of one leader election with the default timeouts.
const LONGEST_OUTAGE: Duration = Duration::from_secs(2);

pub struct Load {
    shared: Arc<Shared>,
    /// These end when [`Shared::is_over`] is set.
    clients: JoinSet<Result<()>>,
    /// These run until the load is dropped.
    watchers: JoinSet<Result<()>>,
}

struct Shared {
    urls: Vec<String>,
    /// A writer's pause between two writes.
    pause: Duration,
    /// Clients hold a read lock while they change anything, so the write lock suspends the load.
    /// Watches and lease renewals go on.
    gate: RwLock<()>,
    is_over: AtomicBool,
    history: Mutex<History>,
    /// The last revision that each watcher has received.
    watched: [AtomicI64; WATCHERS],
    /// The writes since the last check.
    acknowledged: Mutex<Vec<Acknowledged>>,
    outage: Mutex<Outage>,
    is_locked: AtomicBool,
    /// Counts of what the clients have done, by name: writes, compactions, locks and so on.
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

/// Measures the time between acknowledged writes.
struct Outage {
    since: Instant,
    /// The longest gap between writes since the last check.
    longest: Duration,
    longest_of_run: Duration,
}

impl Outage {
    fn end(&mut self) {
        self.longest = self.longest.max(self.since.elapsed());
        self.longest_of_run = self.longest_of_run.max(self.longest);
        self.since = Instant::now();
    }
}

impl Shared {
    fn count(&self, what: &'static str) {
        *self.counts.lock().entry(what).or_default() += 1;
    }

    /// Sleeps for [`Shared::pause`] multiplied by `pauses`. Returns false if the load is over.
    async fn goes_on_after(&self, pauses: u32) -> bool {
        tokio::time::sleep(self.pause * pauses).await;
        !self.is_over.load(Ordering::Relaxed)
    }

    /// Every watcher has received all revisions up to this one.
    fn watched_by_all(&self) -> i64 {
        let revisions = self.watched.iter().map(|it| it.load(Ordering::Relaxed));
        revisions.min().expect("there are watchers")
    }
}

impl Load {
    /// Turns auth on and starts the clients. The cluster must have no keys yet.
    pub async fn start(cluster: &Cluster) -> Load {
        let client = cluster.root(0).await;
        add_user(&client, WRITER).await;
        let permission = permission_request(WRITER, Readwrite, "w/", "w0");
        client.must(permission).await;
        enable_auth(&client).await;
        let shared = Arc::new(Shared {
            urls: cluster.urls(),
            pause: Duration::from_millis(setting("STELE_MIXED_PAUSE_MS", 50)),
            gate: RwLock::default(),
            is_over: false.into(),
            history: Mutex::default(),
            watched: std::array::from_fn(|_| 1.into()),
            acknowledged: Mutex::default(),
            outage: Mutex::new(Outage {
                since: Instant::now(),
                longest: Duration::ZERO,
                longest_of_run: Duration::ZERO,
            }),
            is_locked: false.into(),
            counts: Mutex::default(),
        });
        let mut clients = JoinSet::new();
        for number in 0..WRITERS {
            clients.spawn(keys::write(shared.clone(), number));
        }
        for number in 0..LEASE_HOLDERS {
            clients.spawn(leases::hold(shared.clone(), number));
        }
        for number in 0..LOCKERS {
            clients.spawn(locks::contend(shared.clone(), number));
        }
        clients.spawn(keys::compact(shared.clone()));
        if users::may_change() {
            clients.spawn(users::come_and_go(shared.clone()));
        }
        let watcher = |number| watchers::watch(shared.clone(), number);
        Load {
            watchers: (0..WATCHERS).map(watcher).collect(),
            clients,
            shared,
        }
    }

    /// Waits until the writers have written this many more times.
    pub async fn wait_for_writes(&mut self, count: usize) {
        let enough = self.shared.acknowledged.lock().len() + count;
        let wait = Wait::until("the writers have written");
        while self.shared.acknowledged.lock().len() < enough {
            self.assert_no_client_failed();
            let acknowledged = self.shared.acknowledged.lock().len();
            wait.again((acknowledged, enough)).await;
        }
    }

    /// Suspends the load, checks the writes and the members, and prints a line that starts with
    /// `step`. The suspension does not count as an outage.
    pub async fn check(&mut self, cluster: &mut Cluster, step: &str) {
        // Wait for more writes first, so that any outage caused by the step is measured in full.
        self.wait_for_writes(WRITERS).await;
        let shared = self.shared.clone();
        let outage = std::mem::take(&mut shared.outage.lock().longest);
        let _suspended = shared.gate.write().await;
        let started = Instant::now();
        cluster.assert_agreement().await;
        if !OldBug::of_chosen_etcd().contains(&OldBug::TokensDiffer) {
            assert_tokens_are_shared(cluster).await;
        }
        let mut revision = 0;
        for number in cluster.voters() {
            revision = self.check_keys(cluster, number).await;
        }
        for write in std::mem::take(&mut *shared.acknowledged.lock()) {
            write.assert_in(&shared.history.lock());
        }
        let checked = started.elapsed();
        println!(
            "{step}: revision {revision}, longest outage {outage:.2?}, checked in {checked:.2?}"
        );
        shared.outage.lock().since = Instant::now();
    }

    /// Compares a member's keys with the history, and returns its revision.
    async fn check_keys(&mut self, cluster: &Cluster, number: usize) -> i64 {
        let request = RangeRequest {
            range_end: EVERYTHING,
            ..get_request(EVERYTHING)
        };
        let reply = cluster.root(number).await.must(request).await;
        let revision = reply.header.unwrap().revision;
        let wait = Wait::until("the watchers have all events");
        while self.shared.watched_by_all() < revision {
            self.assert_no_client_failed();
            wait.again((revision, &self.shared.watched)).await;
        }
        let history = self.shared.history.lock();
        let expected: Vec<_> = history.list(revision).cloned().collect();
        assert_eq!(reply.kvs, expected, "member {number} at {revision}");
        revision
    }

    /// Checks once more, ends the load, and waits until the remaining leases have expired.
    pub async fn finish(mut self, cluster: &mut Cluster) {
        self.check(cluster, "at the end").await;
        self.shared.is_over.store(true, Ordering::Relaxed);
        let wait = Wait::until("the clients have ended, and their leases have expired");
        while !self.clients.is_empty() {
            self.assert_no_client_failed();
            wait.again(self.clients.len()).await;
        }
        cluster.assert_agreement().await;
        let counts = self.shared.counts.lock();
        let outage = self.shared.outage.lock().longest_of_run;
        println!("longest time without an acknowledged write: {outage:.2?}\n{counts:?}");
        for what in [
            keys::COMPACTIONS,
            leases::RENEWALS,
            leases::EXPIRIES,
            locks::LOCKS,
            watchers::RESUMPTIONS,
        ] {
            assert!(counts.contains_key(what), "there were no {what}");
        }
        assert_eq!(counts.contains_key(users::USERS), users::may_change());
        if is_set("STELE_MIXED_TIMED") {
            assert!(outage <= LONGEST_OUTAGE, "no write for {outage:?}");
            assert_eq!(counts.get(leases::LAPSES), None, "{}", leases::LAPSES);
        }
    }

    fn assert_no_client_failed(&mut self) {
        for tasks in [&mut self.clients, &mut self.watchers] {
            while let Some(ended) = tasks.try_join_next() {
                if let Err(error) = ended.context("a client panicked").flatten() {
                    panic!("{error:#}");
                }
            }
        }
    }
}
