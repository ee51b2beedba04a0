//! Reports that this member is damaged, and leaves its work to a sound voter if there is one.
//!
//! The member keeps voting, because its promises are intact. Without a sound voter it also keeps
//! leading and serving, so nothing changes if all members are damaged.

use tokio::time::sleep;
use tracing::{error, info, warn};

use super::{MemberData, ROUND};
use crate::cluster::peers::requests::PeerState;
use crate::metrics;

/// A handover that fails holds up writes for an election timeout, so it is not repeated at once.
const ROUNDS_AFTER_FAILURE: u32 = 120;

pub(in crate::node) async fn run(member: MemberData) {
    tokio::join!(report(&member), give_way(&member));
}

async fn report(member: &MemberData) {
    loop {
        let damage = member.damage();
        metrics::STELE_MEMBER_DAMAGED.set(damage.is_some().into());
        match (member.consensus.damage(), &damage) {
            (None, Some(finding)) => error!(finding, "this member is damaged"),
            (Some(_), None) => info!("this member is no longer damaged"),
            _ => {}
        }
        member.consensus.set_damage(damage);
        sleep(ROUND).await;
    }
}

async fn give_way(member: &MemberData) {
    let (consensus, mut rounds_to_wait) = (&member.consensus, 0_u32);
    loop {
        let applied = consensus.status().applied_index;
        sleep(ROUND).await;
        // Clients and followers do not feel a damaged log.
        let sound = match member.engine.damage() {
            Some(_) => sound_voter(member, applied).await,
            None => None,
        };
        consensus.prefer_others(sound.is_some());
        rounds_to_wait = rounds_to_wait.saturating_sub(1);
        if let Some(to) = sound.filter(|_| rounds_to_wait == 0 && consensus.status().is_leader)
            && let Err(error) = consensus.transfer_leadership(to).await
        {
            warn!(%error, "cannot transfer the leadership away from this damaged member");
            rounds_to_wait = ROUNDS_AFTER_FAILURE;
        }
    }
}

/// A voter that is sound, serves, and has applied the entry at `index`.
async fn sound_voter(member: &MemberData, index: u64) -> Option<u64> {
    let mut voters = member.peers();
    voters.retain(|seat| !seat.is_learner);
    let urls = Vec::from_iter(voters.iter().map(|seat| seat.urls.clone()));
    let heard = member.inquiry.peer_states(&urls).await;
    voters.iter().zip(heard).find_map(|(voter, heard)| {
        let (_, PeerState::Member(report)) = heard.ok()? else {
            return None;
        };
        let serves = report.leader != 0 && report.applied_index >= index;
        (report.member_id == voter.id && serves && !report.is_damaged).then_some(voter.id)
    })
}
