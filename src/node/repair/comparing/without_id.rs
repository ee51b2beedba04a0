//! Compares a member that has no history id with its peers, as soon as it meets one that has.
//!
//! Raft's messages pass between such members, although they may have different histories: a member of
//! 0.7.0 may have survived a wipe of the others. It must not serve its keys until the daily comparison.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::debug;

use super::{PAUSE_FACTOR, confirming};
use crate::cluster::chores::check_hash::Subject;
use crate::cluster::chores::comparison::compare;
use crate::cluster::peers::HashPace;
use crate::node::divergence::DivergenceStop;
use crate::node::repair::MemberData;

/// The bounds of the pause after a comparison that has found no majority.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// Returns once this member is shown to agree with a majority, or needs no such proof.
pub(super) async fn run(member: &MemberData, subject: &Subject, stop: &DivergenceStop) {
    // A new member has all its data from its peers.
    if member.consensus.status().applied_index == 0 {
        return;
    }

    let mut was_outvoted = false;
    let mut pause = MIN_PAUSE;
    loop {
        member.consensus.met_history_id().await;
        if !member.published.history_id().is_unknown() || subject.is_beside_etcd() {
            return;
        }

        let began = Instant::now();
        match compare(&member.consensus, subject, HashPace::Background).await {
            Ok(comparison) => match comparison.majority() {
                Some(majority) if majority.contains(&member.identity.member_id) => return,
                Some(_) if was_outvoted => confirming::act(member, &comparison, stop).await,
                Some(_) => {
                    was_outvoted = true;
                    continue;
                }
                None => pause = pause.max(PAUSE_FACTOR * began.elapsed()),
            },
            Err(error) => debug!(%error, "failed to compare the members' hashes, will retry"),
        }
        sleep(pause.min(MAX_PAUSE)).await;
    }
}
