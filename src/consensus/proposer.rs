//! The handle through which other modules propose commands, pass read barriers and ask
//! for the status.
//!
//! A proposal gets a typed reply within the request timeout. `Ok` means durable, applied
//! and visible (invariant 1). A refusal by the machine means that nothing has changed.
//! After a timeout the command may still take effect (GEN-13).

mod batch;
mod permits;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::ConfChangeType;
use tokio::sync::oneshot;

use super::error::ProposeError;
use super::queues::callers::{CallerQueue, CallerQueues, Refused};
use super::queues::channel::{Sender, TrySendError};
use super::queues::inbox::DriveEvent;
use super::queues::waiter::{Reader, Waiter};
use super::replica::{Payload, Progress, Proposal};
use super::settings::ConsensusSettings;
use super::shared::{GroupStatus, SharedState};
use crate::machine::Published;
use crate::machine::command::{Body, Command, MemberChangeKind, Origin, Reply, Request};
use crate::metrics;
use crate::proto::etcdserverpb::request_op::Request as Op;
use batch::Callers;
pub use batch::{Batch, timeout_at};
use permits::{PERMITS, Permits};

/// Readers that wait for one round: requests of clients, bounded by their
/// connections long before.
const MAX_READERS: usize = 1 << 16;

/// Proposals beyond those of the permits' holders, which need none.
const FIRST_PROPOSALS: usize = 256;

/// Proposals that wait for the drive loop: all that can be under way.
const MAX_PROPOSALS: usize = PERMITS as usize + FIRST_PROPOSALS;

/// LIM-7: more entries committed and not applied than this, and clients are
/// told to slow down.
const MAX_APPLY_BACKLOG: u64 = 5000;

/// Consensus, for everybody who is not part of it. Cheap to clone.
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

