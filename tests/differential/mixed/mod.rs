//! Sends random requests to a cluster with members of stele and of etcd 3.5, 3.6 or 3.7, and
//! requires that all members keep the same state.
//!
//! Many clients send at once, and the requests go to the members in turn. A seed therefore does not
//! fix the order of the requests, so the responses are checked only for their form. A batch of
//! requests has two parts:
//!
//! 1. One client changes users and roles and turns auth on and off. The others act as root.
//! 2. With auth on, root's changes alternate with the requests of other users ([`rights`]). Some of
//!    those requests are sent while an alarm is active.
//!
//! After each batch the members are compared ([`Cluster::assert_agreement`]), and the next member
//! becomes the leader. Four seeds in a row cover both majorities, in a new cluster and in a
//! restored one ([`start`]).
//!
//! Watches and restarts are left out. So are the requests on which etcd's members would differ from
//! each other; see [`Clients::is_safe`], [`Clients::may_reach_etcd`] and [`old_patches`]. Most of
//! the last need authentication, so beside an old patch a run begins with requests without it.

mod old_patches;
mod rights;
mod start;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::range_request::SortTarget;
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, TxnRequest,
};
use tokio::task::JoinSet;

use self::rights::{Rights, USERS};
use crate::accounts::{self, AccountRequest, Accounts};
use crate::call::Caller;
use crate::generate::{Generator, Step, may_remake_key};
use crate::outcome::Outcome;
use crate::request::Request;
use crate::run::is_lost;
use crate::support::client::{ATTEMPT, Client, PASSWORD, ROOT};
use crate::support::cluster::programs;
use crate::support::old_etcd::OldBug;
use crate::support::process::Program;
use crate::support::settings::{pick, random};
use crate::support::wait::Wait;

const MEMBERS: usize = 3;
const CLIENTS: usize = 24;

/// The maximum number of requests between two comparisons of the members. With more, compactions
/// and deletions could erase a difference before it is seen.
const BATCH: u64 = 5_000;

/// The limit per batch on lost requests, which found a member unavailable. An election on a busy
/// machine loses one request per client. Far more losses mean that a member has stopped serving.
const MOST_LOST: u64 = 200;

/// The changes in one round of the second part. The users then send twice as many requests.
const ROUND: usize = 12;

/// The sender of a request, as far as it matters to [`Clients::may_reach_etcd`].
#[derive(Clone, Copy, PartialEq)]
enum Sender {
    /// Any client, before auth has ever been on.
    WithoutAuth,
    Root,
    User,
    UserDuringAlarm,
}

struct Clients {
    members: Vec<Caller>,
    programs: Vec<Program>,
    /// The minor version of the members that run etcd.
    etcd_minor: u32,
    etcd_bugs: Vec<OldBug>,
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
    let is_restored = seed % 4 >= 2;
    let (mut cluster, etcd_minor) = start::start(&programs, is_restored).await;
    println!(
        "seed {seed}: {requests} requests to {programs:?}, etcd 3.{etcd_minor}, \
         restored: {is_restored}"
    );
    let caller = |number: usize| Caller::new(cluster.servers[number].channel(), None);
    let accounts = Accounts::new(random(seed + 1), Generator::new(random(seed + 2)));
    let clients = Arc::new(Clients {
        members: (0..MEMBERS).map(caller).collect(),
        programs,
        etcd_minor,
        etcd_bugs: OldBug::of_chosen_etcd(),
        first: cluster.servers[0].client().timeout(ATTEMPT),
        keys: Mutex::new(Generator::new(random(seed))),
        accounts: Mutex::new(accounts),
        sent: 0.into(),
        lost: 0.into(),
        kinds: Mutex::default(),
    });
    let (mut rights, mut choices) = (Rights::new(random(seed + 3)), random(seed + 4));
    let started = Instant::now();
    if !clients.etcd_bugs.is_empty() {
        let mut running = JoinSet::new();
        for _ in 0..CLIENTS {
            running.spawn(clients.clone().use_keys(requests / 2, Sender::WithoutAuth));
        }
        running.join_all().await;
        cluster.assert_agreement().await;
        clients.sent.store(0, Ordering::Relaxed);
    }

