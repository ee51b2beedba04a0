//! Renews leases and reports their remaining time. Only the leader can do this, so followers
//! forward the request (LEA-22). [`super::renewal`] has the leader's steps for a renewal.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Result, Status};

use super::renewal::{confirm_term, leading_term, renew_as_leader};
use crate::api::rpc::responses::run_with_permit;
use crate::api::rpc::status::{self, Refusal, log_storage_error};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::peers::Peers;
use crate::proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use crate::state::lease::lessor::Standing;
use crate::state::lease::{Lessor, table};
use crate::state::machine::Published;
use crate::state::storage::Engine;

const RETRY: Duration = Duration::from_millis(50);

/// How long a renewal waits for a grant or revocation of its lease to be applied. A client that
/// renews a lease of the shortest default TTL after a third of that time still gets its response.
pub(crate) const APPLY_PATIENCE: Duration = Duration::from_millis(500);

pub(crate) struct LeaseTimes {
    pub(crate) consensus: Consensus,
    pub(crate) lessor: Arc<Lessor>,
    pub(crate) engine: Arc<Engine>,
    pub(crate) published: Arc<Published>,
    pub(crate) peers: Peers,
    pub(crate) request_timeout: Duration,
    /// Limits how many calls read all keys of a lease at the same time.
    pub(crate) key_permits: Arc<Semaphore>,
}

impl LeaseTimes {
    /// Renews leases. Returns the TTL of each, or 0 if it does not exist (LEA-18).
    pub(crate) async fn renew(&self, ids: &[i64]) -> Result<Vec<i64>> {
        self.ask_leader(
            || self.renew_as_leader(ids),
            // Boxed, to keep the future small on the leader.
            |leader| Box::pin(self.peers.renew_leases(leader, ids)),
        )
        .await
    }

    /// The caller fills in the response header.
    pub(crate) async fn time_to_live(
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
    async fn ask_leader<T, Here, There>(
        &self,
        here: impl Fn() -> Here,
        there: impl Fn(u64) -> There,
    ) -> Result<T>
    where
        Here: Future<Output = Result<T>>,
        There: Future<Output = Result<T>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        loop {
            let consensus = self.consensus.status();
            let attempt = async {
                // The attempt evaluates to `None` if the request should be retried.
                if consensus.is_leader {
                    return match here().await {
                        Err(error) if Refusal::behind(&error) == Some(status::NOT_LEADER) => None,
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
            // This needs a timer of its own. The connection's timer would wake the stream, but not
            // this one of the stream's batches.
            let attempt = timeout_at(deadline, attempt);
            tokio::select! {
                // Poll the attempt first, so that an immediate success registers no wakers.
                biased;
                answer = attempt => if let Ok(Some(outcome)) = answer {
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

    /// Renews leases for a local or forwarded request. Fails unless this member is the leader for
    /// the whole call.
    pub(crate) async fn renew_as_leader(&self, ids: &[i64]) -> Result<Vec<i64>> {
        let now = std::time::Instant::now;
        let patience = || tokio::time::sleep(APPLY_PATIENCE);
        let renewing = renew_as_leader(&self.consensus, &self.lessor, now, patience, ids);
        renewing.await.map_err(not_leader)
    }

    /// As in etcd, a lease that has expired is reported with its keys until it is revoked (LEA-25).
    pub(crate) async fn time_to_live_as_leader(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let consensus = &self.consensus;
        let term = leading_term(consensus).map_err(not_leader)?;
        consensus.read_barrier().await.map_err(not_leader)?;
        // A sole member skips the barrier, and its keys change just before the lessor does.
        consensus.lease_entries_applied(id).await;
        confirm_term(consensus, term).map_err(not_leader)?;
        let mut response = LeaseTimeToLiveResponse {
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        let standing = self.lessor.standing(term, id, std::time::Instant::now());
        if let Some(Standing::Live(remaining) | Standing::Expired(remaining)) = standing {
            response.ttl = remaining.ttl_seconds;
            response.granted_ttl = remaining.granted_ttl_seconds;
            if keys {
                let engine = self.engine.clone();
                let published = self.published.clone();
                let read = move || {
                    let keys = table::committed_keys(&engine, &published.attachments(), id);
                    keys.map_err(log_storage_error)
                };
                response.keys = run_with_permit(&self.key_permits, read).await?;
            }
        }
        Ok(response)
    }
}

/// Any failure to confirm this member's leadership counts as its loss.
fn not_leader(_: ProposeError) -> Status {
    status::NOT_LEADER.into()
}

/// Whether the call failed because the response exceeds the receiver's or the sender's size limit.
/// A retry would make the leader build the same response again, and fail again.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted)
}