/// Whether a command waits for a free place, or must get through an overload.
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

    /// Has a command ordered, made durable and applied, and answers its reply.
    /// What may not be done on behalf of `origin` is refused when it is applied.
    ///
    /// # Errors
    /// See [`ProposeError`]; after `Timeout` and `Stopped` the command may or
    /// may not take effect.
    pub fn propose<R: Request>(
        &self,
        origin: Origin,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, ProposeError>> {
        self.propose_as(origin, request, Priority::Ordinary)
    }

    /// As [`Consensus::propose`], past the limits that hold back ordinary
    /// writes: for the few commands of the member's own that must get through
    /// when there are too many others. The caller bounds their number.
    pub async fn propose_first<R: Request>(&self, request: R) -> Result<R::Reply, ProposeError> {
        self.propose_as(Origin::Member, request, Priority::First)
            .await
    }

    async fn propose_as<R: Request>(
        &self,
        origin: Origin,
        request: R,
        priority: Priority,
    ) -> Result<R::Reply, ProposeError> {
        let _pending = Pending::begin();
        let began = batch::now();
        let submitted = pin!(self.submit(origin, request, priority));
        let outcome = match timeout_at(began + self.inner.request_timeout, submitted).await {
            None | Some(Err(ProposeError::Timeout)) => Err(self.cause_of_timeout(began.into_std())),
            Some(outcome) => outcome,
        };
        if let Err(error) = &outcome
            && !matches!(error, ProposeError::Rejected(_))
        {
            metrics::SERVER_PROPOSALS_FAILED_TOTAL.inc();
        }
        Ok(R::unwrap_reply(outcome?).expect("the machine answers a request with its own reply"))
    }

    async fn submit(
        &self,
        origin: Origin,
        request: impl Request,
        priority: Priority,
    ) -> Result<Reply, ProposeError> {
        let inner = &*self.inner;
        if inner.shared.lifecycle.is_stopped() || inner.shared.membership.is_removed() {
            return Err(ProposeError::Stopped);
        }
        // Until then the log of the last run is being applied.
        inner.shared.lifecycle.caught_up().await;
        if priority == Priority::Ordinary && inner.shared.raft.apply_backlog() > MAX_APPLY_BACKLOG {
            return Err(ProposeError::TooManyRequests);
        }
        let (reply, outcome) = oneshot::channel();
        let (mut proposal, bytes) = self.encode(origin, request.into(), reply)?;
        if priority == Priority::Ordinary {
            proposal.waiter.permit = Some(inner.permits.acquire(bytes).await?);
        }
        batch::add(self, |callers| callers.proposals.push(proposal));
        outcome.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Returns the proposal for a command, and its size.
    fn encode(
        &self,
        origin: Origin,
        body: Body,
        reply: oneshot::Sender<Result<Reply, ProposeError>>,
    ) -> Result<(Proposal<Waiter>, usize), ProposeError> {
        let inner = &*self.inner;
        if !inner.published.may_propose(&body) {
            return Err(ProposeError::NotCapable);
        }
        let id = inner.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let command = Command {
            header: Some(origin.header(id)),
            body: Some(body),
        };
        let data = Bytes::from(command.encode_to_vec());
        let bytes = data.len();
        if bytes > inner.max_request_bytes {
            return Err(ProposeError::TooLarge);
        }
        if is_nested(&command) && Command::decode(data.clone()).is_err() {
            return Err(ProposeError::TooLarge);
        }
        let payload = match conf_change(&command) {
            Some((kind, member_id)) => Payload::ConfChange {
                kind,
                member_id,
                command: data,
            },
            None => Payload::Command(data),
        };
        let waiter = Waiter {
            reply,
            changes_data_only: command.changes_data_only(),
            permit: None,
        };
        Ok((
            Proposal {
                id,
                payload,
                waiter,
            },
            bytes,
        ))
    }

    /// Queues the callers for the drive loop, and fails those that it cannot take.
    fn enqueue(&self, callers: &mut Callers) {
        let waiting = &self.inner.shared.waiting;
        let for_proposals = add_or_fail(
            &waiting.proposals,
            &mut callers.proposals,
            |proposal, error| {
                // Fails if the caller has given up.
                let _ = proposal.waiter.reply.send(Err(error));
            },
        );
        let for_readers = add_or_fail(&waiting.readers, &mut callers.readers, Reader::fail);
        if for_proposals || for_readers {
            // A loop with a full inbox is awake, and checks the queues before it sleeps.
            // A loop that has ended has closed them and dropped their callers.
            let _ = self.inner.drive.try_send(DriveEvent::Waiting);
        }
    }

    fn send(&self, event: DriveEvent) -> Result<(), ProposeError> {
        match self.inner.drive.try_send(event) {
            Ok(()) if self.inner.shared.waiting.is_closed() => Err(ProposeError::Stopped),
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => Err(ProposeError::TooManyRequests),
            Err(TrySendError::Disconnected(_)) => Err(ProposeError::Stopped),
        }
    }

    /// Which of etcd's three time-outs it was (`parseProposeCtxErr`).
    fn cause_of_timeout(&self, began: Instant) -> ProposeError {
        let shared = &self.inner.shared;
        let two_elections = 2 * self.inner.election_timeout.as_millis() as u64;
        if shared.raft.lost_leader_since(began, two_elections) {
            ProposeError::TimeoutLeaderFailed
        } else if shared.raft.lost_contact_since(began) {
            ProposeError::TimeoutConnectionLost
        } else {
            ProposeError::Timeout
        }
    }

    /// Returns when everything that was acknowledged before the call, on any
    /// member, is applied on this one (GEN-10, GEN-15).
    ///
    /// For a member that is alone and leads that is always so: a reply is sent
    /// only after its change is visible. Others ask the leader; all that wait
    /// at the same time share the question.
    ///
    /// # Errors
    /// `LeaderChanged` when another leader has come meanwhile, `Timeout` after
    /// the request timeout.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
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
        batch::add(self, |callers| callers.readers.push(Reader(reply)));
        let answered = async { outcome.await.unwrap_or(Err(ProposeError::Stopped)) };
        let outcome = self.bounded(answered).await;
        if let Err(ProposeError::Timeout) = outcome {
            metrics::SERVER_READ_INDEXES_FAILED_TOTAL.inc();
        }
        outcome
    }

    /// Hands leadership over to the voter `to`; returns when it leads.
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

    /// Resolves when the leader known here is not `from`; 0 means no leader.
    pub async fn leader_changed(&self, from: u64) {
        let raft = &self.inner.shared.raft;
        raft.wait_for_leader(|leader| leader != from).await;
    }

    /// How far another member is now, as the leader knows; `None` elsewhere and
    /// for ids that are no members.
    pub async fn progress(&self, member_id: u64) -> Result<Option<Progress>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.send(DriveEvent::AskProgress { member_id, reply })?;
        let answered = async { answer.await.map_err(|_| ProposeError::Stopped) };
        self.bounded(answered).await
    }

    /// Resolves when this member is no longer one of the group. It should
    /// then be stopped (CLU-8).
    pub async fn removed(&self) {
        self.inner.shared.membership.removed().await;
    }

    /// Leader, term and indexes as of now.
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

    /// Whether this member must stop, see [`Consensus::failed`].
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

/// Returns whether the drive loop must be woken.
fn add_or_fail<T>(
    queue: &CallerQueue<T>,
    callers: &mut Vec<T>,
    fail: impl Fn(T, ProposeError),
) -> bool {
    let error = match queue.add_all(callers) {
        Ok(must_wake) => return must_wake,
        Err(Refused::Full) => ProposeError::TooManyRequests,
        Err(Refused::Closed) => ProposeError::Stopped,
    };
    callers.drain(..).for_each(|caller| fail(caller, error));
    false
}

/// What a command means to raft if it changes who takes part.
fn conf_change(command: &Command) -> Option<(ConfChangeType, u64)> {
    let Some(Body::MemberChange(change)) = &command.body else {
        return None;
    };
    let kind = match change.kind() {
        MemberChangeKind::Add | MemberChangeKind::Promote => ConfChangeType::AddNode,
        MemberChangeKind::AddLearner => ConfChangeType::AddLearnerNode,
        MemberChangeKind::Remove => ConfChangeType::RemoveNode,
        MemberChangeKind::Update => return None,
    };
    Some((kind, change.member.as_ref().map_or(0, |member| member.id)))
}

/// Whether the command's depth depends on its client. prost decodes a hundred
/// levels; a transaction that just came in may be one level too deep as a
/// command. In the log it would stop every member.
fn is_nested(command: &Command) -> bool {
    let Some(Body::Txn(txn)) = &command.body else {
        return false;
    };
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| matches!(op.request, Some(Op::RequestTxn(_))))
}

/// Counts a proposal as pending while it lives.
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
