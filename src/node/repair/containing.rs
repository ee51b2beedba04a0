//! Reports that this member is damaged, and leaves its work to a sound voter if there is one.
//!
//! The member keeps voting, because it has lost no vote or entry. Without a sound voter it also keeps
//! leading. A read of a damaged file fails, so such a member can go on serving the rest. A read of
//! wrong data would succeed, so a member with wrong data is put in *quarantine*, and serves nothing.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::sleep;
use tracing::{error, info, warn};

use super::{MemberData, POLL_INTERVAL};
use crate::metrics;
use crate::state::storage::WrongData;

/// A handover that fails holds up writes for an election timeout, so it is not repeated at once.
const POLLS_AFTER_FAILURE: u32 = 120;

pub(in crate::node) async fn run(member: MemberData) {
    tokio::join!(report(&member), defer_to_sound_voter(&member));
}

/// Ends the use of this member's store at once. The repair then replaces it.
pub(super) async fn mark_wrong(member: &MemberData, wrong: WrongData) {
    let marking = member.blocking(|member| member.engine.mark_wrong(wrong));
    if let Err(error) = marking.await {
        error!(%error, "cannot record that the store is wrong; a restart forgets it");
    }
    update_quarantine(member);
}

/// Call this before clients are served, and after each new finding.
pub(in crate::node) fn update_quarantine(member: &MemberData) {
    let is_wrong = member.engine.wrong_data().is_some();
    let is_outnumbered = member.is_outnumbered.load(Relaxed);
    member.consensus.set_quarantined(is_wrong || is_outnumbered);
}

async fn report(member: &MemberData) {
    loop {
        let damage = member.damage();
        // A raft snapshot may have replaced a wrong store.
        update_quarantine(member);
        metrics::STELE_MEMBER_DAMAGED.set(damage.is_some().into());
        match (member.consensus.damage(), &damage) {
            (None, Some(finding)) => error!(finding, "this member is damaged"),
            (Some(_), None) => info!("this member is no longer damaged"),
            _ => {}
        }
        let is_sound = damage.is_none();
        member.consensus.set_damage(damage);

        sleep(POLL_INTERVAL).await;
        if is_sound {
            member.until_in_trouble().await;
        }
    }
}

/// While the store is damaged and another voter is sound, moves the clients and the leadership away.
async fn defer_to_sound_voter(member: &MemberData) {
    let consensus = &member.consensus;
    let mut polls_to_wait = 0_u32;
    loop {
        if polls_to_wait == 0 && !consensus.prefers_others() {
            member.until_in_trouble().await;
        }

        let applied = consensus.status().applied_index;
        sleep(POLL_INTERVAL).await;
        // A damaged log does not affect clients or followers.
        let sound = match member.engine.damage() {
            Some(_) => sound_voter(member, applied).await,
            None => None,
        };
        consensus.prefer_others(sound.is_some() || consensus.is_quarantined());

        polls_to_wait = polls_to_wait.saturating_sub(1);
        if let Some(to) = sound
            && polls_to_wait == 0
            && consensus.status().is_leader
            && let Err(error) = consensus.transfer_leadership(to).await
        {
            warn!(%error, "cannot transfer the leadership away from this damaged member");
            polls_to_wait = POLLS_AFTER_FAILURE;
        }
    }
}

/// A voter that is sound, serves, and has applied the entry at `index`.
async fn sound_voter(member: &MemberData, index: u64) -> Option<u64> {
    let mut reports = member.ask_voters().await.into_iter().flatten();
    let sound = reports
        .find(|report| report.leader != 0 && report.applied_index >= index && !report.is_damaged);
    sound.map(|report| report.member_id)
}
