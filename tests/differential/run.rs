//! Runs one seed against two fresh servers and compares every response. Real etcd is the
//! *reference*, and the server under test is the *subject*.
//!
//! Each write goes to both servers in parallel, one write at a time. Consecutive reads are sent
//! concurrently, which keeps a run of a million requests reasonably short.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::RangeRequest;
use tokio::time::sleep;
use tonic::Code;

use crate::call::{Caller, Failure};
use crate::compare::{Verdict, are_candidates, candidates, compare};
use crate::doubt::{Cause, Doubt, Ledger, certain};
use crate::generate::{Generator, Step};
use crate::outcome::{Outcome, Reply};
use crate::report::Difference;
use crate::request::Request;
use crate::side::Side;
use crate::support::process::Program;
use crate::support::requests::put_request;
use crate::support::settings::random;
use crate::watches::{WatchError, Watches};

/// Reads in flight at a time.
const BATCH: usize = 32;

/// The number of preceding requests shown with a difference.
pub const HISTORY: usize = 40;

/// The minimum TTL (LEA-3). When the generator grants a lease this short, its next request revokes
/// the lease.
const SHORTEST_LEASE: Duration = Duration::from_secs(2);

/// The message with which etcd 3.7.3 crashes after losing a key. The loss happens when a
/// transaction deletes the key and puts it again. The check for duplicate keys misses this if the
/// deletion has an open range. A compaction at exactly that revision then keeps the deletion
/// instead of the put.
const LOST_KEY_IN_ETCD: &str = "range failed to find revision pair";

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub requests: u64,
    pub subject: Program,
    /// The size of the subject's cluster.
    pub members: usize,
    /// Whether to use both servers' JSON gateways.
    pub speaks_json: bool,
    /// After this many requests, sends one write to the subject only, to test the harness.
    pub sabotage_after: Option<u64>,
}

/// Statistics of a seed, which show that its requests were not trivial.
#[derive(Default)]
pub struct Tally {
    pub requests: u64,
    profile: String,
    revision: i64,
    watchers: u64,
    events: u64,
    restarts: u64,
    /// The run ended early because etcd lost a key and crashed.
    is_cut_short: bool,
    /// The numbers of sent and successful requests, by kind.
    kinds: BTreeMap<&'static str, (u64, u64)>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests ({}) to revision {}, {} watchers, {} events, {} restarts;",
            self.requests, self.profile, self.revision, self.watchers, self.events, self.restarts
        )?;
        for (kind, (sent, succeeded)) in &self.kinds {
            write!(f, " {kind} {succeeded}/{sent}")?;
        }
        if self.is_cut_short {
            write!(f, "; cut short: etcd has ended with {LOST_KEY_IN_ETCD:?}")?;
        }
        Ok(())
    }
}

/// Runs a seed, and repeats it if etcd may be at fault (see [`crate::doubt`]).
pub async fn run_until_certain(plan: Plan) -> Result<Tally, Box<Difference>> {
    certain(
        |doubt| run(plan, doubt),
        |difference| difference.cause.clone(),
        |difference| difference.announce_repetition(),
    )
    .await
}

/// Runs a seed once. Also returns whether `doubt` was resolved.
pub async fn run(plan: Plan, doubt: Option<Doubt>) -> Result<(Tally, bool), Box<Difference>> {
    let (reference, subject) = tokio::join!(
        Side::start(Program::Etcd, 1, plan.speaks_json, &[]),
        Side::start(plan.subject, plan.members, plan.speaks_json, &[])
    );
    let ledger = Ledger::new(doubt);
    let watches = Watches::open(&reference.watched(), &subject.watched(), &ledger);
    let mut run = Run {
        plan,
        reference,
        subject,
        generator: Generator::new(random(plan.seed)),
        watches,
        tally: Tally::default(),
        history: VecDeque::new(),
        ledger,
        last_answer: Instant::now(),
    };
    if let Err(difference) = run.all_steps().await {
        if !run.reference_has_lost_a_key().await {
            return Err(difference);
        }
        run.tally.is_cut_short = true;
    }
    run.tally.profile = run.generator.profile();
    run.tally.revision = run.generator.model().revision;
    run.tally.events = run.watches.events_compared;
    run.tally.watchers = run.watches.watchers_created;
    // If etcd crashed, the previous run's difference cannot be checked again, so it is dismissed.
    let is_settled = run.ledger.is_settled() || run.tally.is_cut_short;
    Ok((run.tally, is_settled))
}

