//! Reports the peers that have another history, and stops serving if no quorum is left without them.
//!
//! Consensus drops the messages of such a peer. A follower sends only to its leader, so the dropped
//! messages do not show on which side each member is. This task asks the peers for that.
//!
//! Nothing is repaired here, because only a person can choose between two histories.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{error, info};

use super::{MemberData, containing, in_hex};
use crate::cluster::peers::requests::{MemberInfo, PeerState};
use crate::metrics;

/// The pause between two rounds of questions, for as long as some peer has another history.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a member without a leader asks its peers.
const LEADER_INTERVAL: Duration = Duration::from_secs(5);

pub(super) const CHOICE: &str = "choose one history: to keep the other members' data, remove this \
     member and add it again with empty directories; to keep this member's data, stop the others \
     and start it with --force-new-cluster; see \"Members have different histories\" in \
     docs/operate/runbooks.md";

pub(in crate::node) async fn run(member: MemberData) {
    let mut others = BTreeSet::new();
    loop {
        if others.is_empty() {
            until_suspicious(&member).await;
        }
        let found = ask_peers(&member, &others).await;
        let is_outnumbered = is_outnumbered(&member.members(), &found);
        let was_outnumbered = member.is_outnumbered.swap(is_outnumbered, Relaxed);
        containing::update_quarantine(&member);

        if (&found, is_outnumbered) != (&others, was_outnumbered) {
            report(&found, is_outnumbered);
        }
        others = found;
        sleep(ASK_INTERVAL).await;
    }
}

/// Waits for a dropped message, or for a lack of a leader. Members with another history send
/// nothing to a member whose id they do not know.
async fn until_suspicious(member: &MemberData) {
    let consensus = &member.consensus;
    let has_id = || !member.published.history_id().is_unknown();
    while timeout(LEADER_INTERVAL, consensus.refused_other_history())
        .await
        .is_err()
    {
        if consensus.status().leader == 0 && has_id() {
            return;
        }
    }
}

/// The peers that have another history. For a peer that does not reply, `earlier` still holds.
async fn ask_peers(member: &MemberData, earlier: &BTreeSet<u64>) -> BTreeSet<u64> {
    let peers = member.peers();
    let urls = Vec::from_iter(peers.iter().map(|peer| peer.urls.clone()));
    let replies = member.inquiry.peer_states(&urls).await;

    let own = member.published.history_id();
    let mut others = BTreeSet::new();
    for (peer, reply) in peers.iter().zip(replies) {
        let differs = match reply {
            // The cluster id does not matter, because a restore may have changed it.
            Ok((_, PeerState::Member(report))) => report.history_id.differs_from(own),
            _ => earlier.contains(&peer.id),
        };
        if differs {
            others.insert(peer.id);
        }
    }
    others
}

/// Whether the voters are no quorum without `others`.
fn is_outnumbered(members: &[MemberInfo], others: &BTreeSet<u64>) -> bool {
    let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));
    let lost = voters.iter().filter(|voter| others.contains(&voter.id));
    !others.is_empty() && 2 * lost.count() >= voters.len()
}

fn report(others: &BTreeSet<u64>, is_outnumbered: bool) {
    metrics::STELE_PEERS_WITH_ANOTHER_HISTORY.set(others.len() as i64);
    let members = in_hex(others);
    if others.is_empty() {
        info!("no member has another history any more");
    } else if is_outnumbered {
        error!(
            members,
            advice = CHOICE,
            "this member has another history than these members, as after a wipe or a restore; it \
             keeps its data and serves nothing"
        );
    } else {
        error!(
            members,
            advice = "they may have data that this cluster lacks; see \"Members have different \
                      histories\" in docs/operate/runbooks.md",
            "these members have another history, as after a wipe or a restore, and are ignored"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each member: `o` has another history, `s` the same, and upper case is a voter.
    fn is_outnumbered_in(cluster: &str) -> bool {
        let mut members = Vec::new();
        let mut others = BTreeSet::new();
        for (id, letter) in (1..).zip(cluster.chars()) {
            members.push(MemberInfo {
                id,
                name: String::new(),
                urls: Vec::new(),
                is_learner: letter.is_lowercase(),
            });
            if letter.eq_ignore_ascii_case(&'o') {
                others.insert(id);
            }
        }
        is_outnumbered(&members, &others)
    }

    #[test]
    fn a_member_serves_while_its_side_can_be_a_quorum() {
        for cluster in ["", "S", "SSO", "SSSOO", "Soo", "SSOo"] {
            assert!(!is_outnumbered_in(cluster), "{cluster}");
        }
        for cluster in ["SO", "SOO", "SSOO", "sO", "SOOss"] {
            assert!(is_outnumbered_in(cluster), "{cluster}");
        }
    }
}
