//! Refuses and ends streams with `require-leader` on a member that cannot serve them (GEN-19).
//!
//! etcd's Go client takes "no leader" as final. So a stream gets that error only where it would on
//! etcd: not for a stalled disk, a short cut or an early election. A stream that should only move to
//! another member ends as it does at an orderly stop, after which that client opens it again.

use super::metadata::CallMetadata;
use super::{BoxFuture, Method};
use crate::api::rpc::status::{self, Refusal};
use crate::cluster::consensus::{Consensus, ServingState};

pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// A stream that requires a leader.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum StreamKind {
    GoKeepAlive,
    GoWatch,
    Other,
}

impl StreamKind {
    pub(super) fn of(method: &Method, metadata: &CallMetadata<'_>) -> StreamKind {
        match method.path {
            KEEP_ALIVE if metadata.is_of_go_client() => StreamKind::GoKeepAlive,
            WATCH if metadata.is_of_go_client() => StreamKind::GoWatch,
            _ => StreamKind::Other,
        }
    }

    /// A watch that comes back to a stalled disk is admitted: its client knows no better member.
    pub(super) fn admit(self, state: ServingState) -> Result<(), Refusal> {
        status::refuse_if(state.ends_streams, status::NO_LEADER)?;
        status::refuse_if(
            self == StreamKind::GoKeepAlive && self.should_move(state),
            status::STOPPED,
        )?;
        status::refuse_if(state.refuses_streams, status::NO_LEADER)
    }

    /// Resolves with the error that ends the stream.
    pub(super) fn ended(self, consensus: &Consensus) -> BoxFuture<Refusal> {
        let consensus = consensus.clone();
        // A watch that was admitted during a stall stays until the next one.
        let mut may_move = !self.should_move(consensus.serving_state());
        let must_end = move |state: ServingState| {
            may_move |= !self.should_move(state);
            state.ends_streams || (may_move && self.should_move(state))
        };
        Box::pin(async move {
            consensus.wait_for_serving_state(must_end).await;
            match consensus.serving_state().ends_streams {
                true => status::NO_LEADER,
                false => status::STOPPED,
            }
        })
    }

    fn should_move(self, state: ServingState) -> bool {
        match self {
            StreamKind::GoKeepAlive => state.is_cut_off,
            StreamKind::GoWatch => state.is_stalled && state.redirects_clients,
            StreamKind::Other => false,
        }
    }
}
