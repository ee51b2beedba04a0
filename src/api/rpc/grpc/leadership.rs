//! Refuses and ends `require-leader` streams on a member that cannot serve them (GEN-19).

use super::{BoxFuture, Method};
use crate::cluster::consensus::{Consensus, Fitness};

pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Resolves when a stream of this method must end.
pub(super) fn lost(consensus: &Consensus, method: &Method) -> BoxFuture<()> {
    let (consensus, is_lost) = (consensus.clone(), rule(method));
    Box::pin(async move { consensus.wait_for_fitness(is_lost).await })
}

pub(super) fn is_lost(consensus: &Consensus, method: &Method) -> bool {
    !method.is_unary() && rule(method)(consensus.fitness())
}

fn rule(method: &Method) -> fn(Fitness) -> bool {
    match method.path {
        // Renewals need no disk, and a client that knows no other member would lose its leases.
        KEEP_ALIVE => |fitness| fitness.is_cut_off,
        _ => |fitness| fitness.is_cut_off || fitness.is_stalled,
    }
}
