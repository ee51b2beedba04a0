//! Compares a member that has no history id with its peers, as soon as it meets one that has.
//!
//! Raft's messages pass between such members, although they may have different histories: a member of
//! 0.7.0 may have survived a wipe of the others. It must not serve its keys until the daily comparison.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::warn;

use super::{PAUSE_FACTOR, confirming};
use crate::cluster::chores::check_hash::Subject;
use crate::cluster::chores::comparison::compare;
use crate::cluster::peers::HashPace;
use crate::node::divergence::DivergenceStop;
use crate::node::repair::{MemberData, WaitLogLimit};

/// The bounds of the pause after a comparison that has found no majority.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// So many comparisons may fail because of an election, and are not logged.
const QUIET_FAILURES: u32 = 2;

/// Returns once this member is shown to agree with a majority, or needs no such proof.
pub(super) async fn run(member: &MemberData, subject: &Subject, stop: &DivergenceStop) {
    let mut was_outvoted = false;
    let mut pause = MIN_PAUSE;
    let mut failures = 0;
    let failure_log = WaitLogLimit::default();
    loop {
        member.consensus.met_history_id().await;
        // A new member gets all its data from these peers.
        let is_new = member.consensus.status().applied_index == 0;
        if is_new || !member.published.history_id().is_unknown() || subject.is_beside_etcd() {
            return;
        }

        // The peers would never reach this member's entries, so no comparison could end.
        if let Some(leader) = leader_behind(member).await {
            let finding = format!("it has more committed entries than the leader {leader:x}");
            return confirming::stop_as_survivor(stop, &finding);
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
            Err(error) => {
                failures += 1;
                if failures > QUIET_FAILURES && failure_log.is_due() {
                    warn!(
                        %error,
                        advice = "if they were wiped or restored, see \"Members have different \
                                  histories\" in docs/operate/runbooks.md",
                        "cannot compare this member's keys with its peers', will retry"
                    );
                }
            }
        }
        sleep(pause.min(MAX_PAUSE)).await;
    }
}

/// A leader of this member's term or a later one, if it has committed less than this member has
/// applied. Within one history there is no such leader.
async fn leader_behind(member: &MemberData) -> Option<u64> {
    let own = member.consensus.status();
    let find = async || {
        let mut reports = member.ask_voters().await.into_iter().flatten();
        let leader = reports.find(|report| {
            let leadership = report.leadership.filter(|leader| leader.term >= own.term);
            leadership.is_some_and(|leader| leader.committed_index < own.applied_index)
        });
        leader.map(|leader| leader.member_id)
    };

    // A leader may send its commit index a moment before it reports it.
    find().await?;
    sleep(MIN_PAUSE).await;
    find().await
}
