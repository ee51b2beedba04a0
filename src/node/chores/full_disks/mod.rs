//! While this member is short of space, or during NOSPACE, asks the other voters how much room they
//! have, and carries out the `decision`.

pub(in crate::node) mod decision;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::cluster::peers::Peers;
use crate::cluster::peers::requests::{MemberInfo, SpaceReport};
use crate::cluster::space::{MajorityRoom, StoreLimit};
use crate::node::repair::{MemberData, POLL_INTERVAL};
use decision::{FullDiskRules, Voter};

/// A question takes up to four round trips. Clients use up the reserve meanwhile, so a frozen peer
/// must not delay the alarm for longer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::node) fn own_report(
    member: &MemberData,
    peers: &Peers,
    limit: &StoreLimit,
) -> SpaceReport {
    let ids = member.peers().into_iter().map(|peer| peer.id);
    let report = SpaceReport {
        is_full: limit.is_disk_full(),
        deletion_room_bytes: limit.deletion_room_bytes(),
        connected: ids
            .filter(|id| peers.connected_for(*id).is_some())
            .collect(),
    };
    let applied_index = member.consensus.status().applied_index;
    decision::report_of(report, member.incoming.is_stranded(applied_index))
}

pub(super) async fn run(member: MemberData, peers: Peers, limit: Arc<StoreLimit>) {
    loop {
        limit.set_majority_room(MajorityRoom::UNKNOWN);
        limit.until_short_of_space().await;

        let mut rules = FullDiskRules::default();
        while limit.is_short_of_space() {
            let voters = ask_voters(&member, &peers).await;
            let own = own_report(&member, &peers, &limit);
            let actions = rules.decide(&own, member.consensus.status(), voters, Instant::now());

            limit.set_majority_room(actions.room);
            if let Some(is_active) = actions.alarm {
                limit.set_disks_alarm(is_active).await;
            }
            if !actions.successors.is_empty()
                && let Err(error) = hand_over(&member, &actions.successors).await
            {
                warn!(%error, "cannot transfer the leadership away from this full member");
                rules.handover_failed(Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Chooses the best successor among the `allowed` voters.
async fn hand_over(
    member: &MemberData,
    allowed: &[u64],
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let successors = member.consensus.successors().await?;
    if let Some(to) = successors.into_iter().find(|id| allowed.contains(id)) {
        member.consensus.transfer_leadership(to).await?;
    }
    Ok(())
}

async fn ask_voters(member: &MemberData, peers: &Peers) -> Vec<Voter> {
    let ask = async |voter: MemberInfo| {
        let id = voter.id;
        if peers.connected_for(id).is_none() {
            return Voter { id, report: None };
        }
        let reply = timeout(REPLY_TIMEOUT, member.ask(&voter)).await;
        let report = reply.ok().flatten().map(|report| report.space);
        Voter { id, report }
    };
    let mut voters = member.peers();
    voters.retain(|peer| !peer.is_learner);
    join_all(voters.into_iter().map(ask)).await
}
