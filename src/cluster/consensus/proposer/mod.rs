//! The handle through which other modules propose commands, wait at read barriers and ask for the
//! status.
//!
//! A proposal gets a typed reply within the request timeout. `Ok` means durable, applied and
//! visible (invariant 1 in ARCHITECTURE.md). A refusal by the state machine means that nothing has
//! changed. After a timeout the command may still take effect (GEN-13), and after `NoLeader` or
//! `TooManyRequests` it never will.
//!
//! Proposals and reads are queued for the *drive loop*, which runs raft. *Permits* limit the number
//! and the total size of the proposals in flight.

mod batch;
mod damage;
mod permits;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flume::{Sender, TrySendError};
use futures_util::{FutureExt as _, TryFutureExt as _};
use tokio::sync::oneshot;

use super::error::ProposeError;
use super::queues::callers::{CallerQueue, CallerQueues};
use super::queues::inbox::{DriveEvent, offer};
use super::queues::waiter::{Milestone, Outcome, Reader, Waiter};
use super::replica::{Proposal, ServingState};
use super::settings::ConsensusSettings;
use super::shared::{GroupStatus, SharedState};
use super::ticket::Ticket;
use crate::cluster::turns::Turns;
use crate::formats::entries::{self, ClientTag, Unproposable};
use crate::limits::{Overload, refuse, warn_of_large_request};
use crate::metrics;
use crate::state::machine::Published;
use crate::state::machine::command::{Body, CommandError, Origin, Reply, Request};
use crate::state::machine::reply::CommandReport;
use batch::Callers;
pub(crate) use batch::{ProposalBatch, timeout_at};
use permits::{PERMITS, Permits};

/// Limit on readers that wait for a read index. The limits on client connections are normally
/// reached before this one.
const MAX_READERS: usize = 1 << 16;

/// Extra queue capacity for proposals with `Priority::First`, which need no permit. A batch of
/// expired leases takes half of it.
const FIRST_PROPOSALS: usize = 1024;

/// The queue has room for all proposals in flight.
const MAX_PROPOSALS: usize = PERMITS as usize + FIRST_PROPOSALS;

/// The public handle of consensus. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<ConsensusInner>,
}

struct ConsensusInner {
    drive: Sender<DriveEvent>,
    shared: Arc<SharedState>,
    published: Arc<Published>,
    permits: Permits,
    last_id: AtomicU64,
    max_request_bytes: usize,
    request_timeout: Duration,
    election_timeout: Duration,
}

/// An `Ordinary` command needs a permit. A `First` command is accepted even under overload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    Ordinary,
    First,
}

impl Consensus {
    pub(super) fn new(
        settings: &ConsensusSettings,
        first_id: u64,
        drive: Sender<DriveEvent>,
        shared: Arc<SharedState>,
        published: Arc<Published>,
    ) -> Consensus {
        let inner = ConsensusInner {
            drive,
            shared,
            published,
            permits: Permits::new(),
            last_id: AtomicU64::new(first_id),
            max_request_bytes: settings.max_request_bytes,
            request_timeout: settings.request_timeout(),
            election_timeout: settings.election_timeout,
        };
        Consensus {
            inner: Arc::new(inner),
        }
    }

