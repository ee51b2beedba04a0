//! Renews leases and reports their remaining time. Only the leader can do this, so followers
//! forward the request (LEA-22).
//!
//! A partitioned leader may not know that it has been replaced and that the new leader has revoked
//! the lease. So after a renewal we start a read barrier, and respond only when a majority has
//! confirmed that this member still leads in the same term. Concurrent barriers share one round of
//! messages, so a thousand keep-alives cost little more than one. A single voter needs no messages.
//! The barrier has three effects:
//!
//! - Any later leader is elected after the confirmation. That leader restarts the lease's TTL, so
//!   the lease lasts at least as long as the client was told.
//! - When the barrier ends, this member has applied any revocation that was acknowledged before the
//!   call. The response then reports the lease as gone.
//! - This member has also applied any grant that was acknowledged through another member. That is
//!   why an unknown lease is looked up again after a barrier.
//!
//! etcd confirms its leadership only if it has seen no recent heartbeats (`ensureLeadership`).
//! Otherwise it trusts its clock.

use std::num::NonZero;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Code, Result, Status};

use super::blocking::in_turn;
use super::status;
use crate::consensus::{Consensus, Peers, ProposeError, timeout_at};
use crate::lease::lessor::Renewal;
use crate::lease::{Lessor, table};
use crate::machine::command::{LeaseCheckpoint, LeaseCheckpoints};
use crate::proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use crate::storage::Engine;

const RETRY: Duration = Duration::from_millis(50);

pub(super) struct LeaseTimes {
    pub(super) consensus: Consensus,
    pub(super) lessor: Arc<Lessor>,
    pub(super) engine: Arc<Engine>,
    pub(super) peers: Peers,
    pub(super) request_timeout: Duration,
    /// Limits how many calls read all keys of a lease at the same time.
    pub(super) key_turns: Arc<Semaphore>,
}

impl LeaseTimes {
    /// Renews a lease. Returns its TTL, or 0 if it does not exist (LEA-18).
    pub(super) async fn renew(&self, id: i64) -> Result<i64> {
        self.ask_leader(
            || self.renew_as_leader(id),
            |leader| self.peers.lease_keep_alive(leader, id),
        )
        .await
    }

    /// The caller fills in the response header.
    pub(super) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        self.ask_leader(
            || self.time_to_live_as_leader(request),
            |leader| self.peers.lease_time_to_live(leader, request),
        )
        .await
    }

    /// Retries until the current leader responds or the request times out (LEA-23, LEA-24a).
    async fn ask_leader<T, Here: Future<Output = Result<T>>, There: Future<Output = Result<T>>>(
        &self,
        here: impl Fn() -> Here,
        there: impl Fn(u64) -> There,
    ) -> Result<T> {
        let deadline = Instant::now() + self.request_timeout;
        loop {
            let consensus = self.consensus.status();
            let attempt = async {
                // The attempt evaluates to `None` if the request should be retried.
                if consensus.is_leader {
                    return match here().await {
                        Err(error) if error.message() == status::NOT_LEADER.text => None,
                        outcome => Some(outcome),
                    };
                }
                match there(NonZero::new(consensus.leader)?.get()).await {
                    // The peer is unreachable or has lost leadership.
                    Err(status) if !is_too_large(&status) => {
                        tracing::debug!(%status, "the leader did not answer a lease request");
                        None
                    }
                    outcome => Some(outcome),
                }
            };
            let attempt = async { timeout_at(deadline, pin!(attempt)).await };
            tokio::select! {
                // Poll the attempt first, so that an immediate success registers no wakers.
                biased;
                answer = attempt => if let Some(Some(outcome)) = answer {
                    return outcome;
                },
                // Retry when the leader changes, since a call to a dead leader hangs for seconds.
                () = self.consensus.leader_changed(consensus.leader) => {}
                () = self.consensus.stopped() => return Err(status::STOPPED.into()),
            }
            if Instant::now() + RETRY >= deadline {
                return Err(match self.consensus.status().leader {
                    0 => status::NO_LEADER.into(),
                    _ => status::TIMEOUT.into(),
                });
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Renews a lease for a local or forwarded request. Fails with `NOT_LEADER` unless this member
    /// is the leader for the whole call.
    pub(super) async fn renew_as_leader(&self, id: i64) -> Result<i64> {
        let mut is_applied = false;
        loop {
            let term = self.lead()?;
            match self.lessor.renew(id, std::time::Instant::now()) {
                Renewal::Renewed {
                    ttl_seconds,
                    has_checkpoint,
                } => {
                    if has_checkpoint {
                        self.clear_checkpoint(id, term).await.map_err(not_leader)?;
                    } else {
                        self.consensus.read_barrier().await.map_err(not_leader)?;
                    }
                    self.confirm(term)?;
                    let now = std::time::Instant::now();
                    if self.lessor.remaining(id, now).is_some() {
                        return Ok(ttl_seconds);
                    }
                    // The lease was revoked or expired during the wait. Loop to find out which.
                    is_applied = true;
                }
                Renewal::NotFound if is_applied => return Ok(0),
                Renewal::NotFound => {
                    self.consensus.read_barrier().await.map_err(not_leader)?;
                    is_applied = true;
                }
                // An expired lease cannot be renewed, but exists until it is revoked (LEA-19).
                Renewal::Expired => self.lessor.revocation(id).await,
            }
        }
    }

    /// Proposes a checkpoint that restores the lease's full TTL. Committing it in this term also
    /// proves that this member is the leader.
    async fn clear_checkpoint(&self, id: i64, term: u64) -> Result<(), ProposeError> {
        let clearing = LeaseCheckpoints {
            checkpoints: vec![LeaseCheckpoint {
                id,
                remaining_seconds: 0,
            }],
            term,
            sequence: self.lessor.next_sequence(),
        };
        self.consensus.propose_first(clearing).await
    }

    pub(super) async fn time_to_live_as_leader(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let term = self.lead()?;
        self.consensus.read_barrier().await.map_err(not_leader)?;
        self.confirm(term)?;
        let mut response = LeaseTimeToLiveResponse {
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        if let Some(remaining) = self.lessor.remaining(id, std::time::Instant::now()) {
            response.ttl = remaining.ttl_seconds;
            response.granted_ttl = remaining.granted_ttl_seconds;
            if keys {
                let engine = self.engine.clone();
                let read = move || Ok(table::attached_keys(&engine, id)?);
                response.keys = in_turn(&self.key_turns, read).await?;
            }
        }
        Ok(response)
    }

    /// Tells the lessor whether this member is the leader, and returns the term if it is.
    fn lead(&self) -> Result<u64> {
        let consensus = self.consensus.status();
        if !consensus.is_leader {
            self.lessor.follow();
            return Err(status::NOT_LEADER.into());
        }
        self.lessor.lead(consensus.term, std::time::Instant::now());
        Ok(consensus.term)
    }

    /// Checks that this member still leads in `term`. Leadership cannot be lost and regained within
    /// a term, so it has led without interruption.
    fn confirm(&self, term: u64) -> Result<()> {
        let consensus = self.consensus.status();
        let still_leads = consensus.is_leader && consensus.term == term;
        Ok(status::refuse_if(!still_leads, status::NOT_LEADER)?)
    }
}

/// Turns any failure to confirm this member's leadership into `NOT_LEADER`.
fn not_leader(_: ProposeError) -> Status {
    status::NOT_LEADER.into()
}

/// Whether the call failed because the response exceeds the receiver's or the sender's size limit.
/// A retry would make the leader build the same response again, and fail again.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted)
}
