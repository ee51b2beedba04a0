//! Refuses and ends `require-leader` streams on a member that is cut off (GEN-19).
//!
//! A stalled disk only delays a watch, as on etcd. Ending the watch would make a client without
//! another member list everything again. So that needs evidence of an [`Alternative`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::detour::CHECK_PERIOD;
use super::{BoxFuture, Method};
use crate::cluster::consensus::{Consensus, ServingState};

pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Resolves when the streams must end.
pub(super) fn lost(consensus: &Consensus) -> BoxFuture<()> {
    let consensus = consensus.clone();
    Box::pin(async move {
        consensus
            .wait_for_serving_state(|serving_state| serving_state.is_cut_off)
            .await;
    })
}

pub(super) fn is_lost(consensus: &Consensus, method: &Method) -> bool {
    !method.is_unary() && consensus.serving_state().is_cut_off
}

/// Another member that serves the client of one connection. It is known once the calls that were
/// sent away have stayed away.
#[derive(Clone, Default)]
pub(super) struct Alternative {
    is_known: Arc<AtomicBool>,
}

impl Alternative {
    pub(super) fn set_known(&self, is_known: bool) {
        self.is_known.store(is_known, Ordering::Relaxed);
    }

    /// Whether the client's watches should move there.
    pub(super) fn is_better(&self, serving_state: ServingState) -> bool {
        serving_state.is_unready() && self.is_known.load(Ordering::Relaxed)
    }

    /// Resolves when [`Alternative::is_better`] holds.
    pub(super) fn when_better(&self, consensus: &Consensus) -> BoxFuture<()> {
        let alternative = self.clone();
        let consensus = consensus.clone();
        Box::pin(async move {
            while !alternative.is_better(consensus.serving_state()) {
                consensus
                    .wait_for_serving_state(ServingState::is_unready)
                    .await;
                tokio::time::sleep(CHECK_PERIOD).await;
            }
        })
    }
}