    /// Proposes a command, and returns its reply once it is durable and applied. The
    /// machine checks the permissions of `origin`.
    ///
    /// # Errors
    /// See [`ProposeError`]. After `Timeout` or `Stopped` the command may still take
    /// effect.
    pub fn propose<R: Request>(
        &self,
        origin: Origin,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, ProposeError>> {
        let proposal = self.propose_as(
            origin,
            None,
            request.into(),
            Priority::Ordinary,
            Milestone::Applied,
        );
        proposal.map(whole_reply::<R>)
    }

    /// Like [`Consensus::propose`], and also returns the machine's report, with which the caller
    /// must complete the reply. A swap that takes turns has the tag of its `client`.
    pub(crate) fn propose_reported<R: Request>(
        &self,
        origin: Origin,
        client: Option<ClientTag>,
        request: R,
    ) -> impl Future<Output = Result<(R::Reply, Option<Box<CommandReport>>), ProposeError>> {
        let proposal = self.propose_as(
            origin,
            client,
            request.into(),
            Priority::Ordinary,
            Milestone::Applied,
        );
        proposal.map_ok(|(reply, report)| (typed::<R>(reply), report))
    }

    /// Like [`Consensus::propose`], but without the overload limits. It is for the member's
    /// own commands, and the caller must bound their number.
    pub async fn propose_first<R: Request>(&self, request: R) -> Result<R::Reply, ProposeError> {
        let proposal = self.propose_as(
            Origin::Member,
            None,
            request.into(),
            Priority::First,
            Milestone::Applied,
        );
        whole_reply::<R>(proposal.await)
    }

    /// Like [`Consensus::propose_first`], but returns as soon as the command is committed. The
    /// caller does not learn whether the machine accepts the command.
    pub async fn commit_first(
        &self,
        request: impl Request<Reply = ()>,
    ) -> Result<(), ProposeError> {
        self.propose_as(
            Origin::Member,
            None,
            request.into(),
            Priority::First,
            Milestone::Committed,
        )
        .await
        .map(drop)
    }

    async fn propose_as(
        &self,
        origin: Origin,
        client: Option<ClientTag>,
        body: Body,
        priority: Priority,
        until: Milestone,
    ) -> Outcome {
        let _pending = Pending::begin();
        let began = batch::now();
        let ticket = Ticket::default();
        let submitted = pin!(self.submit(origin, client, body, priority, until, &ticket));
        let withdraw = || priority == Priority::Ordinary && ticket.withdraw();
        let submitted = pin!(batch::unless_sent_away(submitted, withdraw));
        let outcome = match timeout_at(began + self.inner.request_timeout, submitted).await {
            None | Some(Err(ProposeError::Timeout)) => {
                Err(self.cause_of_timeout(began.into_std(), &ticket))
            }
            Some(outcome) => outcome,
        };
        if let Err(error) = &outcome
            && !matches!(error, ProposeError::Rejected(_))
        {
            metrics::SERVER_PROPOSALS_FAILED_TOTAL.inc();
        }
        outcome
    }

    async fn submit(
        &self,
        origin: Origin,
        client: Option<ClientTag>,
        body: Body,
        priority: Priority,
        until: Milestone,
        ticket: &Ticket,
    ) -> Outcome {
        let inner = &*self.inner;
        if inner.shared.lifecycle.is_stopped() || inner.shared.membership.is_removed() {
            return Err(ProposeError::Stopped);
        }
        // After startup, wait until the existing log has been applied.
        inner.shared.lifecycle.caught_up().await;
        let id = inner.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let mut header = origin.header(id);
        let mut checked = entries::check_proposal(&mut header, &body, &inner.published);
        if let Err(Unproposable::BesideEtcd(CommandError::Denied(_))) = checked {
            // This member may not have applied an acknowledged change of permissions yet.
            Box::pin(self.read_barrier()).await?;
            checked = entries::check_proposal(&mut header, &body, &inner.published);
        }
        checked.map_err(|reason| match reason {
            Unproposable::Unknown => ProposeError::NotCapable,
            Unproposable::BesideEtcd(error) => ProposeError::Rejected(error),
        })?;
        let (reply, outcome) = oneshot::channel();
        let mut proposal = Proposal {
            id,
            leader_term: body.leader_term(),
            waiter: Waiter {
                reply,
                until,
                changes_data_only: body.changes_data_only(),
                permit: None,
                ticket: ticket.clone(),
            },
            entry: entries::encode_proposal(header, body, &inner.published),
        };
        let bytes = proposal.entry.data.len();
        if bytes > inner.max_request_bytes {
            warn_of_large_request(bytes, inner.max_request_bytes);
            return Err(ProposeError::TooLarge);
        }
        // The tag does not count towards the limit, so that it cannot cause a refusal.
        if let Some(client) = client {
            client.add_to(&mut proposal.entry);
        }
        if priority == Priority::Ordinary {
            proposal.waiter.permit = Some(inner.permits.acquire(bytes).await?);
        }
        batch::add(self, |callers| callers.proposals.push(proposal));
        outcome.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Queues proposals and reads for the drive loop. If a queue is full or closed, the callers
    /// that it refuses get an error.
    fn enqueue(&self, callers: &mut Callers) {
        let waiting = &self.inner.shared.waiting;
        let for_proposals = add_or_fail(
            &waiting.proposals,
            &mut callers.proposals,
            Overload::PendingWrites,
            |proposal, error| {
                // Sending fails if the caller has given up.
                let _ = proposal.waiter.reply.send(Err(error));
            },
        );
        let for_readers = add_or_fail(
            &waiting.readers,
            &mut callers.readers,
            Overload::PendingReads,
            Reader::fail,
        );
        if for_proposals || for_readers {
            // A failed send is harmless. If the inbox is full, the loop is awake and will check the
            // queues. If the loop has ended, it has closed the queues and dropped the callers.
            let _ = offer(&self.inner.drive, DriveEvent::Waiting);
        }
    }

    fn send(&self, event: DriveEvent) -> Result<(), ProposeError> {
        match offer(&self.inner.drive, event) {
            Ok(()) if self.inner.shared.waiting.is_closed() => Err(ProposeError::Stopped),
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => Err(refuse(Overload::RaftQueue).into()),
            Err(TrySendError::Disconnected(_)) => Err(ProposeError::Stopped),
        }
    }

    /// Chooses among etcd's three timeout errors, as its `parseProposeCtxErr` does. A command that
    /// still waits for a leader, or behind too many others, is withdrawn instead.
    fn cause_of_timeout(&self, began: Instant, ticket: &Ticket) -> ProposeError {
        let shared = &self.inner.shared;
        let two_elections = 2 * self.inner.election_timeout.as_millis() as u64;
        if (shared.raft.leader() == 0 || !self.serving_state().serves()) && ticket.withdraw() {
            ProposeError::NoLeader
        } else if self.inner.permits.is_exhausted() && ticket.withdraw() {
            refuse(Overload::PendingWrites).into()
        } else if shared.raft.lost_leader_since(began, two_elections) {
            ProposeError::TimeoutLeaderFailed
        } else if shared.raft.lost_contact_since(began) {
            ProposeError::TimeoutConnectionLost
        } else {
            ProposeError::Timeout
        }
    }

    /// Returns when this member has applied every write that any member acknowledged before
    /// the call (GEN-10, GEN-15).
    ///
    /// In a one-member cluster this returns at once, because the member applies each write before
    /// acknowledging it. Members of a larger cluster ask the leader for a read index. Concurrent
    /// readers share one request.
    ///
    /// # Errors
    /// `Timeout` after the request timeout.
    pub fn read_barrier(&self) -> impl Future<Output = Result<(), ProposeError>> {
        self.barrier(Milestone::Applied)
    }

    /// Like [`Consensus::read_barrier`], for a call that has changed nothing so far. It fails with
    /// `NoLeader` under [`ProposalBatch::redirect`].
    pub(crate) async fn client_read_barrier(&self) -> Result<(), ProposeError> {
        batch::unless_sent_away(pin!(self.read_barrier()), || true).await
    }

    /// Like [`Consensus::read_barrier`], but does not wait for the apply thread. When it returns, a
    /// majority has confirmed the leader after the call began. If this member is that leader, its
    /// commit index covers every write that any member acknowledged before the call.
    pub fn confirm_leader(&self) -> impl Future<Output = Result<(), ProposeError>> {
        self.barrier(Milestone::Committed)
    }

    /// Waits until this member has applied each grant and revocation of the lease that it knows to
    /// be committed. Usually there is none. The caller must set a timeout.
    pub async fn lease_entries_applied(&self, id: i64) {
        let shared = &self.inner.shared;
        let committed_index = shared.raft.committed_index();
        shared.lease_entries.wait(id, committed_index).await;
    }

    /// The last grant or revocation of the lease that is committed but not applied here.
    pub fn unapplied_lease_entry(&self, id: i64) -> Option<entries::LeaseEntry> {
        let shared = &self.inner.shared;
        shared.lease_entries.last(id, shared.raft.committed_index())
    }

    /// The leases that unapplied entries try to grant or revoke.
    pub fn changing_leases(&self) -> BTreeSet<i64> {
        self.inner.shared.lease_entries.leases()
    }

    /// The current term, if this member leads it and has applied all entries of earlier terms.
    pub fn caught_up_leader_term(&self) -> Option<u64> {
        self.inner.shared.caught_up_leader_term()
    }

    async fn barrier(&self, until: Milestone) -> Result<(), ProposeError> {
        let shared = &self.inner.shared;
        if shared.lifecycle.has_failed() {
            return Err(ProposeError::Stopped);
        }
        if shared.may_read_alone() {
            return Ok(());
        }
        if shared.membership.is_removed() {
            return Err(ProposeError::Stopped);
        }
        let (reply, outcome) = oneshot::channel();
        batch::add(self, |callers| {
            callers.readers.push(Reader { reply, until });
        });
        let answered = async { outcome.await.unwrap_or(Err(ProposeError::Stopped)) };
        let outcome = self.bounded(answered).await;
        if let Err(ProposeError::Timeout) = outcome {
            metrics::SERVER_READ_INDEXES_FAILED_TOTAL.inc();
        }
        outcome
    }

    /// Transfers leadership to the voter with id `to`, and waits until that voter is the leader.
    ///
    /// # Errors
    /// `NotLeader` when this member does not lead, `LeaderTransferTimeout`
    /// after the request timeout.
    pub async fn transfer_leadership(&self, to: u64) -> Result<(), ProposeError> {
        let status = self.status();
        if !status.is_leader {
            return Err(ProposeError::NotLeader);
        }
        if status.leader == to {
            return Ok(());
        }
        self.send(DriveEvent::TransferLeadership(to))?;
        let raft = &self.inner.shared.raft;
        let leads = raft.wait_for_leader(|leader| leader == to);
        let leads = tokio::time::timeout(self.inner.request_timeout, leads);
        leads.await.map_err(|_| ProposeError::LeaderTransferTimeout)
    }

    /// If this member leads, tries once to transfer the leadership to a responsive voter.
    pub fn step_aside(&self) {
        if let Err(error) = self.send(DriveEvent::StepAside) {
            tracing::warn!(%error, "leadership transfer failed");
        }
    }

    /// Resolves when the id of the known leader differs from `from`. The id 0 means no leader.
    pub async fn leader_changed(&self, from: u64) {
        let raft = &self.inner.shared.raft;
        raft.wait_for_leader(|leader| leader != from).await;
    }

    /// The end of a member's replicated log. `None` on a follower, and for an unknown id.
    pub async fn matched(&self, member_id: u64) -> Result<Option<u64>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.send(DriveEvent::AskMatched { member_id, reply })?;
        let answered = async { answer.await.map_err(|_| ProposeError::Stopped) };
        self.bounded(answered).await
    }

    /// The voters that could follow this leader, the best one first.
    pub(crate) async fn successors(&self) -> Result<Vec<u64>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.send(DriveEvent::AskSuccessors(reply))?;
        let answered = async { answer.await.map_err(|_| ProposeError::Stopped) };
        self.bounded(answered).await
    }

