//! What a member does after a comparison has named it.
//!
//! It compares the members once more by itself, and acts only on that result. So one bad reading
//! replaces no store, and the member learns first-hand which peers agree with each other.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tracing::error;

use crate::cluster::chores::comparison::{HashComparison, is_majority};
use crate::cluster::peers::requests::MemberReport;
use crate::node::divergence::DivergenceStop;
use crate::node::repair::{MemberData, containing, histories, in_hex};
use crate::state::machine::HistoryId;
use crate::state::storage::WrongData;

/// Acts if this member's own `comparison` shows that it differs from a majority.
pub(super) async fn act(member: &MemberData, comparison: &HashComparison, stop: &DivergenceStop) {
    let Some(majority) = comparison.majority() else {
        return;
    };
    if majority.contains(&member.identity.member_id) {
        return;
    }
    let finding = format!(
        "its keys at revision {} differ from those of the members {}",
        comparison.revision,
        in_hex(majority)
    );

    let Some(mut reports) = reports_of(member, majority).await else {
        return error!(
            finding,
            "cannot ask these members for their state, will retry"
        );
    };
    // Members that know of their own damage prove nothing, even if they agree.
    reports.retain(|report| !report.is_damaged);
    let witnesses = BTreeSet::from_iter(reports.iter().map(|report| report.member_id));
    if !is_majority(&witnesses, &member.published.members()) {
        return error!(finding, "some of these members are damaged, will retry");
    }

    let theirs = Vec::from_iter(reports.iter().map(|report| report.history_id));
    if began_alike(member.published.history_id(), &theirs) {
        let majority = Vec::from_iter(witnesses);
        containing::mark_wrong(member, WrongData { finding, majority }).await;
    } else {
        stop_as_survivor(stop, &finding);
    }
}

/// This member may be the only one that has survived a wipe of those that `finding` ends with.
pub(super) fn stop_as_survivor(stop: &DivergenceStop, finding: &str) {
    let reason = format!("{finding}, which may have another history");
    error!(reason, advice = histories::CHOICE, "this member stops");
    stop.stop_member(&reason);
}

/// `None` unless all these peers reply.
async fn reports_of(member: &MemberData, ids: &BTreeSet<u64>) -> Option<Vec<MemberReport>> {
    let mut peers = member.peers();
    peers.retain(|peer| ids.contains(&peer.id));
    let reports = join_all(peers.iter().map(|peer| member.ask(peer))).await;
    reports.into_iter().collect()
}

/// The members of a majority have the same data, so one that knows its id speaks for all.
fn began_alike(own: HistoryId, majority: &[HistoryId]) -> bool {
    if own.is_unknown() {
        return majority.iter().all(HistoryId::is_unknown);
    }
    majority.contains(&own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_replaced_only_by_one_with_the_same_id() {
        let [unknown, one, other] = [0, 7, 8].map(HistoryId::from);
        assert!(began_alike(unknown, &[unknown, unknown]));
        assert!(began_alike(one, &[unknown, one]));

        assert!(!began_alike(unknown, &[unknown, one]));
        assert!(!began_alike(one, &[unknown, unknown]));
        assert!(!began_alike(one, &[other, other]));
    }
}