struct Run {
    plan: Plan,
    reference: Side,
    subject: Side,
    generator: Generator,
    watches: Watches,
    tally: Tally,
    history: VecDeque<(u64, Request, Outcome)>,
    ledger: Ledger,
    last_answer: Instant,
}

impl Run {
    async fn all_steps(&mut self) -> Result<(), Box<Difference>> {
        let mut reads = Vec::new();
        while self.tally.requests + (reads.len() as u64) < self.plan.requests {
            self.sabotage().await;
            match self.generator.next_step() {
                Step::Request(request) if request.is_read() => reads.push(request),
                step => {
                    self.read(&mut reads).await?;
                    self.step(step).await?;
                }
            }
            if reads.len() >= BATCH {
                self.read(&mut reads).await?;
            }
        }
        self.read(&mut reads).await?;
        self.step(Step::SyncWatches).await
    }

    async fn step(&mut self, step: Step) -> Result<(), Box<Difference>> {
        match step {
            Step::Request(request) => self.write(request).await,
            Step::Watch { stream, create } => {
                self.subject.settle_watched().await;
                let model = self.generator.model();
                let result = self.watches.create(stream, create, model).await;
                self.watched(result)
            }
            Step::CancelWatch {
                stream,
                choice,
                is_synced_before,
            } => {
                if is_synced_before {
                    self.sync_watches().await?;
                }
                self.subject.settle_watched().await;
                let result = self.watches.cancel(stream, choice, is_synced_before).await;
                self.watched(result)
            }
            Step::SyncWatches => self.sync_watches().await,
            Step::Restart { is_killed } => self.restart(is_killed).await,
        }
    }

    /// Sends one request to both sides and compares the outcomes.
    async fn write(&mut self, request: Request) -> Result<(), Box<Difference>> {
        self.subject.pass_turn();
        if request.is_keep_alive() {
            self.subject.settle().await;
        }
        let (reference, subject) =
            tokio::join!(self.reference.call(&request), self.subject.call(&request));
        self.judge(request, reference, subject).await
    }

    /// Sends all of `reads` to both sides at once and compares the outcomes.
    async fn read(&mut self, reads: &mut Vec<Request>) -> Result<(), Box<Difference>> {
        let start = |caller: &Caller, request: &Request| {
            let (caller, request) = (caller.clone(), request.clone());
            tokio::spawn(async move { Outcome::read(&request, caller.call(&request).await) })
        };
        if reads.is_empty() {
            return Ok(());
        }
        self.subject.pass_turn();
        self.subject.settle().await;
        let running: Vec<_> = reads
            .drain(..)
            .map(|request| {
                let reference = start(self.reference.caller(), &request);
                let subject = start(self.subject.caller(), &request);
                (request, reference, subject)
            })
            .collect();
        for (request, reference, subject) in running {
            let reference = reference.await.expect("a call does not panic");
            let subject = subject.await.expect("a call does not panic");
            self.judge(request, reference, subject).await?;
        }
        Ok(())
    }

    async fn judge(
        &mut self,
        request: Request,
        mut reference: Outcome,
        mut subject: Outcome,
    ) -> Result<(), Box<Difference>> {
        if self.tally.restarts > 0 || self.plan.members > 1 {
            forget_lease_order(&mut reference);
            forget_lease_order(&mut subject);
        }
        self.ledger.compared(&reference);
        let is_same = !is_lost(&reference)
            && match compare(&request, &reference, &subject) {
                Verdict::Same => true,
                Verdict::Different => false,
                Verdict::CutThroughTies(range) => {
                    self.is_right_cut(range, &reference, &subject).await
                }
            };
        if !is_same {
            // If the machine stalled long enough for a short lease to expire, run the seed again.
            let is_late = matches!(request, Request::LeaseRevoke(_))
                && self.last_answer.elapsed() > SHORTEST_LEASE / 2;
            let cause = match is_lost(&reference) || is_late {
                true => Cause::Reference,
                false => self.ledger.differs(&subject),
            };
            return Err(self.difference(request.summary(), reference, subject, cause));
        }
        self.generator.observe(&request, &reference);
        self.last_answer = Instant::now();
        self.tally.requests += 1;
        let (sent, succeeded) = self.tally.kinds.entry(request.kind()).or_default();
        *sent += 1;
        *succeeded += u64::from(reference.is_reply());
        self.history
            .push_back((self.tally.requests, request, reference));
        if self.history.len() > HISTORY {
            self.history.pop_front();
        }
        Ok(())
    }

