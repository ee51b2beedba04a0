//! The keeper of earlier releases, which runs without a node. `cluster::space` includes this file.

use std::convert::Infallible;
use std::sync::Arc;

use crate::cluster::space::{CompactWhenFull, Disks, SpaceKeeper, StoreLimit};
use crate::state::storage::Engine;

#[doc(hidden)]
impl SpaceKeeper {
    /// The keeper uses the engine of the store in `limit`.
    pub fn new(
        limit: Arc<StoreLimit>,
        _engine: Arc<Engine>,
        disks: Disks,
        mode: CompactWhenFull,
    ) -> Self {
        Self::of(limit, disks, None, mode)
    }

    /// Runs until consensus stops. A full member hands over its leadership.
    pub async fn run(self) {
        let limit = self.limit.clone();
        tokio::select! {
            () = self.keep_until_stopped() => {}
            never = step_aside_when_full(&limit) => match never {},
        }
    }
}

async fn step_aside_when_full(limit: &StoreLimit) -> Infallible {
    // The keeper sends a value in each of its rounds.
    let mut rounds = limit.is_short.subscribe();
    // Only once, or members with equal disks would pass the leadership around forever.
    let mut has_stepped_aside = false;
    loop {
        rounds.changed().await.expect("`limit` has the sender");
        let is_due = limit.is_disk_full() && !limit.is_sole_voter();
        has_stepped_aside &= is_due;
        if is_due && !has_stepped_aside && limit.consensus.status().is_leader {
            has_stepped_aside = true;
            limit.consensus.step_aside();
        }
    }
}
