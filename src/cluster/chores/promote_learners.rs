//! Promotes learners that have caught up (feature `AutoPromoteLearners`), which saves the operator
//! a second step after adding a member.
//!
//! Each round promotes at most one learner, so that each promotion is checked against the new set
//! of voters. The rules are the same as when a client requests the promotion.

use std::sync::Arc;
use std::time::Duration;

use super::next_round;
use crate::cluster::consensus::Consensus;
use crate::state::machine::Published;

/// How often to look for learners. Short compared with the time they need to catch up.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until consensus stops. `promote` returns whether the learner was promoted.
pub(crate) async fn run<Promoting>(
    consensus: Consensus,
    published: Arc<Published>,
    promote: impl Fn(u64) -> Promoting,
) where
    Promoting: Future<Output = bool>,
{
    while next_round(&consensus, INTERVAL).await {
        if !consensus.status().is_leader {
            continue;
        }
        let members = published.members();
        let learners = members.iter().filter(|member| member.is_learner);
        let learners: Vec<u64> = learners.map(|member| member.id).collect();
        for id in learners {
            if promote(id).await {
                tracing::info!(
                    member_id = format!("{id:x}"),
                    "promoted a learner to a voting member"
                );
                break;
            }
        }
    }
}
