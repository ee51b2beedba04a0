//! The leader's steps for keep-alives: renew, have the leadership confirmed, respond.
//!
//! A lease is renewed as soon as its keep-alive arrives, so no later wait can make it expire.
//!
//! A partitioned leader may not know that it has been replaced and that the new leader has revoked
//! the lease. So the response waits until a majority has confirmed that this member still leads in
//! the same term. Any later leader is elected after that, and restarts the lease's TTL. The lease
//! therefore lasts at least as long as the client was told. Concurrent confirmations share one
//! round of messages, and a single voter needs no messages. etcd instead trusts its clock, unless
//! it has sent no recent heartbeats (`ensureLeadership`).
//!
//! The confirmation does not wait for the apply thread. A response waits for that thread only if
//! its own lease is being granted or revoked, because the client may already know the outcome.
//!
//! The Lease service and the simulator both call [`renew_as_leader`].

use std::time::Instant;

use crate::consensus::{Consensus, ProposeError};
use crate::lease::Lessor;
use crate::lease::lessor::{Renewal, Standing};
use crate::machine::command::{LeaseCheckpoint, LeaseCheckpoints};

/// Renews leases, and returns the TTL of each, or 0 if it does not exist (LEA-18). `now` reads the
/// clock. The caller must set a timeout.
///
/// # Errors
/// Fails unless this member is the leader for the whole call.
pub async fn renew_as_leader(
    consensus: &Consensus,
    lessor: &Lessor,
    now: impl Fn() -> Instant,
    ids: &[i64],
) -> Result<Vec<i64>, ProposeError> {
    let term = leading_term(consensus)?;
    loop {
        let renewals = lessor.renew_all(term, ids, now());
        let renewals = renewals.ok_or(ProposeError::NotLeader)?;
        let checkpoints = clearing_checkpoints(ids, &renewals);
        if checkpoints.is_empty() {
            consensus.confirm_leader().await?;
        } else {
            // A commit in this term confirms the leadership too. Every later leader applies the
            // command before it restarts the countdowns.
            let clearing = LeaseCheckpoints {
                checkpoints,
                term,
                sequence: lessor.next_sequence(),
            };
            consensus.commit_first(clearing).await?;
        }
        confirm_term(consensus, term)?;
        let mut ttls = Vec::with_capacity(ids.len());
        for (&id, renewal) in ids.iter().zip(renewals) {
            consensus.lease_entries_applied(id).await;
            if renewal == Renewal::Expired {
                // An expired lease cannot be renewed, but exists until it is revoked (LEA-19).
                lessor.revocation(id).await;
            }
            match (renewal, lessor.standing(term, id, now())) {
                (_, None) => ttls.push(0),
                (Renewal::Renewed { .. }, Some(Standing::Live(lease))) => {
                    ttls.push(lease.granted_ttl_seconds);
                }
                // The lease was granted or has expired during the wait. Start over.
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

/// The checkpoints that restore the full TTL of those renewed leases that need it.
fn clearing_checkpoints(ids: &[i64], renewals: &[Renewal]) -> Vec<LeaseCheckpoint> {
    let clearing = |(&id, renewal): (&i64, &Renewal)| match renewal {
        Renewal::Renewed {
            has_checkpoint: true,
            ..
        } => Some(LeaseCheckpoint {
            id,
            remaining_seconds: 0,
        }),
        _ => None,
    };
    ids.iter().zip(renewals).filter_map(clearing).collect()
}
