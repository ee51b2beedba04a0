//! Tells a lasting call with the metadata `hasleader` that its member has lost the leader.

use futures_util::FutureExt as _;

use super::faults::Faults;
use super::grpc::BoxFuture;
use super::status::{self, Refusal};
use crate::cluster::consensus::Consensus;

/// Resolves when such a call must end (GEN-19). etcd's Go client takes that error as final, so it
/// comes only after an outage that can also end a stream on etcd, or under the fault `no-leader`.
pub(super) fn leader_lost(consensus: &Consensus, faults: &Faults) -> BoxFuture<Refusal> {
    let consensus = consensus.clone();
    let faults = faults.clone();
    async move {
        tokio::select! {
            () = consensus.wait_for_serving_state(|state| state.ends_streams) => {}
            () = faults.outage_changed(false) => {}
        }
        status::NO_LEADER
    }
    .boxed()
}
