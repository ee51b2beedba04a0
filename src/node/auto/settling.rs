//! The last steps before a member with `auto` serves clients.
//!
//! A learner that has joined by itself asks for its own promotion, while a standby that an operator
//! has added stays a learner. The id tells them apart, because it outlasts every disk: its lower
//! half is the checksum of its upper half.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::listed;
use crate::cluster::peers::Peers;
use crate::config::Config;
use crate::node::repair::{MemberData, POLL_INTERVAL, WaitLogLimit};
use crate::state::machine::members::FIRST_ENTRY;
use crate::state::mvcc::Store;

/// Longer than the leader's own timeout with default options.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A new id for a member that is meant to vote.
pub(super) fn voter_id() -> u64 {
    with_checksum(rand::random_range(1..=u32::MAX))
}

pub(in crate::node) fn is_voter_id(id: u64) -> bool {
    id == with_checksum((id >> 32) as u32)
}

fn with_checksum(upper: u32) -> u64 {
    u64::from(upper) << 32 | u64::from(crc32c::crc32c(&upper.to_be_bytes()))
}

/// Waits until this member votes and, in a new cluster, until a majority has joined.
/// Run this once the member has caught up. It does nothing for a member that `auto` has not made.
pub(in crate::node) async fn settle(
    config: Config,
    member: MemberData,
    peers: Peers,
    store: Store,
) {
    let id = member.identity.member_id;
    let log_limit = WaitLogLimit::default();
    if !config.initial.is_auto || !is_voter_id(id) {
        return;
    }
    become_voter(&member, &peers, &log_limit).await;
    wait_for_initial_majority(&config, &member, &store, &log_limit).await;
}

/// Asks the leader to promote this member until it is a voter.
async fn become_voter(member: &MemberData, peers: &Peers, log_limit: &WaitLogLimit) {
    let id = member.identity.member_id;
    // The leader refuses until it has been connected to all members for some seconds.
    let warns_from = Instant::now() + PROMOTION_TIMEOUT;
    while member.consensus.status().is_learner {
        let promoting = peers.member_promote(member.consensus.status().leader, id, None);
        let reason = match timeout(PROMOTION_TIMEOUT, promoting).await {
            Ok(Ok(_)) => None,
            Ok(Err(status)) => Some(status.message().to_owned()),
            Err(_) => Some("the leader does not answer".to_owned()),
        };
        if let Some(reason) = reason
            && Instant::now() >= warns_from
            && log_limit.is_due_for(&reason)
        {
            warn!(reason, "waiting to become a voter");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a majority of `--initial-cluster` votes, because a new cluster must not acknowledge
/// writes that only one disk has. A cluster that was written to, or that an operator has shrunk,
/// does not wait.
async fn wait_for_initial_majority(
    config: &Config,
    member: &MemberData,
    store: &Store,
    log_limit: &WaitLogLimit,
) {
    let is_first_term = || member.consensus.status().term <= FIRST_ENTRY.term + 1;
    let is_restored = config.restores_archive && store.revision() == store.compacted_revision();
    let is_new = || {
        let is_unwritten = is_restored || store.revision() <= 1;
        is_unwritten && (is_first_term() || member.published.removed().is_empty())
    };
    if !is_new() || config.cluster.is_forced_new {
        return;
    }

    let majority = match listed(config).await {
        Ok((_, others)) => others.len().div_ceil(2) + 1,
        Err(error) => return warn!(%error, "not waiting for the other initial members"),
    };
    let voter_count = || {
        let members = member.members();
        members.iter().filter(|listed| !listed.is_learner).count()
    };
    while is_new() && voter_count() < majority {
        if log_limit.is_due() {
            info!(
                majority,
                "waiting until a majority of --initial-cluster has joined"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
