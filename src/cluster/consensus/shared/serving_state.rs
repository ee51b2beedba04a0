//! Publishes the replica's latest [`ServingState`] to the other threads.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::cluster::consensus::replica::ServingState;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedServingState {
    current: watch::Sender<ServingState>,
    /// A copy of the field in `current` that is cheap enough to read on every request.
    redirects_clients: AtomicBool,
}

impl SharedServingState {
    pub(in crate::cluster::consensus) fn set(&self, serving_state: ServingState) {
        let before = self.get();
        if serving_state == before {
            return;
        }

        if serving_state.is_stalled && !before.is_stalled {
            tracing::warn!(
                "this member is not ready: it waits for its disk while the other members write"
            );
        }
        if serving_state.is_stuck && !before.is_unready() {
            tracing::warn!("this member is not ready: no write commits; check the members' disks");
        }

        self.redirects_clients
            .store(serving_state.redirects_clients, Ordering::Relaxed);
        self.current.send_replace(serving_state);
    }

    pub(in crate::cluster::consensus) fn get(&self) -> ServingState {
        *self.current.borrow()
    }

    pub(in crate::cluster::consensus) fn redirects_clients(&self) -> bool {
        self.redirects_clients.load(Ordering::Relaxed)
    }

    pub(in crate::cluster::consensus) async fn wait_for(
        &self,
        mut is_wanted: impl FnMut(ServingState) -> bool,
    ) {
        let mut receiver = self.current.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        let _ = receiver
            .wait_for(|serving_state| is_wanted(*serving_state))
            .await;
    }
}