    let batches = requests.div_ceil(BATCH).max(MEMBERS as u64);
    for batch in 1..=batches {
        cluster.lead(batch as usize % MEMBERS).await;
        let batch_end = requests * batch / batches;
        let end = batch_end - requests / batches / 2;
        let mut running = JoinSet::new();
        running.spawn(clients.clone().use_accounts(end));
        for _ in 1..CLIENTS {
            running.spawn(clients.clone().use_keys(end, Sender::Root));
        }
        running.join_all().await;
        clients
            .use_rights(&mut rights, &mut choices, batch_end)
            .await;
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

    async fn use_keys(self: Arc<Self>, end: u64, sender: Sender) {
        while self.goes_on(end) {
            let steps = self.keys.lock().next_sequence();
            for step in steps {
                if let Step::Request(request) = step
                    && self.is_safe(&request)
                    && !self.meets_old_bug(&request, sender)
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
        let (mut outcome, _) = self.send(request, token, Sender::Root).await;
        let wait = Wait::until("a request for an alarm succeeds");
        while matches!(request, Request::Alarm(_)) && !outcome.is_reply() {
            wait.again(&outcome).await;
            let root = self.first.clone().log_in(ROOT).await;
            let token = root.expect("root logs in").token;
            (outcome, _) = self.send(request, token, Sender::Root).await;
        }
        outcome
    }

    async fn use_accounts(self: Arc<Self>, end: u64) {
        while self.goes_on(end) {
            let (login, request) = self.accounts.lock().next();
            if self.is_safe(&request) && !self.meets_old_bug(&request, Sender::User) {
                let token = login.map(|login| login.tokens[0].clone());
                let (outcome, token) = self.send(&request, token, Sender::User).await;
                let tokens = [token.clone(), token];
                self.accounts.lock().observe(&request, &outcome, tokens);
            }
        }
    }

    /// Runs the second part of a batch. Auth is then on or off as it was before.
    async fn use_rights(self: &Arc<Self>, rights: &mut Rights, random: &mut StdRng, end: u64) {
        let log_in = async || self.first.clone().log_in(ROOT).await.expect("root logs in");
        let was_off = log_in().await.token.is_none();
        if was_off {
            enable_auth(&self.first).await;
        }
        let root = log_in().await;
        // Each request goes to every member, because only etcd 3.5 and 3.6 accept odd names.
        let mut tokens = Vec::new();
        for request in Rights::prepare()
            .into_iter()
            .chain(USERS.map(Rights::login))
        {
            for _ in 0..MEMBERS {
                tokens.extend(
                    self.send(&request, root.token.clone(), Sender::Root)
                        .await
                        .1,
                );
            }
        }
        while self.goes_on(end) {
            let changes = (0..ROUND).map(|_| (rights.change(), root.token.clone()));
            self.send_all(changes, Sender::Root).await;
            let alarm = random.random_ratio(1, 8).then(|| AlarmRequest {
                action: AlarmAction::Activate.into(),
                member_id: random.random(),
                alarm: random.random_range(1..=2),
            });
            let mut sender = Sender::User;
            if let Some(alarm) = alarm {
                root.must(alarm).await;
                // Each member must know of the alarm before it gets the next request.
                for _ in 0..MEMBERS {
                    let list = Request::Alarm(AlarmRequest::default());
                    self.send(&list, root.token.clone(), Sender::Root).await;
                }
                sender = Sender::UserDuringAlarm;
            }
            let requests = (0..2 * ROUND).map(|_| (rights.of_user(), Some(pick(random, &tokens))));
            self.send_all(requests, sender).await;
            if let Some(alarm) = alarm {
                let action = AlarmAction::Deactivate.into();
                root.must(AlarmRequest { action, ..alarm }).await;
            }
        }
        if was_off {
            root.must(AuthDisableRequest {}).await;
        }
    }

    /// Sends all requests at once, each with its token.
    async fn send_all(
        self: &Arc<Self>,
        requests: impl Iterator<Item = (Request, Option<String>)>,
        sender: Sender,
    ) {
        let send = |(request, token)| {
            let clients = self.clone();
            async move { clients.send(&request, token, sender).await }
        };
        let requests = requests.filter(|(request, _)| !self.meets_old_bug(request, sender));
        requests.map(send).collect::<JoinSet<_>>().join_all().await;
    }

    /// Sends a request to the next member. Also returns the new token if the request is a login.
    async fn send(
        &self,
        request: &Request,
        token: Option<String>,
        sender: Sender,
    ) -> (Outcome, Option<String>) {
        let mut number = self.sent.fetch_add(1, Ordering::Relaxed) as usize % MEMBERS;
        while self.programs[number] == Program::Etcd && !self.may_reach_etcd(request, sender) {
            number = (number + 1) % MEMBERS;
        }
        let shift = self.token_shift(number) - self.token_shift(0);
        let token = token.map(|token| old_patches::shift_index(token, shift));
        let answer = self.members[number].with_token(token).call(request).await;
        let token = accounts::token(request, &answer);
        let token = token.map(|token| old_patches::shift_index(token, -shift));
        let outcome = Outcome::read(request, answer);
        if let Outcome::Broken(reason) = &outcome {
            panic!("member {number}: {reason}\n{}", request.summary());
        }
        let lost = u64::from(is_lost(&outcome));
        self.lost.fetch_add(lost, Ordering::Relaxed);
        let mut kinds = self.kinds.lock();
        let method = request.path().rsplit('/').next().unwrap_or_default();
        let (sent, succeeded) = kinds.entry(method).or_default();
        *sent += 1;
        *succeeded += u64::from(outcome.is_reply());
        (outcome, token)
    }

    /// By how much the index in this member's tokens is too high. The clients keep each token as the
    /// first member knows it.
    fn token_shift(&self, number: usize) -> i64 {
        let is_etcd = self.programs[number] == Program::Etcd;
        i64::from(is_etcd && self.etcd_bugs.contains(&OldBug::TokensDiffer))
    }

    fn meets_old_bug(&self, request: &Request, sender: Sender) -> bool {
        let mut bugs = self.etcd_bugs.iter();
        bugs.any(|&bug| old_patches::may_trigger(bug, request, sender))
    }

    /// Whether the members can still be compared after this request of the first part.
    fn is_safe(&self, request: &Request) -> bool {
        match request {
            Request::Txn(txn) => !may_remake_key(txn),
            // etcd would cache a hash for revision 0, and return it instead of the latest (MNT-23).
            Request::Compact(compaction) => compaction.revision != 0,
            // During an alarm, etcd 3.5 checks no permissions and ignores an earlier alarm.
            Request::Alarm(_) => self.etcd_minor > 5,
            // Before 3.7, these lists have names that are not UTF-8, which the client cannot decode.
            Request::Account(AccountRequest::UserList(_) | AccountRequest::RoleList(_)) => {
                self.etcd_minor >= 7
            }
            Request::Malformed { meaning, .. } => self.is_safe(meaning),
            _ => true,
        }
    }

    /// Whether a member that runs etcd may propose this request. Otherwise stele must, because it
    /// refuses what the members would apply differently.
    fn may_reach_etcd(&self, request: &Request, sender: Sender) -> bool {
        let etcds = self.programs.iter().filter(|it| **it == Program::Etcd);
        match request {
            _ if self.etcd_minor == 5 && has_unknown_sort(request) => false,
            _ if sender == Sender::UserDuringAlarm && self.etcd_minor == 5 => false,
            // Before 3.7, only the proposer runs a transaction's ranges, which may fail.
            Request::Txn(txn) if self.etcd_minor < 7 && etcds.count() > 1 => {
                let mut ops = txn.success.iter().chain(&txn.failure);
                ops.all(|op| match &op.request {
                    Some(Op::RequestRange(range)) => range.revision == 0 && sender == Sender::Root,
                    _ => true,
                })
            }
            Request::Malformed { meaning, .. } => self.may_reach_etcd(meaning, sender),
            _ => true,
        }
    }
}

/// Whether a range has an unknown sort target, which crashes etcd 3.5.
fn has_unknown_sort(request: &Request) -> bool {
    fn in_txn(txn: &TxnRequest) -> bool {
        let mut ops = txn.success.iter().chain(&txn.failure);
        ops.any(|op| match &op.request {
            Some(Op::RequestRange(range)) => SortTarget::try_from(range.sort_target).is_err(),
            Some(Op::RequestTxn(nested)) => in_txn(nested),
            _ => false,
        })
    }
    match request {
        Request::Range(range) => SortTarget::try_from(range.sort_target).is_err(),
        Request::Txn(txn) => in_txn(txn),
        // The meaning is unreliable if only etcd 3.5 can decode the body.
        Request::Malformed { meaning, .. } => matches!(**meaning, Request::Range(_)),
        _ => false,
    }
}

/// Turns auth on. `client` must be anonymous, and auth must be off.
async fn enable_auth(client: &Client) {
    let add = AuthUserAddRequest {
        name: ROOT.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    if let Err(status) = client.insist(add).await {
        assert!(status.message().ends_with("already exists"), "{status}");
    }
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    client.must(AuthUserGrantRoleRequest { user, role }).await;
    client.must(AuthEnableRequest {}).await;
}
