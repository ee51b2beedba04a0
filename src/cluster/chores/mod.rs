//! Periodic background tasks.
//!
//! A chore changes state only by proposing commands, so its effects are the same on every member.
//! Most chores act only on the leader, and all end when consensus stops. `node` spawns one task for
//! each.

pub(crate) mod auto_compact;
pub(crate) mod check_hash;
pub(crate) mod checkpoint_leases;
pub(crate) mod cluster_version;
pub(crate) mod compare_with_etcd;
pub(crate) mod comparison;
pub(crate) mod expire_leases;
mod hashes;
pub(crate) mod promote_learners;

use std::time::Duration;

use crate::cluster::consensus::Consensus;
use crate::limits::shared_timer;

/// Waits for the [next round](shared_timer::next_round). Returns false once consensus has stopped.
async fn next_round(consensus: &Consensus, period: Duration) -> bool {
    tokio::select! {
        () = shared_timer::next_round(period) => true,
        () = consensus.stopped() => false,
    }
}
