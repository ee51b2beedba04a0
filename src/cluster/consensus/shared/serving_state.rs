//! Publishes the replica's latest [`ServingState`] to the other threads.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::cluster::consensus::replica::ServingState;

#[derive(Default)]
pub(in crate::cluster::consensus) struct SharedServingState {
    current: watch::Sender<ServingState>,
    /// A copy of the field in `current` that is cheap enough to read on every request.
    redirects_clients: AtomicBool,
    /// `--stele-redirect-when-behind`.
    redirects_when_behind: AtomicBool,
}

impl SharedServingState {
    pub(in crate::cluster::consensus) fn redirect_when_behind(&self) {
        self.redirects_when_behind.store(true, Ordering::Relaxed);
    }

    pub(in crate::cluster::consensus) fn set(&self, mut serving_state: ServingState) {
        if serving_state.is_behind && self.redirects_when_behind.load(Ordering::Relaxed) {
            serving_state.redirects_clients = true;
        }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_only_behind_redirects_only_if_it_is_asked_to() {
        let behind = ServingState {
            is_behind: true,
            ..ServingState::default()
        };
        let shared = SharedServingState::default();

        shared.set(behind);
        assert!(shared.get().is_behind);
        assert!(shared.get().serves());
        assert!(!shared.redirects_clients());

        shared.redirect_when_behind();
        shared.set(behind);
        assert!(shared.redirects_clients());

        shared.set(ServingState::default());
        assert!(!shared.redirects_clients());
    }
}
