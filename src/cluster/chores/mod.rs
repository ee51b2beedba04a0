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

use tokio::time::{Interval, MissedTickBehavior};

use crate::cluster::consensus::Consensus;

/// A chore's timer. Ticks missed during a slow round do not fire in a burst afterwards.
struct Rounds(Interval);

impl Rounds {
    /// The first tick fires immediately.
    fn every(interval: Duration) -> Rounds {
        let mut rounds = tokio::time::interval(interval);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Rounds(rounds)
    }

    /// Waits for the next tick. Returns false once consensus has stopped.
    async fn next(&mut self, consensus: &Consensus) -> bool {
        tokio::select! {
            _ = self.0.tick() => true,
            () = consensus.stopped() => false,
        }
    }
}