    pub(crate) fn serving_state(&self) -> ServingState {
        self.inner.shared.serving_state.get()
    }

    /// Makes a member that is only [behind](ServingState::is_behind) redirect its clients too. That is
    /// not the default, because a client that knows no other member can lose calls by it.
    pub(crate) fn redirect_when_behind(&self) {
        self.inner.shared.serving_state.redirect_when_behind();
    }

    /// [`ServingState::redirects_clients`], without a lock.
    pub(crate) fn redirects_clients(&self) -> bool {
        self.inner.shared.serving_state.redirects_clients()
    }

    pub(crate) async fn wait_for_serving_state(&self, is_wanted: impl FnMut(ServingState) -> bool) {
        self.inner.shared.serving_state.wait_for(is_wanted).await;
    }

    /// Resolves when [`GroupStatus::is_learner`] differs from `was_learner`.
    pub(crate) async fn learner_changed(&self, was_learner: bool) {
        let membership = &self.inner.shared.membership;
        membership.learner_changed(was_learner).await;
    }

    /// Resolves when this member is removed from the cluster. It should then be stopped (CLU-8).
    pub async fn removed(&self) {
        self.inner.shared.membership.removed().await;
    }

    pub(crate) fn published(&self) -> &Published {
        &self.inner.published
    }

