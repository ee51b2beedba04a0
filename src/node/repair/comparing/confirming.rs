//! What a member does after a comparison has named it.
//!
//! It compares the members once more by itself, and acts only on that result. So one bad reading
//! replaces no store, and the member learns first-hand which peers agree with each other.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tracing::error;

use crate::cluster::chores::comparison::HashComparison;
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

    let own = member.published.history_id();
    match history_ids(member, majority).await {
        Some(theirs) if began_alike(own, &theirs) => {
            let majority = Vec::from_iter(majority.iter().copied());
            containing::mark_wrong(member, WrongData { finding, majority }).await;
        }
        // This member may be the only one that has survived a wipe of the others.
        Some(_) => {
            let reason = format!("{finding}, which may have another history");
            error!(reason, advice = histories::CHOICE, "this member stops");
            stop.stop_member(&reason);
        }
        None => error!(
            finding,
            "cannot ask these members for their history, will retry"
        ),
    }
}

/// `None` unless all these peers reply.
async fn history_ids(member: &MemberData, ids: &BTreeSet<u64>) -> Option<Vec<HistoryId>> {
    let mut peers = member.peers();
    peers.retain(|peer| ids.contains(&peer.id));
    if peers.len() < ids.len() {
        return None;
    }
    let reports = join_all(peers.iter().map(|peer| member.ask(peer))).await;
    let history_ids = reports.into_iter().map(|report| Some(report?.history_id));
    history_ids.collect()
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
