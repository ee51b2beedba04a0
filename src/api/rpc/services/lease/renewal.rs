//! The leader's steps for keep-alives: renew, have the leadership confirmed, respond.
//!
//! A lease is renewed as soon as its keep-alive arrives, before any wait.
//!
//! A partitioned leader may not know that it has been replaced and that the new leader has revoked
//! the lease. So the response waits until a majority has confirmed that this member still leads in
//! the same term. Any later leader is elected after that, and restarts the lease's TTL. The lease
//! therefore lasts at least as long as the client was told. Concurrent confirmations share one
//! round of messages, and a single voter needs no messages. etcd instead trusts its clock, unless
//! it has sent no recent heartbeats (`ensureLeadership`).
//!
//! The confirmation does not wait for the apply thread. If a committed entry grants or revokes the
//! lease, the client may already know the outcome, so the response waits for that entry. It waits
//! only briefly, because it holds back the later responses of its stream. After that, a pending
//! grant counts as done. A pending revocation counts as not done yet, as it always does in etcd.
//! Only a new leader keeps waiting for a revocation, because it may be an expiry of an earlier term.
//!
//! The Lease service and the simulator both call [`renew_as_leader`].

use std::pin::pin;
use std::time::Instant;

use futures_util::future::select;

use crate::cluster::consensus::{Consensus, ProposeError};
use crate::state::lease::Lessor;
use crate::state::lease::lessor::{Renewal, Standing};
use crate::state::machine::command::{LeaseCheckpoint, LeaseCheckpoints};

/// Renews leases, and returns the TTL of each, or 0 if it does not exist (LEA-18). `now` reads the
/// clock, and `patience` returns the timer for the brief wait. The caller must set a timeout.
///
/// # Errors
/// Fails unless this member is the leader for the whole call.
pub async fn renew_as_leader<Timer: Future<Output = ()>>(
    consensus: &Consensus,
    lessor: &Lessor,
    now: impl Fn() -> Instant,
    patience: impl Fn() -> Timer,
    ids: &[i64],
) -> Result<Vec<i64>, ProposeError> {
    let term = leading_term(consensus)?;
    loop {
        let renewals = lessor.renew_in_term(term, ids, &now);
        let renewals = renewals.ok_or(ProposeError::NotLeader)?;
        let checkpointed = checkpointed(ids, &renewals);
        if checkpointed.is_empty() {
            consensus.confirm_leader().await?;
        } else {
            // A commit in this term confirms the leadership too. Every later leader applies the
            // command before it restarts the countdowns.
            let full_ttl = |&id| LeaseCheckpoint {
                id,
                remaining_seconds: 0,
            };
            let clearing = LeaseCheckpoints {
                checkpoints: checkpointed.iter().map(full_ttl).collect(),
                term,
                sequence: lessor.next_sequence(),
            };
            consensus.commit_first(clearing).await?;
            lessor.record_cleared(term, checkpointed, &now);
        }
        confirm_term(consensus, term)?;
        let applied = async {
            for &id in ids {
                consensus.lease_entries_applied(id).await;
            }
        };
        select(pin!(applied), pin!(async { patience().await })).await;
        let mut ttls = Vec::with_capacity(ids.len());
        for (&id, renewal) in ids.iter().zip(renewals) {
            if renewal == Renewal::Expired {
                // An expired lease cannot be renewed, but exists until it is revoked (LEA-19).
                lessor.revocation(id).await;
            }
            // Look at the log first. An entry leaves it only after it has reached the lessor.
            let entry = consensus.unapplied_lease_entry(id);
            let granted_ttl = entry.and_then(|entry| entry.ttl_seconds);
            let is_being_revoked = entry.is_some() && granted_ttl.is_none();
            let may_have_expired = is_being_revoked && !lessor.has_led(term);
            match (renewal, lessor.standing(term, id, now())) {
                (_, None) => ttls.push(granted_ttl.map_or(0, |ttl| ttl.max(1))),
                (Renewal::Renewed { .. }, Some(Standing::Live(lease))) if !may_have_expired => {
                    ttls.push(lease.granted_ttl_seconds);
                }
                // The lease was granted during the wait, or may have expired. Start over.
                (_, Some(_)) => break,
            }
        }
        if ttls.len() == ids.len() {
            return Ok(ttls);
        }
    }
}

/// The current term, if this member is the leader.
pub(super) fn leading_term(consensus: &Consensus) -> Result<u64, ProposeError> {
    let status = consensus.status();
    let term = status.is_leader.then_some(status.term);
    term.ok_or(ProposeError::NotLeader)
}

/// Checks that this member still leads in `term`. Leadership cannot be lost and regained within a
/// term, so it has led without interruption.
pub(super) fn confirm_term(consensus: &Consensus, term: u64) -> Result<(), ProposeError> {
    let still_leads = leading_term(consensus)? == term;
    still_leads.then_some(()).ok_or(ProposeError::NotLeader)
}

/// The renewed leases whose checkpoint must be cleared.
fn checkpointed(ids: &[i64], renewals: &[Renewal]) -> Vec<i64> {
    let if_checkpointed = |(&id, renewal): (&i64, &Renewal)| match *renewal {
        Renewal::Renewed { has_checkpoint, .. } => has_checkpoint.then_some(id),
        Renewal::NotFound | Renewal::Expired => None,
    };
    ids.iter()
        .zip(renewals)
        .filter_map(if_checkpointed)
        .collect()
}
