//! Removes the series of a removed member. Otherwise `/metrics` would grow with each replacement.
//!
//! As in etcd, `etcd_network_known_peers` falls to 0 instead, but only for the latest removals.

use std::collections::VecDeque;

use parking_lot::Mutex;
use prometheus::core::{MetricVec, MetricVecBuilder};

/// Enough to replace every member of a cluster several times between two scrapes.
const MAX_REMOVED_PEERS: usize = 32;

/// The labels of the removed members that `etcd_network_known_peers` still shows, oldest first.
static REMOVED_PEERS: Mutex<VecDeque<[String; 2]>> = Mutex::new(VecDeque::new());

pub(crate) fn record_removed_peer(local_id: u64, peer_id: u64) {
    let pair = pair_labels(local_id, peer_id);
    super::NETWORK_KNOWN_PEERS.with_label_values(&pair).set(0);

    let mut removed = REMOVED_PEERS.lock();
    removed.push_back(pair);
    if removed.len() > MAX_REMOVED_PEERS
        && let Some(oldest) = removed.pop_front()
    {
        remove(&super::NETWORK_KNOWN_PEERS, &oldest);
    }
}

pub(crate) fn forget_peer(local_id: u64, peer_id: u64) {
    let pair = pair_labels(local_id, peer_id);
    remove(&super::NETWORK_ACTIVE_PEERS, &pair);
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

fn pair_labels(local_id: u64, peer_id: u64) -> [String; 2] {
    [format!("{local_id:x}"), format!("{peer_id:x}")]
}

fn remove(family: &MetricVec<impl MetricVecBuilder>, labels: &[String]) {
    // This fails for a series that the peer never had.
    let _ = family.remove_label_values(labels);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_removed_peers_keep_their_series() {
        const LOCAL_ID: u64 = 0x5e71e5;
        for peer_id in 1..=1000 {
            record_removed_peer(LOCAL_ID, peer_id);
        }

        let page = crate::metrics::render();
        assert!(page.contains("etcd_network_known_peers{Local=\"5e71e5\",Remote=\"3e8\"} 0"));
        assert!(page.matches("Local=\"5e71e5\"").count() <= MAX_REMOVED_PEERS);
    }
}