    /// `None` without `--stele-take-turns`.
    pub(crate) fn turns(&self) -> Option<&Turns> {
        self.inner.shared.turns.as_ref()
    }

    /// The current leader, term and indexes.
    pub fn status(&self) -> GroupStatus {
        self.inner.shared.status()
    }

    /// Resolves when this member must stop: a write, a sync or an apply has
    /// failed. No write is accepted after that.
    pub async fn failed(&self) {
        self.inner.shared.lifecycle.failed().await;
    }

    /// Resolves when no more proposals are taken, because of a failure or an
    /// orderly stop.
    pub async fn stopped(&self) {
        self.inner.shared.lifecycle.stopped().await;
    }

    /// How long a request may wait for the cluster (GEN-12).
    pub(crate) fn request_timeout(&self) -> Duration {
        self.inner.request_timeout
    }

    /// Whether a write, a sync or an apply has failed. See [`Consensus::failed`].
    pub fn has_failed(&self) -> bool {
        self.inner.shared.lifecycle.has_failed()
    }

    async fn bounded<T>(
        &self,
        work: impl Future<Output = Result<T, ProposeError>>,
    ) -> Result<T, ProposeError> {
        let deadline = batch::now() + self.inner.request_timeout;
        let outcome = timeout_at(deadline, pin!(work)).await;
        outcome.unwrap_or(Err(ProposeError::Timeout))
    }
}

