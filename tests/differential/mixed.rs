//! Sends random requests to a cluster with members of stele and of etcd, and requires that all
//! members keep the same state.
//!
//! Many clients send at once, and the requests go to the members in turn. A seed therefore does not
//! fix the order of the requests, so the responses are checked only for their form. One client
//! changes users and roles and turns auth on and off. The others act as root. After each batch of
//! requests the members are compared ([`crate::support::agreement`]), and the next member becomes
//! the leader.
//!
//! Watches and restarts are left out, and so are the requests for which [`is_safe`] is false.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::accounts::{self, Accounts};
use crate::call::Caller;
use crate::generate::{Generator, Step, may_remake_key};
use crate::outcome::Outcome;
use crate::request::Request;
use crate::run::is_lost;
use crate::support::mixed::{Cluster, Wait, programs};
use crate::support::process::Settings;
use crate::support::rpc::{Client, ROOT};
use crate::support::settings::{random, setting};

const MEMBERS: usize = 3;

/// The maximum number of requests between two comparisons of the members. With more, compactions
/// and deletions could erase a difference before it is seen.
const BATCH: u64 = 5_000;

/// The limit per batch on lost requests, which found a member unavailable. An election on a busy
/// machine loses one request per client. Far more losses mean that a member has stopped serving.
const MOST_LOST: u64 = 200;

struct Clients {
    members: Vec<Caller>,
    /// Another client of the first member, for logins.
    first: Client,
    keys: Mutex<Generator>,
    accounts: Mutex<Accounts>,
    sent: AtomicU64,
    /// The requests in this batch that found a member unavailable.
    lost: AtomicU64,
    /// The numbers of sent and successful requests, by kind.
    kinds: Mutex<BTreeMap<&'static str, (u64, u64)>>,
}

/// Runs one seed on a new cluster. Panics on a difference.
pub async fn run(seed: u64, requests: u64) {
    let programs: Vec<_> = programs(seed).into_iter().cycle().take(MEMBERS).collect();
    println!("seed {seed}: {requests} requests to {programs:?}");
    // Skip fsync. Durability has its own tests.
    let settings = Settings::new(programs[0]).log_level("error");
    let flags = accounts::FLAGS.into_iter().chain(["--unsafe-no-fsync"]);
    let mut cluster = Cluster::start(&programs, flags.fold(settings, Settings::argument)).await;
    let caller = |number: usize| Caller::new(cluster.servers[number].channel(), None);
    let accounts = Accounts::new(random(seed + 1), Generator::new(random(seed + 2)));
    let clients = Arc::new(Clients {
        members: (0..MEMBERS).map(caller).collect(),
        first: Client::new(&cluster.servers[0].url()),
        keys: Mutex::new(Generator::new(random(seed))),
        accounts: Mutex::new(accounts),
        sent: 0.into(),
        lost: 0.into(),
        kinds: Mutex::default(),
    });
    let started = Instant::now();
    let batches = requests.div_ceil(BATCH).max(MEMBERS as u64);
    for batch in 1..=batches {
        cluster.lead(batch as usize % MEMBERS).await;
        let end = requests * batch / batches;
        let mut running = JoinSet::new();
        running.spawn(clients.clone().use_accounts(end));
        for _ in 1..setting("STELE_DIFF_CLIENTS", 24) {
            running.spawn(clients.clone().use_keys(end));
        }
        running.join_all().await;
        cluster.assert_agreement().await;
        let lost = clients.lost.swap(0, Ordering::Relaxed);
        assert!(lost < MOST_LOST, "{lost} requests were not served");
    }
    let kinds = clients.kinds.lock();
    let sent = clients.sent.load(Ordering::Relaxed);
    let tally = |(kind, (sent, succeeded))| format!(" {kind} {succeeded}/{sent}");
    let tally: String = kinds.clone().into_iter().map(tally).collect();
    let (revision, seconds) = (clients.keys.lock().model().revision, started.elapsed());
    println!("seed {seed}: {sent} requests to revision {revision} in {seconds:.1?};{tally}");
    // A stuck alarm or a lost root password would make the rest of the run trivial.
    let (puts, succeeded) = kinds["Put"];
    assert!(succeeded > puts / 4, "most puts were refused");
}

impl Clients {
    fn goes_on(&self, end: u64) -> bool {
        self.sent.load(Ordering::Relaxed) < end && self.lost.load(Ordering::Relaxed) < MOST_LOST
    }

    async fn use_keys(self: Arc<Self>, end: u64) {
        while self.goes_on(end) {
            let steps = self.keys.lock().next_sequence();
            for step in steps {
                if let Step::Request(request) = step
                    && is_safe(&request)
                {
                    let outcome = self.send_as_root(&request).await;
                    self.keys.lock().observe(&request, &outcome);
                }
            }
        }
    }

    /// Sends a request as root. If an alarm request fails, logs in again and repeats the request.
    /// Otherwise an alarm could stay on just because root's token had become invalid.
    async fn send_as_root(&self, request: &Request) -> Outcome {
        let token = self.accounts.lock().root().map(|it| it.tokens[0].clone());
        let (mut outcome, _) = self.send(request, token).await;
        let wait = Wait::until("a request for an alarm succeeds");
        while matches!(request, Request::Alarm(_)) && !outcome.is_reply() {
            wait.again(&outcome).await;
            let root = self.first.clone().log_in(ROOT).await;
            (outcome, _) = self.send(request, root.expect("root logs in").token).await;
        }
        outcome
    }

    async fn use_accounts(self: Arc<Self>, end: u64) {
        while self.goes_on(end) {
            let (login, request) = self.accounts.lock().next();
            if is_safe(&request) {
                let token = login.map(|login| login.tokens[0].clone());
                let (outcome, token) = self.send(&request, token).await;
                let tokens = [token.clone(), token];
                self.accounts.lock().observe(&request, &outcome, tokens);
            }
        }
    }

    /// Sends a request to the next member. Also returns the new token if the request is a login.
    async fn send(&self, request: &Request, token: Option<String>) -> (Outcome, Option<String>) {
        let number = self.sent.fetch_add(1, Ordering::Relaxed) as usize % MEMBERS;
        let answer = self.members[number].with_token(token).call(request).await;
        let token = accounts::token(request, &answer);
        let outcome = Outcome::read(request, answer);
        if let Outcome::Broken(reason) = &outcome {
            panic!("member {number}: {reason}\n{}", request.summary());
        }
        let lost = u64::from(is_lost(&outcome));
        self.lost.fetch_add(lost, Ordering::Relaxed);
        let mut kinds = self.kinds.lock();
        let (sent, succeeded) = kinds.entry(request.kind()).or_default();
        *sent += 1;
        *succeeded += u64::from(outcome.is_reply());
        (outcome, token)
    }
}

/// Whether the members can still be compared after this request.
fn is_safe(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => !may_remake_key(txn),
        // etcd would cache a hash for revision 0, and return it instead of the latest (MNT-23).
        Request::Compact(compaction) => compaction.revision != 0,
        Request::Malformed { meaning, .. } => is_safe(meaning),
        _ => true,
    }
}
