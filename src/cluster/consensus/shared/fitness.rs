//! The replica's last verdict on whether this member can serve.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::cluster::consensus::replica::Fitness;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedFitness {
    current: watch::Sender<Fitness>,
    /// A copy that is cheap enough to read on every request.
    sends_away: AtomicBool,
}

impl SharedFitness {
    pub(in crate::cluster::consensus) fn set(&self, fitness: Fitness) {
        let before = self.get();
        if fitness == before {
            return;
        }
        if fitness.is_stalled && !before.is_stalled {
            tracing::warn!(
                "this member is not ready: it waits for its disk while the other members write"
            );
        }
        if fitness.is_stuck && !before.is_unfit() {
            tracing::warn!("this member is not ready: no write commits; check the members' disks");
        }
        self.sends_away.store(fitness.sends_away, Ordering::Relaxed);
        self.current.send_replace(fitness);
    }

    pub(in crate::cluster::consensus) fn get(&self) -> Fitness {
        *self.current.borrow()
    }

    pub(in crate::cluster::consensus) fn sends_away(&self) -> bool {
        self.sends_away.load(Ordering::Relaxed)
    }

    pub(in crate::cluster::consensus) async fn wait_for(&self, is_wanted: fn(Fitness) -> bool) {
        let mut receiver = self.current.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|fitness| is_wanted(*fitness)).await;
    }
}