fn typed<R: Request>(reply: Reply) -> R::Reply {
    R::unwrap_reply(reply).expect("the machine answers a request with its own reply")
}

/// Reads what the reply still lacks, on the caller's thread.
fn whole_reply<R: Request>(outcome: Outcome) -> Result<R::Reply, ProposeError> {
    let (mut reply, report) = outcome?;
    if let Some(report) = report
        && let Err(error) = report.complete(&mut reply)
    {
        tracing::error!(%error, "failed to read the reply to an applied command");
        return Err(ProposeError::Stopped);
    }
    Ok(typed::<R>(reply))
}

/// Adds `callers` (proposals or reads) to the queue. If the queue refuses them, calls `fail` on
/// each. Returns whether the drive loop must be woken.
fn add_or_fail<T>(
    queue: &CallerQueue<T>,
    callers: &mut Vec<T>,
    overload: Overload,
    fail: impl Fn(T, ProposeError),
) -> bool {
    queue.add_all(callers).unwrap_or_else(|error| {
        for caller in callers.drain(..) {
            match error {
                ProposeError::TooManyRequests => fail(caller, refuse(overload).into()),
                other => fail(caller, other),
            }
        }
        false
    })
}

/// A guard that counts a proposal in the pending metric until it is dropped.
struct Pending;

impl Pending {
    fn begin() -> Pending {
        metrics::SERVER_PROPOSALS_PENDING.inc();
        Pending
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        metrics::SERVER_PROPOSALS_PENDING.dec();
    }
}

pub(super) fn caller_queues() -> CallerQueues {
    CallerQueues::new(MAX_PROPOSALS, MAX_READERS)
}