    async fn is_right_cut(
        &self,
        range: RangeRequest,
        reference: &Outcome,
        subject: &Outcome,
    ) -> bool {
        let all = self
            .reference
            .call(&Request::Range(candidates(&range)))
            .await;
        match (all, reference, subject) {
            (
                Outcome::Reply(Reply::Range(all)),
                Outcome::Reply(Reply::Range(reference)),
                Outcome::Reply(Reply::Range(subject)),
            ) => are_candidates(&range, &all.kvs, &reference.kvs, &subject.kvs),
            _ => false,
        }
    }

    /// Compares all events so far. It first puts a key, so that the store's revision is higher than
    /// it was when any watcher was created. It repeats the put until the store reaches the
    /// watchers' highest start revision, because a watcher that starts in the future blocks
    /// progress responses.
    async fn sync_watches(&mut self) -> Result<(), Box<Difference>> {
        let furthest = self.watches.furthest_start();
        loop {
            let put = put_request(&"sync".into(), &"".into(), 0);
            self.write(Request::Put(put)).await?;
            if self.generator.model().revision >= furthest {
                break;
            }
        }
        let revision = self.generator.model().revision;
        let result = self.watches.sync(revision).await;
        self.watched(result)
    }

    async fn restart(&mut self, is_killed: bool) -> Result<(), Box<Difference>> {
        self.sync_watches().await?;
        tokio::join!(
            self.reference.restart(is_killed),
            self.subject.restart(is_killed)
        );
        let (events, watchers) = (self.watches.events_compared, self.watches.watchers_created);
        self.watches = Watches::open(
            &self.reference.watched(),
            &self.subject.watched(),
            &self.ledger,
        );
        self.watches.events_compared = events;
        self.watches.watchers_created = watchers;
        self.tally.restarts += 1;
        Ok(())
    }

    async fn reference_has_lost_a_key(&mut self) -> bool {
        // Poll the log, because a crashing etcd closes the connection before it logs the reason.
        for _ in 0..20 {
            if self.reference.log().contains(LOST_KEY_IN_ETCD) {
                return true;
            }
            sleep(Duration::from_millis(50)).await;
        }
        false
    }

    fn watched(&mut self, result: Result<(), WatchError>) -> Result<(), Box<Difference>> {
        result.map_err(|WatchError { text, cause }| {
            let none = || Outcome::Broken("(see above)".to_owned());
            self.difference(format!("Watch: {text}"), none(), none(), cause)
        })
    }

    fn difference(
        &mut self,
        request: String,
        reference: Outcome,
        subject: Outcome,
        cause: Cause,
    ) -> Box<Difference> {
        Box::new(Difference {
            seed: self.plan.seed,
            members: self.plan.members,
            step: self.tally.requests + 1,
            request,
            reference,
            subject,
            cause,
            history: self.history.drain(..).collect(),
            logs: [self.reference.log(), self.subject.log()],
        })
    }

    async fn sabotage(&mut self) {
        if self
            .plan
            .sabotage_after
            .is_some_and(|after| self.tally.requests >= after)
        {
            self.plan.sabotage_after = None;
            let put = put_request(&"a".into(), &"".into(), 0);
            self.subject.call(&Request::Put(put)).await;
        }
    }
}

/// Whether the server was unavailable, which is never an expected response.
pub fn is_lost(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Failure(Failure {
            code: Code::Unavailable,
            ..
        })
    )
}

/// Sorts a lease list. After a restart, leases with equal TTLs come in any order (LEA-28, LEA-30),
/// and a follower's order is always arbitrary.
pub fn forget_lease_order(outcome: &mut Outcome) {
    if let Outcome::Reply(Reply::LeaseLeases(reply)) = outcome {
        reply.leases.sort_by_key(|lease| lease.id);
    }
}
