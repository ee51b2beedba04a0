//! Detects corruption by comparing the members' hashes of the key space.
//!
//! The same entries must produce the same keys on every member. Every `--corrupt-check-time` the
//! leader asks all members for their hash at one revision, and raises the CORRUPT alarm for each
//! member that differs. The alarm stops all writes until an operator clears it, so clients do not
//! build on wrong data.
//!
//! With the feature `InitialCorruptCheck`, a member also compares itself with its peers before it
//! serves clients ([`check_first`]). Raft must already be running by then: until the log has been
//! replayed, the member's state is only as recent as its last flush.
//!
//! The checks run in the order of etcd's `etcdserver/corrupt.go`. etcd always trusts the leader's
//! hash; we trust the majority's, if there is a majority.

use std::time::Duration;

use thiserror::Error;
use tokio::time::{MissedTickBehavior, interval};

use super::comparison::compare;
pub(crate) use super::hashes::Subject;
use super::hashes::{Answer, ask_others, own_hash};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::peers::HashPace;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use crate::state::machine::Published;
use crate::state::mvcc::ReadError;

/// How often the initial check polls for connections to the peers.
const REACH_RETRY: Duration = Duration::from_millis(10);

/// Why the initial check failed.
#[derive(Debug, Error)]
pub(crate) enum Mismatch {
    #[error("{member_id:x} found data inconsistency with peers")]
    Inconsistent { member_id: u64 },
    #[error("cannot hash the keys: {0}")]
    Read(#[from] ReadError),
}

/// Runs until consensus stops.
pub(crate) async fn run(consensus: Consensus, subject: Subject, period: Duration) {
    let mut rounds = interval(period);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the first tick, which fires immediately.
    rounds.tick().await;
    loop {
        tokio::select! {
            _ = rounds.tick() => {}
            () = consensus.stopped() => return,
        }
        if !consensus.status().is_leader {
            continue;
        }
        match compare(&consensus, &subject, HashPace::Full).await {
            Ok(comparison) => {
                let corrupt = comparison.differing_from_majority();
                let corrupt = corrupt.unwrap_or_else(|| comparison.differing_from_own());
                for member_id in corrupt {
                    raise(&consensus, &subject.published, member_id).await;
                }
            }
            Err(reason) => tracing::warn!(
                %reason,
                "the corruption check failed to compare the members' hashes"
            ),
        }
    }
}

/// Compares this member's hash with its peers' hashes. Peers that cannot be reached within the time
/// `limit` are skipped.
///
/// # Errors
/// Fails if a peer has a different hash at the same revision. This member must then not serve
/// clients.
pub(crate) async fn check_first(subject: &Subject, limit: Duration) -> Result<(), Mismatch> {
    let others: Vec<u64> = subject.others().collect();
    let reach = async {
        while !others.iter().all(|id| subject.peers.can_call(*id)) {
            tokio::time::sleep(REACH_RETRY).await;
        }
    };
    if tokio::time::timeout(limit, reach).await.is_err() {
        tracing::warn!("the initial corruption check cannot reach all members");
    }
    let own = own_hash(&subject.store).await?;
    let (answers, own) = (ask_others(subject, own).await, own.answer);
    let is_other = |answer: &Answer| {
        answer.compact_revision == own.compact_revision && answer.hash != own.hash
    };
    if answers.values().any(is_other) {
        return Err(Mismatch::Inconsistent {
            member_id: subject.member_id,
        });
    }
    tracing::info!(
        members = others.len(),
        answered = answers.len(),
        "the initial corruption check passed for the members that answered"
    );
    Ok(())
}

async fn raise(consensus: &Consensus, published: &Published, member_id: u64) {
    let alarm = AlarmType::Corrupt as i32;
    let raised = published.alarms();
    if raised.contains(&AlarmMember { member_id, alarm }) {
        return;
    }
    let member = format_args!("{member_id:x}").to_string();
    tracing::error!(
        member,
        "data inconsistency: the member's hash differs from the other members' hashes"
    );
    let request = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm,
    };
    match consensus.propose_first(request).await {
        Ok(_) | Err(ProposeError::Stopped) => {}
        Err(error) => tracing::warn!(%error, "failed to raise the alarm CORRUPT, will retry"),
    }
}
