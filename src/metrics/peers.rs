//! Removes the series of a removed member. Otherwise `/metrics` would grow with each replacement.

use prometheus::core::{MetricVec, MetricVecBuilder};

pub(crate) fn forget_peer(local_id: u64, peer_id: u64) {
    let pair = [format!("{local_id:x}"), format!("{peer_id:x}")];
    remove(&super::NETWORK_ACTIVE_PEERS, &pair);
    remove(&super::NETWORK_KNOWN_PEERS, &pair);
    remove(&super::NETWORK_DISCONNECTED_PEERS_TOTAL, &pair);

    let peer = &pair[1..];
    remove(&super::NETWORK_PEER_SENT_BYTES_TOTAL, peer);
    remove(&super::NETWORK_PEER_SENT_FAILURES_TOTAL, peer);
    remove(&super::NETWORK_PEER_RECEIVED_BYTES_TOTAL, peer);
    remove(&super::NETWORK_PEER_RECEIVED_FAILURES_TOTAL, peer);
    remove(&super::NETWORK_PEER_ROUND_TRIP_TIME_SECONDS, peer);
    remove(&super::STELE_PEER_DIAL_FAILING, peer);
    remove(&super::NETWORK_SNAPSHOT_SEND_SUCCESS, peer);
    remove(&super::NETWORK_SNAPSHOT_SEND_FAILURES, peer);
    remove(&super::NETWORK_SNAPSHOT_SEND_INFLIGHTS_TOTAL, peer);
    remove(&super::NETWORK_SNAPSHOT_SEND_TOTAL_DURATION_SECONDS, peer);
    remove(&super::NETWORK_SNAPSHOT_RECEIVE_SUCCESS, peer);
    remove(&super::NETWORK_SNAPSHOT_RECEIVE_FAILURES, peer);
    remove(&super::NETWORK_SNAPSHOT_RECEIVE_INFLIGHTS_TOTAL, peer);
    remove(
        &super::NETWORK_SNAPSHOT_RECEIVE_TOTAL_DURATION_SECONDS,
        peer,
    );
}

fn remove(family: &MetricVec<impl MetricVecBuilder>, labels: &[String]) {
    // This fails for a series that the peer never had.
    let _ = family.remove_label_values(labels);
}
